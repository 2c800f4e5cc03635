"""The releases' own suites: how they run against today's programs, and what their results mean."""

import math
import os
import re
import shlex
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

from harness import ROOT
from harness.command import WAYBILL
from last_release import CARGO_VARIABLES, Release, since

ON_TERMINAL = ROOT / "scripts" / "on_terminal.py"
NEXTEST = shlex.quote(str(ROOT / ".cache" / "tools" / "bin" / "cargo-nextest"))
# The cores of a suite whose clients have tight time limits, so that nothing may run beside it.
ALONE = math.inf
SETUP_LIMIT_S = 3600
SUITE_LIMIT_S = 1800


@dataclass(frozen=True)
class Suite:
    """A shell command in the release's tree, and the line that it prints for each check."""

    command: str
    # Has the groups `check` and `result`.
    line: str
    # Matches the results that are failures.
    failed: str
    # The cores that it keeps busy, with room for its peaks.
    cores: float
    # Commands that install or compile. Those of all suites end before the first suite begins.
    setup: tuple[str, ...] = ()
    # The program that is the release's own.
    older: str = ""
    # Whether each command that runs to its end gets a terminal.
    on_terminal: bool = False


TODAYS_TREE = shlex.quote(str(ROOT))
INSTALL = "tests/conformance/run --endpoint none:0 --admin none:0 --install-only --clients"
INSTALL_CLIENTS = f"{INSTALL} python,node,java"
# The failures need the Rust client, whose 250 crates are compiled once for all releases. Cargo
# could take today's agent for the release's, so the copy lacks the record of that build.
RUST_BUILD = "tests/conformance/rust/target"
INSTALL_RUST_CLIENT = f"""set -e
if [ ! -e {RUST_BUILD} ]; then
    {TODAYS_TREE}/{INSTALL} rust
    cp -a {TODAYS_TREE}/{RUST_BUILD} {RUST_BUILD}
    rm -rf {RUST_BUILD}/debug/.fingerprint/conformance-rust-*
fi
{INSTALL} rust"""
# A release's libraries get the packages that it named, which today's may no longer use.
INSTALL_TOOLS = "scripts/setup test"
BUILD_TYPESCRIPT = "scripts/setup libraries && npm --prefix clients/typescript run build:tests"
COMMAND_TESTS = f"{NEXTEST} nextest run --locked --workspace --test waybill"


def with_pytest(arguments: str, cores: float, *setup: str) -> Suite:
    """Returns a suite that the release's own pytest runs."""
    return Suite(
        f".cache/tools/bin/pytest -rpfE {arguments}",
        r"(?P<result>PASSED|FAILED|ERROR) (?P<check>\S+\.py.*?)(?: - .*)?$",
        "FAILED|ERROR",
        cores,
        (INSTALL_TOOLS, *setup),
    )


FAILURES = Suite(
    "tests/conformance/failures/run --no-apache",
    r" *[\d.]+s (?P<check>.+?) +(?P<result>✓|FAIL)(?: |$)",
    "FAIL",
    cores=1,
    setup=(INSTALL_CLIENTS, INSTALL_RUST_CLIENT),
)
# The other modules link the release's own broker. The metrics tests demand equality with the
# release's page, which any new metric breaks. The tests share statics, so each needs a process.
COMMANDS = Suite(
    f"{COMMAND_TESTS} --test-threads 3 -- "
    "program:: console:: changes:: shell:: backup:: --skip program::metrics",
    r" +(?P<result>PASS|LEAK|FAIL|TIMEOUT|SIG\w+).* \[.* (?P<check>\S+)$",
    "FAIL|TIMEOUT|SIG",
    cores=1,
    setup=(f"{COMMAND_TESTS} --no-run",),
)
# The suites that each release added or replaced. It has the others of the release before it.
# They begin in this order, which puts one that mostly waits beside one that mostly computes.
SUITES = {
    "0.2.0": {
        "old-sidecar": replace(FAILURES, older="waybill-sidecar"),
        "commands": COMMANDS,
        "old-broker": replace(FAILURES, older="waybill-broker"),
        # That test expects the output for a pipe, which no release prints on a terminal.
        "terminal": replace(
            COMMANDS,
            command=f"{COMMANDS.command} --skip text_of_a_producer_neither_steers",
            on_terminal=True,
        ),
        # The stage conformance-rust runs the Rust client.
        "clients": Suite(
            "scripts/conformance --clients python,node,java,raw",
            r" *[\d.]+s (?P<check>\S+ +\S+) +(?P<result>✓|FAIL|known)(?: |$)",
            "FAIL",
            cores=1,
            setup=(INSTALL_CLIENTS,),
        ),
        "examples": Suite(
            "tests/conformance/examples",
            r"(?P<check>\S+): (?P<result>ok|FAIL)",
            "FAIL",
            cores=1,
            setup=(INSTALL_CLIENTS,),
        ),
        "remoting": Suite(
            "tests/conformance/remoting/run",
            r"(?P<result>ok|FAILED) (?P<check>[^\s:]+)",
            "FAILED",
            cores=ALONE,
        ),
    },
    "0.4.0": {
        "examples": with_pytest("tests/conformance/test_examples.py -n4", 1, INSTALL_CLIENTS),
        "remoting": with_pytest("tests/conformance/remoting -n4", ALONE),
        "http": with_pytest("tests/conformance/jobs-http -n3", 1, INSTALL_CLIENTS),
        # The tests of both libraries also run the programs of the guide. Mypy needs no server.
        "python": with_pytest("clients/python -n3 -k 'not test_mypy'", 1),
        "celery": with_pytest("tests/conformance/celery-app -n4", 1),
        "django": with_pytest("tests/conformance/django-tasks", 1),
        # Unlike the other reporters, this one tells a test from the group that it is in.
        "typescript": Suite(
            "cd clients/typescript && node --test --test-concurrency=3 --test-timeout=300000 "
            "--test-reporter=junit build/*.test.js",
            r'\s*<testcase name="(?P<check>[^"]*)".*?(?P<result> failure=|/>$)',
            " failure=",
            cores=1,
            setup=(BUILD_TYPESCRIPT,),
        ),
    },
}


