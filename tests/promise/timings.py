"""Runs a load with today's programs and with each release's at once, and compares the times."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import environment
from harness import needs

HERE = Path(__file__).resolve().parent
LOADS = sorted((HERE / "loads").glob("*.sh"))
LIMIT_S = 150
# Beside the timed part, a load starts its programs, each within a minute.
UNTIMED_LIMIT_S = 300
# The loads mostly wait, and all sides run at the same time, so a busy machine delays them alike.
# A pause or a lost parallelism costs a multiple of this margin.
MARGIN_FACTOR = 1.25
MARGIN_S = 20
TODAY = "today"


@dataclass(frozen=True)
class Timing:
    """The time for which one side has run a load."""

    seconds: int
    is_finished: bool

    def __str__(self) -> str:
        return f"{self.seconds} s" if self.is_finished else f"over {self.seconds} s"


def measure(load: Path, programs: Path, folder: Path) -> Timing:
    """Runs a load in a network namespace. The sides' folders have one parent and their names."""
    folder.mkdir(parents=True)
    variables = {
        "PATH": f"{programs.resolve()}:{os.environ['PATH']}",
        "HOME": str(folder),
        "LOADS": str(load.parent),
        "PYTHON": str(environment.python()),
        "LIMIT_S": str(LIMIT_S),
        "TODAYS_TIME": str(folder.with_name(TODAY) / "finished"),
    }
    script = "\n".join([(HERE / "prelude.sh").read_text(), "set -e", load.read_text()])
    log = folder / "load.log"
    with log.open("w") as output:
        exit_code = subprocess.call(
            [*needs.isolation(), "bash", "-c", script],
            cwd=folder,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            timeout=LIMIT_S + UNTIMED_LIMIT_S,
        )
    assert exit_code == 0, f"{folder.name} ended with {exit_code}:\n{log.read_text()[-2000:]}"
    if (folder / "finished").exists():
        return Timing(int((folder / "finished").read_text()), is_finished=True)
    return Timing(int((folder / "unfinished").read_text()), is_finished=False)


def slowdowns(today: Timing, releases: dict[str, Timing]) -> list[str]:
    """Describes where today's programs are slower than the margin allows."""
    problems = [] if today.is_finished else [f"it does not finish within {LIMIT_S} s"]
    for version, then in releases.items():
        if then.is_finished and today.seconds > MARGIN_FACTOR * then.seconds + MARGIN_S:
            problems.append(f"it took {then} with {version}, and takes {today}")
    return problems
