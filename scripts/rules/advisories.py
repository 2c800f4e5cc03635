"""Checks the dependencies against RustSec's advisories, where their database can be had."""

import contextlib
import os
import subprocess
from pathlib import Path

from stages import ROOT

FETCH_LIMIT_S, CHECK_LIMIT_S = 60, 600


class NoDatabaseError(Exception):
    """The check could not run."""


def problems(cargo_deny: Path) -> list[str]:
    """Returns the findings. An earlier copy of the database can fail the check, not pass it."""

    def run(limit_s: int, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [cargo_deny, "--locked", *words],
            cwd=ROOT,
            env=os.environ | {"GIT_TERMINAL_PROMPT": "0"},
            capture_output=True,
            text=True,
            timeout=limit_s,
        )

    is_fetched = False
    with contextlib.suppress(subprocess.TimeoutExpired):
        is_fetched = run(FETCH_LIMIT_S, "fetch", "db").returncode == 0
    done = run(CHECK_LIMIT_S, *([] if is_fetched else ["--offline"]), "check", "advisories")
    if is_fetched and done.returncode == 0:
        return []
    if is_fetched or "advisories FAILED" in done.stdout:
        return [done.stdout + done.stderr]
    raise NoDatabaseError("RustSec's database cannot be fetched")
