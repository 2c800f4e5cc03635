"""Runs ruff and mypy on the Python files that unchecked.txt does not list."""

import os
import subprocess
from pathlib import Path

from rules import tree
from stages import ROOT

TOOLS = ROOT / ".cache" / "tools" / "bin"
LIBRARY = "clients/python"


def is_python(path: Path) -> bool:
    """Whether the file is a Python module or a Python script without a suffix."""
    if path.suffix:
        return path.suffix == ".py"
    with path.open("rb") as file:
        first = file.readline(100)
    return first.startswith(b"#!") and b"python" in first


def checked_files() -> list[Path]:
    """Returns the files to check, relative to the root."""
    unchecked = set((ROOT / "scripts" / "unchecked.txt").read_text().splitlines())
    paths = (path.relative_to(ROOT) for path in tree.tracked() if is_python(path))
    return [path for path in paths if str(path) not in unchecked]


def problems(tool: str, *arguments: str | Path) -> list[str]:
    """Returns the output of the tool if it fails."""
    command, variables = [TOOLS / tool, *arguments], os.environ | {"MYPYPATH": f"{LIBRARY}/src"}
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)
    return [done.stdout + done.stderr] if done.returncode else []


def lint() -> list[str]:
    """Lints sources and tests, and checks the library's format."""
    found = problems("ruff", "check", "--quiet", *checked_files())
    return found + problems("ruff", "format", "--check", LIBRARY)


def types() -> list[str]:
    """Checks the types of sources. Each folder is its own import root, so each is one run."""
    folders: dict[Path, list[Path]] = {}
    for path in checked_files():
        if not str(path).startswith(("tests/", LIBRARY)) and not path.name.startswith("test_"):
            folders.setdefault(path.parent, []).append(path)
    options = ["--strict", "--scripts-are-modules", "--cache-dir=.cache/mypy"]
    found = problems("mypy", *options, f"{LIBRARY}/src")
    # Unchecked modules have no annotations, and new code may call them.
    options += ["--follow-imports=silent", "--allow-untyped-calls", "--ignore-missing-imports"]
    # The folder clients/ is not the module of that name in tests/conformance.
    options.append("--no-namespace-packages")
    for paths in folders.values():
        found += problems("mypy", *options, *paths)
    return found
