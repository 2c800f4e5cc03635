"""What the Python suites share: servers, ports, commands, packages, folders and waiting."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# For what takes a moment, on a machine that may be busy.
LIMIT_S = 120
