"""Runs stages side by side, and only those whose inputs have changed."""
