"""The repository's own rules, which scripts/lint checks."""
