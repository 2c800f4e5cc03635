#!/usr/bin/env python3
"""Runs the last release's own suites, from the Git history, against today's programs.

Its failure suite runs with one program of each version, both ways, and its commands run on a
pseudo-terminal too.
Whatever worked then must work now. A check may fail only if last_release.tsv gives the reason, and
a listed check that passes is an error too. WAYBILL_BIN_DIR has today's programs (target/debug).
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

import first_release

COMMIT = "36bdc298"
OWN_PROGRAMS = first_release.ROOT / ".cache" / f"waybill-{COMMIT}" / "target" / "debug"
DIFFERENCES = Path(__file__).with_suffix(".tsv")
ON_TERMINAL = Path(__file__).resolve().with_name("on_terminal.py")
PROGRAMS = Path(os.environ.get("WAYBILL_BIN_DIR", first_release.ROOT / "target" / "debug"))


@dataclass(frozen=True)
class Suite:
    """A command in the release's tree, and the line that it prints for each check."""

    command: str
    # Has the groups `check` and `result`.
    line: str
    failed: str
    # The program that is the release's own.
    older: str = ""
    # Whether each command that runs to its end gets a terminal.
    on_terminal: bool = False


FAILURE = r" *[\d.]+s (?P<check>.+?) +(?P<result>✓|FAIL)(?: |$)"
SUITES = {
    "clients": Suite(
        "scripts/conformance",
        r" *[\d.]+s (?P<check>\S+ +\S+) +(?P<result>✓|FAIL|known)(?: |$)",
        "FAIL",
    ),
    "remoting": Suite(
        "tests/conformance/remoting/run", r"(?P<result>ok|FAILED) (?P<check>[^\s:]+)", "FAILED"
    ),
    # The other modules link the release's own broker. The metrics tests demand equality with the
    # release's page, which any new metric breaks.
    "commands": Suite(
        "cargo test --locked --target-dir target --workspace --test waybill -- "
        "program:: console:: changes:: shell:: backup:: --skip program::metrics",
        r"test (?P<check>\S+) \.\.\. (?P<result>ok|FAILED)",
        "FAILED",
    ),
    "old-sidecar": Suite(
        "tests/conformance/failures/run --no-apache", FAILURE, "FAIL", "waybill-sidecar"
    ),
    "old-broker": Suite(
        "tests/conformance/failures/run --no-apache", FAILURE, "FAIL", "waybill-broker"
    ),
}
SUITES["terminal"] = replace(SUITES["commands"], on_terminal=True)
# The place where the release's tests run a command to its end. The variable is read at run time,
# so both suites share one build.
RUN = "program().args(arguments).stdin(Stdio::null())"
REDIRECTED_RUN = RUN.replace(
    "program()",
    'Command::new(std::env::var("WAYBILL_COMMAND").unwrap())'
    '.env("WAYBILL_CONTEXTS_FILE", "/nowhere/contexts.yaml")',
)


def replace_in(path: Path, old: str, new: str) -> None:
    """Edits a file but keeps its time, so that a repeated run compiles nothing."""
    time_ns = path.stat().st_mtime_ns
    path.write_text(path.read_text().replace(old, new))
    os.utime(path, ns=(time_ns, time_ns))


def redirect_tests(tree: Path) -> None:
    """Makes the release's Rust tests start today's `waybill` instead of their own."""
    for path in (tree / "waybill" / "tests").rglob("*.rs"):
        replace_in(path, "CARGO_BIN_EXE_waybill", "WAYBILL_UNDER_TEST")
    support = tree / "waybill" / "tests" / "waybill" / "support" / "process.rs"
    if RUN not in support.read_text():
        sys.exit(f"{support} runs commands in another way: adapt RUN in {__file__}")
    replace_in(support, RUN, REDIRECTED_RUN)


def read_results(suite: Suite, lines: list[str]) -> dict[str, bool]:
    """Returns whether each check passed. One that runs twice must pass both times."""
    results: dict[str, bool] = {}
    for found in filter(None, (re.match(suite.line, line) for line in lines)):
        check = " ".join(found["check"].split())
        results[check] = results.get(check, True) and found["result"] != suite.failed
    return results


def read_differences(name: str) -> set[str]:
    """Returns the checks of a suite that are known to fail."""
    names = {name, "commands"} if name == "terminal" else {name}
    rows = [line.split("\t") for line in DIFFERENCES.read_text().splitlines()[1:]]
    return {check for suite, check, reason in rows if suite in names and reason}


def judge(results: dict[str, bool], listed: set[str], exit_code: int) -> list[str]:
    """Returns the problems of one run."""
    problems = [
        f"{check} passes: remove its row" if passed else f"{check} fails: mend it, or list why"
        for check, passed in results.items()
        if passed == (check in listed)
    ]
    if not results or (exit_code != 0 and all(results.values())):
        problems.append(f"the suite did not run to its end (exit code {exit_code})")
    return problems


def build_if_missing() -> None:
    """Builds the release's own programs, once."""
    names = ("waybill", "waybill-broker", "waybill-sidecar")
    if not all((OWN_PROGRAMS / name).exists() for name in names):
        first_release.build(commit=COMMIT)


def mix(tree: Path, older: str) -> Path:
    """Returns a folder with today's programs and that one of the release, built if missing."""
    build_if_missing()
    built = OWN_PROGRAMS / older
    folder = tree / "target" / f"with-{older}"
    folder.mkdir(exist_ok=True)
    for name in ("waybill", "waybill-broker", "waybill-sidecar"):
        (folder / name).unlink(missing_ok=True)
        (folder / name).symlink_to(built if name == older else PROGRAMS.resolve() / name)
    return folder


def run(tree: Path, suite: Suite, options: list[str]) -> tuple[list[str], int]:
    """Runs a suite and shows its output. Returns its lines and its exit code."""
    programs = mix(tree, suite.older) if suite.older else PROGRAMS.resolve()
    environment = os.environ | {
        "WAYBILL_BIN_DIR": str(programs),
        "WAYBILL_UNDER_TEST": str(programs / "waybill"),
        "WAYBILL_COMMAND": str(ON_TERMINAL if suite.on_terminal else programs / "waybill"),
    }
    command, lines = [*shlex.split(suite.command), *options], []
    with subprocess.Popen(
        command, cwd=tree, env=environment, stdout=subprocess.PIPE, text=True
    ) as process:
        for line in process.stdout or []:
            print(f"  | {line}", end="", flush=True)
            lines.append(line.rstrip("\n"))
    return lines, process.returncode


def main() -> int:
    """Runs the suites and returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", nargs="?", choices=list(SUITES), help="run only this suite")
    parser.add_argument("options", nargs=argparse.REMAINDER, help="passed on to that suite")
    arguments = parser.parse_args()
    tree = first_release.extract(COMMIT)
    redirect_tests(tree)
    checks, problems = 0, []
    for name in [arguments.suite] if arguments.suite else SUITES:
        lines, exit_code = run(tree, SUITES[name], arguments.options)
        results = read_results(SUITES[name], lines)
        checks += len(results)
        problems += [
            f"FAILED {name}: {problem}"
            for problem in judge(results, read_differences(name), exit_code)
        ]
    counts = f"{max(checks - len(problems), 0)} passed, {len(problems)} failed, 0 skipped"
    print(*problems, f"last-release: {counts}", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
