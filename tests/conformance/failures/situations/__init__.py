"""The checks beside the table of rows.py. Importing a module registers its rows."""
