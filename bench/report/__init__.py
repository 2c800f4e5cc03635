"""What is made of the rows: RESULTS.md."""
