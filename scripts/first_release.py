"""Takes earlier releases from the Git history, for upgrades and comparisons."""

import os
import pathlib
import re
import shutil
import subprocess

ROOT = pathlib.Path(__file__).resolve().parent.parent
COMMIT = "c0b3f8b"
DEV_PROFILE = re.compile(r"^\[profile\.dev\].*?(?=^\[profile\.release\])", re.M | re.S)


def replace_in(path: pathlib.Path, old: str, new: str) -> None:
    """Edits a file but keeps its time, so that a repeated run compiles nothing."""
    time_ns = path.stat().st_mtime_ns
    path.write_text(path.read_text().replace(old, new))
    os.utime(path, ns=(time_ns, time_ns))


def share_dependencies(tree: pathlib.Path) -> None:
    """Gives a tree today's development profile, and a copy of the libraries compiled with it.

    Releases have the same versions of most libraries, so another release has more to share than
    today's build."""
    old, new = (DEV_PROFILE.findall((it / "Cargo.toml").read_text())[0] for it in (tree, ROOT))
    replace_in(tree / "Cargo.toml", old, new)
    programs = [*tree.parent.glob("waybill-*/target/debug/waybill"), ROOT / "target/debug/waybill"]
    built = [program.parent / "build" for program in programs if program.exists()]
    copy = tree / "target/debug/build"
    if built and not copy.exists():
        # Cargo could take our crates for the release's.
        shutil.copytree(built[0], copy, ignore=shutil.ignore_patterns("*waybill*"))


def extract(commit: str) -> pathlib.Path:
    """Writes the sources of a commit. Returns the tree, which is kept for later runs."""
    tree = ROOT / ".cache" / f"waybill-{commit}"
    tree.mkdir(parents=True, exist_ok=True)
    sources = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=sources, cwd=tree, check=True)
    share_dependencies(tree)
    return tree


def build(*options: str, commit: str = COMMIT) -> pathlib.Path:
    """Builds a release with these options of cargo, and returns its tree."""
    tree = extract(commit)
    command = ["cargo", "build", "--locked", "--bins", "--target-dir", "target", *options]
    subprocess.run(command, cwd=tree, check=True)
    return tree
