"""Takes earlier releases from the Git history, for upgrades and comparisons."""

import pathlib
import subprocess

ROOT = pathlib.Path(__file__).resolve().parent.parent
COMMIT = "c0b3f8b"


def extract(commit: str) -> pathlib.Path:
    """Writes the sources of a commit. Returns the tree, which is kept for later runs."""
    tree = ROOT / ".cache" / f"waybill-{commit}"
    tree.mkdir(parents=True, exist_ok=True)
    sources = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=sources, cwd=tree, check=True)
    return tree


def build(*options: str, commit: str = COMMIT) -> pathlib.Path:
    """Builds a release with these options of cargo, and returns its tree."""
    tree = extract(commit)
    command = ["cargo", "build", "--locked", "--bins", "--target-dir", "target", *options]
    subprocess.run(command, cwd=tree, check=True)
    return tree
