"""Builds the first release from the Git history, for upgrades and comparisons."""

import pathlib
import subprocess

ROOT = pathlib.Path(__file__).resolve().parent.parent
COMMIT = "c0b3f8b"
TREE = ROOT / ".cache" / f"waybill-{COMMIT}"


def build(*options: str) -> pathlib.Path:
    """Builds with these options of cargo. Returns the tree, which is kept for later runs."""
    TREE.mkdir(parents=True, exist_ok=True)
    sources = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=sources, cwd=TREE, check=True)
    command = ["cargo", "build", "--locked", "--bins", "--target-dir", "target", *options]
    subprocess.run(command, cwd=TREE, check=True)
    return TREE
