"""RESULTS.md: one table for each subject that was measured."""

import textwrap

from report.figures import Figures
from report.subjects import SUBJECTS
from rig.rows import COLUMNS, Row, table

HEAD = """# Benchmark results

[`bench/run`](README.md#compare-with-other-servers) generates this page; do not edit it."""
LEGEND = """A cell is the median of the rounds, with the lowest and highest in parentheses. A ratio
is Waybill's value divided by the other's in the same round. Each figure stands once: where a
comparison repeats a load, the repeated side is left blank. [The method](README.md#method) applies
to all tables."""


def paragraph(text: str) -> str:
    """Wraps a text as the other pages are."""
    words = " ".join(text.split())
    return textwrap.fill(words, 100, break_long_words=False, break_on_hyphens=False)


def rows_table(rows: list[Row]) -> str:
    """Returns a table without the columns that are empty."""
    cells = [row.cells() for row in rows]
    used = [at for at in range(len(COLUMNS)) if any(line[at] for line in cells)]
    columns, *lines = ([line[at] for at in used] for line in (COLUMNS, *cells))
    return "\n".join(table(columns, lines))


def names(stages: list[str]) -> str:
    """Lists stages in a sentence."""
    return ", ".join(f"`{name}`" for name in stages)


def render(figures: Figures) -> str:
    """Returns the page."""
    parts = [HEAD]
    if origin := figures.origin:
        source = f"All figures are of commit {origin.commit}, built with `{origin.build}`,"
        parts += [paragraph(f"{source} on {origin.machine}."), paragraph(LEGEND)]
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
        parts += ["## Commands", "\n".join(lines)]
    known = (name for notes in SUBJECTS.values() for name in notes)
    if rest := [name for name in known if name not in figures.stages]:
        parts += ["## Not measured", paragraph(f"No figures for this commit: {names(rest)}.")]
    return "\n\n".join(filter(None, parts)) + "\n"
