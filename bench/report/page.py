"""RESULTS.md: one table for each subject that was measured."""

import statistics
import textwrap

from report.figures import GUIDED, GUIDED_BUILD, Figures
from report.subjects import HEADLINES, SUBJECTS
from rig.rows import COLUMNS, Row, number, table

# The other columns have our own targets, which mean nothing to a user.
PAGE_COLUMNS = COLUMNS[: COLUMNS.index("bar")]
PLAIN_HEAD = f"""# Benchmark results

[`bench/run`](README.md#compare-with-other-servers) generates this page; do not edit it.
The profile-guided build has [its own results]({GUIDED}/RESULTS.md)."""
GUIDED_HEAD = """# Benchmark results of the profile-guided build

[`bench/run --guided`](../README.md#compare-with-other-servers) generates this page; do not edit it.
The plain build, `cargo build --release`, has [its own results](../RESULTS.md)."""
LEGEND = """A cell is the median of the rounds, with the lowest and highest in parentheses. A ratio
is Waybill's value divided by the other's in the same round. Where a
comparison repeats a load, the repeated side is left blank. [The method]({}README.md#method) applies
to all tables."""


def paragraph(text: str) -> str:
    """Wraps a text as the other pages are."""
    words = " ".join(text.split())
    return textwrap.fill(words, 100, break_long_words=False, break_on_hyphens=False)


def rows_table(rows: list[Row]) -> str:
    """Returns a table without the columns that are empty."""
    cells = [row.cells() for row in rows]
    used = [at for at in range(len(PAGE_COLUMNS)) if any(line[at] for line in cells)]
    columns, *lines = ([line[at] for at in used] for line in (PAGE_COLUMNS, *cells))
    return "\n".join(table(columns, lines))


def names(stages: list[str]) -> str:
    """Lists stages in a sentence."""
    return ", ".join(f"`{name}`" for name in stages)


def headlines(figures: Figures) -> str:
    """Returns the table of the figures that users choose by, or nothing without any."""
    rows = {(row.name, row.unit): row for stage in figures.stages.values() for row in stage.rows}
    lines = []
    for key, (title, other) in HEADLINES.items():
        if (row := rows.get(key)) and row.theirs:
            sides = (row.ours, row.theirs, row.ratios())
            ours, theirs, ratio = (number(statistics.median(values)) for values in sides)
            lines.append([title, ours, f"{other} {theirs}", f"{ratio} ×"])
    return "\n".join(table(PAGE_COLUMNS, lines)) if lines else ""


def render(figures: Figures) -> str:
    """Returns the page."""
    is_guided = bool(figures.origin and figures.origin.build == GUIDED_BUILD)
    parts = [GUIDED_HEAD if is_guided else PLAIN_HEAD, headlines(figures)]
    if origin := figures.origin:
        source = f"All figures are of commit {origin.commit}, built with `{origin.build}`,"
        legend = LEGEND.format("../" if is_guided else "")
        parts += [paragraph(f"{source} on {origin.machine}."), paragraph(legend)]
    for title, notes in SUBJECTS.items():
        measured = [name for name in notes if name in figures.stages]
        if rows := [row for name in measured for row in figures.stages[name].rows]:
            text = " ".join(dict.fromkeys(notes[name] for name in measured))
            parts += [f"## {title}", rows_table(rows), paragraph(text)]
    commands: dict[str, list[str]] = {}
    for name, stage in figures.stages.items():
        commands.setdefault(stage.command, []).append(name)
    if commands:
        lines = (f"- {names(stages)}: `{command}`" for command, stages in commands.items())
        parts += ["## Commands", "As run at that commit:", "\n".join(lines)]
    return "\n\n".join(filter(None, parts)) + "\n"
