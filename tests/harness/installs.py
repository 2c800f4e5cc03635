"""Installs packages once, also when several checks ask for them at the same time."""

import shutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import environment

CACHE = environment.HERE / ".cache" / "packages"
LIMIT_S = 900


def cached(
    name: str, inputs: Sequence[Path], build: Callable[[Path], object], recipe: str = ""
) -> Path:
    """Returns a folder that `build` fills, again whenever an input or the recipe has changed."""
    folder, stamp = CACHE / name, CACHE / f"{name}.ok"
    wanted = recipe + "".join(path.read_text() for path in inputs)
    with environment.locked(name):
        if not stamp.exists() or stamp.read_text() != wanted:
            stamp.unlink(missing_ok=True)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
            build(folder)
            stamp.write_text(wanted)
    return folder


def pip(package: str) -> Path:
    """Returns a folder for the PYTHONPATH of this interpreter. Its `bin` has the programs."""
    command = [environment.python(), "-m", "pip", "--python", sys.executable, "install", "--quiet"]
    command += ["--disable-pip-version-check", "--no-compile", package, "--target"]
    name = f"{package}-{sys.implementation.cache_tag}".replace("==", "-")
    return cached(name, [], lambda folder: environment.install([*command, folder], LIMIT_S))


def npm(package: str) -> Path:
    """Returns a folder for NODE_PATH."""
    command = ["npm", "install", "--silent", "--ignore-scripts", "--no-audit", package, "--prefix"]
    prefix = cached(package, [], lambda folder: environment.install([*command, folder], LIMIT_S))
    return prefix / "node_modules"
