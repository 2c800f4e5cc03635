"""The stages of bench/run. Each returns its rows and its raw values."""
