"""Tests of the scripts: `scripts/test scripts` runs them."""
