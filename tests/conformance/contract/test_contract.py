"""Runs each cell of the table: `quick` with shorter waits, and `long` as the manual states it."""

import re

import pytest
from harness import ROOT
from harness.fixtures import selected

from contract import table
from contract.cases import Cases
from contract.kinds import CELERY, KINDS, LIBRARIES, CeleryPrefork, CelerySolo
from contract.scene import marked, side_by_side

pytestmark = pytest.mark.xdist_group("contract")

# The slowest come first. Each other case waits long, and has its subject in one of these.
QUICK = "blocked sidecar_crash frozen poison killed timed_out cancelled stopped sick".split()
# The libraries' own tests have the other subjects.
QUICK_LIBRARY = "blocked killed cancelled".split()
QUICK_CELERY = {CelerySolo: ["blocked"], CeleryPrefork: ["killed", "cancelled"]}
# For a busy machine. A death that only `clientGoneAfter` or the lease reveals still fails.
SLACK_S = 20
ROWS = {row.case.__name__: row for row in table.ROWS}


def quick_cases(kind):
    if kind in CELERY:
        return QUICK_CELERY.get(kind, [])
    return QUICK_LIBRARY if kind.is_library else QUICK


CELLS = {
    f"{length}-{case}-{kind.__name__.lower()}": (ROWS[case], kind, length == "long")
    for length, cases in (("quick", QUICK), ("long", [*QUICK, *ROWS]))
    for case in cases
    for kind in KINDS
    if length == "long" or case in quick_cases(kind)
} | {
    f"quick-{row.case.__name__}-{kind.__name__.lower()}": (row, kind, False)
    for row in table.LIBRARY_ROWS
    for kind in LIBRARIES
}


def play(name, scene):
    row, kind, is_long = CELLS[name]
    return row.case(Cases(scene, kind, is_long))


@pytest.fixture(scope="module")
def seen(request):
    has_bars = any(name.startswith("long") for name in selected(request, "name"))
    with side_by_side(request, play, apart_s=2 if has_bars else 0.5) as futures:
        yield futures


@pytest.mark.parametrize("name", [marked(it, is_long) for it, (*_, is_long) in CELLS.items()])
def test_cell(seen, name):
    row, kind, is_long = CELLS[name]
    expected, observed = row.cell(kind), seen[name].result()
    if isinstance(observed, str):
        assert observed == expected
        return
    words, seconds = observed
    print(name, words.format(f"{seconds:.1f}"))
    assert words == re.sub(r"\d+", "{}", expected)
    assert seconds <= int(re.search(r"\d+", expected)[0]) + (0 if is_long else SLACK_S)


def test_the_manual_has_the_table():
    for page, text in table.tables():
        assert f"\n\n{text}\n" in (ROOT / page).read_text(), f"{page} needs:\n{text}"
