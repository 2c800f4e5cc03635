"""Runs a release's own suites against today's programs, and reads their results."""

import os
import re
import shlex
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

from harness import ROOT
from harness.command import WAYBILL
from last_release import CARGO_VARIABLES, Release

ON_TERMINAL = ROOT / "scripts" / "on_terminal.py"
NEXTEST = shlex.quote(str(ROOT / ".cache" / "tools" / "bin" / "cargo-nextest"))


@dataclass(frozen=True)
class Suite:
    """A command in the release's tree, and the line that it prints for each check."""

    command: str
    # Has the groups `check` and `result`.
    line: str
    # Matches the results that are failures.
    failed: str
    # The program that is the release's own.
    older: str = ""
    # Whether each command that runs to its end gets a terminal.
    on_terminal: bool = False
    # The checks that the release's own program fails by chance, with or without today's.
    by_chance: tuple[str, ...] = ()


FAILURE = r" *[\d.]+s (?P<check>.+?) +(?P<result>✓|FAIL)(?: |$)"
SUITES = {
    "examples": Suite("tests/conformance/examples", r"(?P<check>\S+): (?P<result>ok|FAIL)", "FAIL"),
    # The Rust client is a long build for each release. The stage conformance-rust runs it.
    "clients": Suite(
        "scripts/conformance --clients python,node,java,raw",
        r" *[\d.]+s (?P<check>\S+ +\S+) +(?P<result>✓|FAIL|known)(?: |$)",
        "FAIL",
    ),
    "remoting": Suite(
        "tests/conformance/remoting/run", r"(?P<result>ok|FAILED) (?P<check>[^\s:]+)", "FAILED"
    ),
    # The other modules link the release's own broker. The metrics tests demand equality with the
    # release's page, which any new metric breaks. The tests share statics, so each needs a process.
    "commands": Suite(
        f"{NEXTEST} nextest run --locked --workspace --test waybill --test-threads 3 -- "
        "program:: console:: changes:: shell:: backup:: --skip program::metrics",
        r" +(?P<result>PASS|LEAK|FAIL|TIMEOUT|SIG\w+).* \[.* (?P<check>\S+)$",
        "FAIL|TIMEOUT|SIG",
    ),
    "old-sidecar": Suite(
        "tests/conformance/failures/run --no-apache", FAILURE, "FAIL", "waybill-sidecar"
    ),
    # The brokers of 0.2.0 and 0.3.0 let one topic's transaction checks hold up another's, for about
    # as long as that check waits. Today's broker must pass it, in `old-sidecar`.
    "old-broker": Suite(
        "tests/conformance/failures/run --no-apache",
        FAILURE,
        "FAIL",
        "waybill-broker",
        by_chance=(
            "many transactions left open: a producer that does not listen harms no other java both",
        ),
    ),
}
# That test expects the output for a pipe, which no release prints on a terminal.
SUITES["terminal"] = replace(
    SUITES["commands"],
    command=SUITES["commands"].command + " --skip text_of_a_producer_neither_steers",
    on_terminal=True,
)


def read_results(suite: Suite, lines: list[str]) -> dict[str, bool]:
    """Returns whether each check passed. One that runs twice must pass both times."""
    results: dict[str, bool] = {}
    for found in filter(None, (re.match(suite.line, line) for line in lines)):
        check = " ".join(found["check"].split())
        results[check] = results.get(check, True) and not re.match(suite.failed, found["result"])
    return results


def judge(
    results: dict[str, bool], listed: set[str], exit_code: int, by_chance: tuple[str, ...] = ()
) -> list[str]:
    """Returns the problems of one run."""
    problems = [
        f"{check} passes: remove its row" if passed else f"{check} fails: mend it"
        for check, passed in results.items()
        if passed == (check in listed) and check not in by_chance
    ]
    if not results or (exit_code != 0 and all(results.values())):
        problems.append(f"the suite did not run to its end (exit code {exit_code})")
    return problems


def run(release: Release, suite: Suite, folder: Path) -> subprocess.CompletedProcess[str]:
    """Runs a suite in the release's tree. `folder` gets links to the programs under test."""
    for name in ("waybill", "waybill-broker", "waybill-sidecar"):
        programs = release.programs if name == suite.older else WAYBILL.parent
        (folder / name).symlink_to(programs / name)
    variables = {
        "WAYBILL_BIN_DIR": str(folder),
        "WAYBILL_UNDER_TEST": str(WAYBILL),
        "WAYBILL_COMMAND": str(ON_TERMINAL if suite.on_terminal else WAYBILL),
        # The tests of 0.2.0 type a command with `script -c`. Bash starts it as `ssh -t` does.
        "SHELL": "/bin/bash",
    }
    return subprocess.run(
        shlex.split(suite.command),
        cwd=release.tree,
        env=os.environ | CARGO_VARIABLES | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
