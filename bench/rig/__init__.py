"""What all measurements use: servers, loads, counters and rows. Imports no other folder here."""
