"""drill.json, and the table that docs/comparison.md shows of it."""

import dataclasses
import json
import math

from measures.drill import FAILURES, SYSTEMS, WATCH_S, Outcome
from report.figures import Origin
from report.page import paragraph
from rig import paths, rows

FILE, PAGE = paths.HERE / "drill.json", paths.ROOT / "docs/comparison.md"
BEGIN, END = "<!-- bench/drill writes this table. -->", "<!-- End of the table. -->"

# By system and failure.
Cells = dict[tuple[str, str], Outcome]


def text(outcome: Outcome) -> str:
    if outcome.moves_s:
        missing = "fails" if outcome.state == "failed" else f"not in {WATCH_S} s"
        times = (missing if s is None else f"{s:.{int(s < 10)}f} s" for s in outcome.moves_s)
        return ", ".join(times)
    starts = len(outcome.starts_s)
    if starts == 1:
        return {"succeeded": "runs once", "failed": "fails"}.get(outcome.state, "does not finish")
    return f"{starts} starts" + ", fails" * (outcome.state == "failed")


def harm(outcome: Outcome) -> float:
    """Returns the longest wait in seconds, or else the starts, with one more without a success."""
    if outcome.moves_s:
        return max(math.inf if s is None else s for s in outcome.moves_s)
    return len(outcome.starts_s) + (outcome.state != "succeeded")


def measured_failures(cells: Cells) -> list[str]:
    """Returns the failures that have a cell, in the order of the columns."""
    measured = {failure for _, failure in cells}
    return [failure for failure in FAILURES if failure in measured]


def table(cells: Cells) -> str:
    """A peer's cell is bold if it beats any of Waybill's, by a second or by a start."""

    def shown(system: str, failure: str) -> str:
        if not (outcome := cells.get((system, failure))):
            return ""
        ours = {s: o for (s, f), o in cells.items() if f == failure and s.startswith("waybill")}
        wins = system not in ours and any(harm(o) - harm(outcome) >= 1 for o in ours.values())
        return f"**{text(outcome)}**" if wins else text(outcome)

    failures = measured_failures(cells)
    lines = [[row.title, *(shown(name, f) for f in failures)] for name, row in SYSTEMS.items()]
    columns = ["System", *(FAILURES[failure].title for failure in failures)]
    return "\n".join(rows.table(columns, [line for line in lines if any(line[1:])]))


def read() -> tuple[Origin, Cells]:
    stored = json.loads(FILE.read_text())
    cells = {(cell.pop("system"), cell.pop("failure")): Outcome(**cell) for cell in stored["cells"]}
    return Origin(**stored["origin"]), cells


def page() -> str:
    """Returns the page with the recorded table."""
    origin, cells = read()
    before, rest = PAGE.read_text().split(BEGIN)
    source = f"""Each cell is one run of `bench/drill`, with commit {origin.commit} built by
        `{origin.build}`, on {origin.machine}."""
    return "\n\n".join([before + BEGIN, table(cells), paragraph(source), rest[rest.index(END) :]])


def record(origin: Origin, cells: Cells) -> bool:
    """Writes both files, unless the table would have gaps or mix two commits or machines."""
    if FILE.exists():
        earlier, kept = read()
        # Origins are equal if the servers' sources are, but here the libraries count too.
        if earlier == origin and earlier.commit == origin.commit:
            cells = kept | cells
    keys = [(system, failure) for system in SYSTEMS for failure in FAILURES]
    if any(key not in cells for key in keys):
        return False
    listed = [{"system": s, "failure": f, **dataclasses.asdict(cells[s, f])} for s, f in keys]
    stored = json.dumps({"origin": dataclasses.asdict(origin), "cells": listed})
    FILE.write_text(stored.replace(' {"system":', '\n{"system":') + "\n")
    PAGE.write_text(page())
    return True
