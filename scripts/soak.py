"""The record of the soak stages in tests/soak.tsv, and the order and budget that follow from it."""

import contextlib
import dataclasses
import fcntl
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

from runner.inputs import Tree
from stages import ROOT, Outcome, Stage

RECORD = ROOT / "tests" / "soak.tsv"


@dataclasses.dataclass(frozen=True)
class Row:
    """The last run of a stage. Dates are in UTC, in a form that sorts."""

    stage: str
    commit: str
    date: str
    # One of passed, failed, skipped (every check was) and NOT_RUN.
    result: str
    seconds: str
    # A failure keeps this date. It is NEVER if the stage has no recorded pass.
    last_pass: str
    # The hash of the inputs that this run has tested, or NEVER if they are unknown.
    inputs: str


NEVER = "-"
NOT_RUN = "not run"


def not_run(stage: str) -> Row:
    """Returns the row of a stage without a recorded run."""
    return Row(stage, NEVER, NEVER, NOT_RUN, NEVER, NEVER, NEVER)


def read() -> dict[str, Row]:
    """Returns the rows by stage."""
    rows = {}
    for number, line in enumerate(RECORD.read_text().splitlines()[1:], 2):
        fields = line.strip().split("\t")
        if len(fields) == len(dataclasses.fields(Row)):
            rows[fields[0]] = Row(*fields)
        elif line.strip():
            sys.exit(f"{RECORD}:{number}: expected seven fields between tabs: {line}")
    return rows


@contextlib.contextmanager
def locked() -> Iterator[None]:
    """Keeps two runs from overwriting each other's rows."""
    folder = os.open(RECORD.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


def write(rows: dict[str, Row]) -> None:
    """Replaces the record in one step, so that an interrupted run cannot cut it."""
    lines = [[field.name for field in dataclasses.fields(Row)]]
    lines += [list(dataclasses.astuple(rows[name])) for name in sorted(rows)]
    new = RECORD.with_suffix(".new")
    new.write_text("".join("\t".join(line) + "\n" for line in lines))
    new.replace(RECORD)


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs git in the checkout."""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True)


def head() -> str:
    """Returns the commit that is checked out."""
    return git("rev-parse", "--short=8", "HEAD").stdout.strip() or "unknown"


@locked()
def record(outcome: Outcome, commit: str, inputs: str | None) -> None:
    """Rewrites the row of a stage. A run that skips every check does not hide a failure."""
    rows, name = read(), outcome.name
    before = rows.get(name, not_run(name))
    date = datetime.now(UTC).strftime("%Y-%m-%dT%H:%MZ")
    result = "failed" if outcome.failed else "passed" if outcome.passed else "skipped"
    if (before.result, result) == ("failed", "skipped"):
        return
    last_pass = date if result == "passed" else before.last_pass
    seconds = f"{outcome.seconds:.0f}"
    rows[name] = Row(name, commit, date, result, seconds, last_pass, inputs or NEVER)
    write(rows)


@locked()
def add_missing(stages: list[Stage]) -> None:
    """Gives each new stage its row."""
    rows = read()
    if new := {stage.name: not_run(stage.name) for stage in stages if stage.name not in rows}:
        write(rows | new)


def has_passed(row: Row, inputs: str | None) -> bool:
    """Whether the last run of a stage is a pass with these inputs."""
    return row.result == "passed" and row.inputs == inputs


def in_order(stages: list[Stage], tree: Tree) -> list[Stage]:
    """Puts the due stages first, and sorts by last pass, then by last run.

    A stage stays behind the one that it continues."""
    rows = read()

    def urgency(stage: Stage) -> tuple[bool, str, str]:
        row = rows.get(stage.name, not_run(stage.name))
        return has_passed(row, tree.hash(stage)), row.last_pass, row.date

    chains: list[list[Stage]] = []
    for stage in stages:
        if stage.continues:
            chains[-1].append(stage)
        else:
            chains.append([stage])
    chains.sort(key=lambda chain: min(map(urgency, chain)))
    return [stage for chain in chains for stage in chain]


class Budget:
    """Lets stages start until so many minutes have passed, not counting setup and build."""

    def __init__(self, minutes: float, clock: Callable[[], float] = time.monotonic) -> None:
        self.minutes = minutes
        self.clock = clock
        self.end: float | None = None
        self.is_open = True

    def allows(self, stage: Stage) -> bool:
        """Whether the stage may start now. It shares the answer of the one that it continues."""
        if stage.essential:
            return True
        if self.end is None:
            self.end = self.clock() + self.minutes * 60
        if not stage.continues:
            self.is_open = self.clock() < self.end
        return self.is_open


def due(stages: list[Stage], tree: Tree) -> list[str]:
    """Returns a line for each stage whose last run is no pass with the inputs of `tree`."""
    rows = read()
    lines = []
    for stage in stages:
        row = rows.get(stage.name, not_run(stage.name))
        if row.result == NOT_RUN:
            lines.append(f"{stage.name}: no recorded run")
        elif not has_passed(row, tree.hash(stage)):
            lines.append(f"{stage.name}: {row.result} at {row.commit}, {row.date}")
    return lines


def print_due(stages: list[Stage], tree: Tree) -> None:
    """Names the stages that should run before the next release."""
    if lines := due(stages, tree):
        print("Soak stages without a pass of today's inputs; run `make soak`:")
        print("\n".join(f"  {line}" for line in lines))
    else:
        print("Every soak stage has passed with today's inputs.")