def suites_of(release: Release) -> dict[str, Suite]:
    """Returns a release's suites by name."""
    suites: dict[str, Suite] = {}
    for version, changes in SUITES.items():
        if release in since(version):
            suites |= changes
    return suites


def read_results(suite: Suite, lines: list[str]) -> dict[str, bool]:
    """Returns whether each check passed. One that runs twice must pass both times."""
    results: dict[str, bool] = {}
    for found in filter(None, (re.match(suite.line, line) for line in lines)):
        check = " ".join(found["check"].split())
        results[check] = results.get(check, True) and not re.match(suite.failed, found["result"])
    return results


def judge(
    results: dict[str, bool], corrected: set[str], by_chance: set[str], exit_code: int
) -> list[str]:
    """Returns the problems of one run."""
    problems = [
        f"{check} passes: remove its row" if passed else f"{check} fails: mend it"
        for check, passed in results.items()
        if passed == (check in corrected) and check not in by_chance
    ]
    # A suite that has run to its end exits with 1 after a failure, and nextest with 100.
    usual_codes = (0,) if all(results.values()) else (0, 1, 100)
    if not results or exit_code not in usual_codes:
        problems.append(f"the suite did not run to its end (exit code {exit_code})")
    return problems


def shell(release: Release, command: str, log: Path, limit_s: int, **variables: str) -> int:
    """Runs a command in the release's tree, and returns its exit code."""
    # The tests of 0.2.0 type a command with `script -c`. Bash starts it as `ssh -t` does.
    variables |= {"WAYBILL_UNDER_TEST": str(WAYBILL), "SHELL": "/bin/bash"}
    limit = ["timeout", "--foreground", "--kill-after=30", str(limit_s)]
    with log.open("a") as output:
        return subprocess.call(
            [*limit, "bash", "-c", command],
            cwd=release.tree,
            env=os.environ | CARGO_VARIABLES | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
        )


def terminal_in(folder: Path) -> Path:
    """Returns a program that runs `waybill` on a terminal.

    A suite starts it thousands of times, and `python3` on the PATH may be a slow script that first
    looks for an interpreter. So this copy names the interpreter, and loads no packages.
    """
    program = folder / ON_TERMINAL.name
    program.write_text(f"#!{Path(sys.executable).resolve()} -IS\n{ON_TERMINAL.read_text()}")
    program.chmod(0o755)
    return program


@dataclass(frozen=True)
class Run:
    """One suite of one release."""

    release: Release
    name: str

    def __str__(self) -> str:
        return f"{self.release.version}-{self.name}"

    @property
    def suite(self) -> Suite:
        return suites_of(self.release)[self.name]

    @property
    def log(self) -> Path:
        """The file with its output, which grows while it runs."""
        return ROOT / ".cache" / "logs" / "last-release" / f"{self}.log"

    def place_programs(self, folder: Path) -> dict[str, str]:
        """Fills a folder with the programs under test, and returns the variables that name them."""
        for name in ("waybill", "waybill-broker", "waybill-sidecar"):
            programs = self.release.programs if name == self.suite.older else WAYBILL.parent
            (folder / name).symlink_to(programs / name)
        command = terminal_in(folder) if self.suite.on_terminal else WAYBILL
        return {"WAYBILL_BIN_DIR": str(folder), "WAYBILL_COMMAND": str(command)}

    def problems(self, exit_code: int) -> list[str]:
        """Judges the log of the finished run."""
        results = read_results(self.suite, self.log.read_text(errors="replace").splitlines())
        print(f"{len(results)} checks")
        # The same tests run with and without a terminal, and share their rows.
        name = "commands" if self.suite.on_terminal else self.name
        return judge(results, self.release.corrected(name), self.release.by_chance(name), exit_code)
