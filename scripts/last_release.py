"""Builds the last release from the Git history, for upgrades and comparisons."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
COMMIT = "de4c7a16"
TREE = ROOT / ".cache" / f"waybill-{COMMIT}"


def extract() -> None:
    """Writes its sources. Their times are the commit's, so a repeated build compiles nothing."""
    TREE.mkdir(parents=True, exist_ok=True)
    sources = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=sources, cwd=TREE, check=True)


def share_dependencies() -> None:
    """Copies today's compiled libraries, since most of them have the same version."""
    built, copy = (tree / "target" / "debug" / "build" for tree in (ROOT, TREE))
    if built.exists() and not copy.exists():
        # Cargo could take today's crates for the release's.
        shutil.copytree(built, copy, ignore=shutil.ignore_patterns("*waybill*"))


def build(*options: str) -> Path:
    """Builds its programs with these options of cargo, and returns its tree."""
    extract()
    share_dependencies()
    command = ["cargo", "build", "--locked", "--bins", "--target-dir", "target", *options]
    subprocess.run(command, cwd=TREE, check=True)
    return TREE
