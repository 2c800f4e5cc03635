"""The contract. The manual has the same tables, and the reason for each exception."""

from collections.abc import Callable
from typing import NamedTuple

from contract.cases import Cases
from contract.kinds import KINDS, CeleryPrefork, Polling, Push, Python, PythonProcesses, Session


class Row(NamedTuple):
    case: Callable
    title: str
    usual: str
    exceptions: dict[type, str] = {}

    def cell(self, kind):
        own = (text for other, text in self.exceptions.items() if other.column == kind.column)
        return next(own, self.usual)


ONCE, MOVES, RETRIED = "runs once", "moves in 40 s", "is retried, and told"
UNTOLD = {Push: "is retried, not told"}
SILENT = {Python: "moves in 19 s", CeleryPrefork: "moves in 19 s", Push: "moves in 60 s"}
KILLED = {Session: "moves in 7 s", Polling: "moves in 31 s", Push: "moves in 7 s"}
ROWS = (
    Row(Cases.killed, "The worker is killed", "moves in 1 s", KILLED),
    Row(Cases.frozen, "The worker freezes", MOVES, SILENT),
    Row(Cases.cut_off, "The worker is cut off", MOVES, SILENT),
    Row(Cases.pod_frozen, "The worker freezes with its sidecar", MOVES),
    Row(
        Cases.blocked,
        "The job blocks its interpreter for 5 minutes, and the server restarts",
        ONCE,
        {Polling: "runs again", Push: "runs again"},
    ),
    Row(Cases.stopped, "The worker gets SIGTERM", "finishes"),
    Row(
        Cases.cancelled,
        "The job is cancelled",
        "is told in 2 s",
        {Polling: "is told in 6 s", Push: "is not told"},
    ),
    Row(Cases.timed_out, "The job exceeds `--job-timeout`", RETRIED, UNTOLD | {Polling: "runs on"}),
    Row(Cases.stalled, "The job exceeds `--stall-timeout`", RETRIED, UNTOLD),
    Row(Cases.sick, "The worker fails every job", "others take over"),
    Row(
        Cases.poison,
        "The job kills a worker that has other jobs",
        "is isolated",
        {Polling: "all lose attempts"},
    ),
    Row(Cases.sidecar_crash, "The sidecar crashes", ONCE),
    Row(Cases.broker_crash, "The broker crashes", ONCE),
    Row(Cases.server_crash, "Both crash", ONCE),
    Row(Cases.server_restart, "Both restart cleanly", ONCE),
    Row(Cases.reset, "The worker's connections break", ONCE),
)


class LibraryRow(NamedTuple):
    """A case that only the libraries have."""

    case: Callable
    title: str
    plain: str
    with_children: str

    def cell(self, kind):
        return self.with_children if kind.has_children else self.plain


EXITS, REPLACED = "the worker exits", "its process is replaced"
WAITS = "waits for new code"
LIBRARY_ROWS = (
    LibraryRow(Cases.hung, "The job hangs in native code, in the only slot", EXITS, REPLACED),
    LibraryRow(Cases.crashed, "The job crashes in native code", EXITS, REPLACED),
    LibraryRow(Cases.rolled_out, "The job has a parameter that old code lacks", WAITS, WAITS),
)


def tables():
    """Yields each table with the page that shows it."""
    columns = {kind.column: kind for kind in KINDS if kind.column != Push.column}
    yield "docs/workers.md", markdown(ROWS, columns)
    libraries = {"Library": Python, "With child processes": PythonProcesses}
    yield "docs/workers.md", markdown(LIBRARY_ROWS, libraries)
    yield "docs/push-consumers.md", markdown(ROWS, {Push.column: Push})


def markdown(rows, columns):
    lines = [["Event", *columns], *([row.title, *map(row.cell, columns.values())] for row in rows)]
    head, *body = (f"| {' | '.join(cells)} |\n" for cells in lines)
    return "".join([head, "|---" * len(lines[0]) + "|\n", *body])
