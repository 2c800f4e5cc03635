"""What is made of the rows: figures.json, RESULTS.md and speed.svg."""
