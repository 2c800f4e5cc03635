"""One contract for every kind of worker. README.md has the layout."""
