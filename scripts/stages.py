"""What a stage is, and how its output is judged. The package `runner` runs stages."""

import dataclasses
import math
import os
import pathlib
import re
import shutil

import failed as failed_checks
import junit

ROOT = pathlib.Path(__file__).resolve().parent.parent
LOGS = ROOT / ".cache" / "logs"
# So many lines at the end say again which checks failed.
FAILED_LINES = 40
# As the cores of a stage: only stages of spare time run beside it.
WHOLE_MACHINE = math.inf
# As the cores of a stage that only computes: it has the lowest priority, and fills the others' waits.
SPARE = 0.0

# Demo and checks, which all import this file, look for programs in target/ and call them on loopback.
os.environ.pop("CARGO_TARGET_DIR", None)
DIRECT_HOSTS = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
if DIRECT_HOSTS != "*":
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = f"{DIRECT_HOSTS},127.0.0.1,localhost".lstrip(",")


@dataclasses.dataclass
class Stage:
    """A command, and the most seconds it may take.

    By default a stage runs every time, after setup and build, with the machine to itself."""

    name: str
    command: list
    limit_s: int
    essential: bool = False  # its failure ends the run
    env: dict = dataclasses.field(default_factory=dict)
    counts: bool = True
    cores: float = WHOLE_MACHINE  # how many it keeps busy, on average
    alone: bool = False  # it measures, so not even a stage of spare time runs beside it
    needs: tuple = ("setup", "build")  # the stages that must have ended, if they are in the run
    locks: tuple = ()  # stages with the same lock run one after the other
    programs: tuple = ()  # the crates whose programs it starts
    folders: tuple | None = None  # the folders and files that it reads; None stands for all
    skips: str = "see its log"  # why it skips checks, unless it says what this machine lacks
    tiers: tuple = ("system",)  # the targets of make that run it
    continues: bool = False  # it uses what the stage before it made, so the two stay together
    report: pathlib.Path | None = None  # the JUnit file that it writes, which counts in place of its output


@dataclasses.dataclass
class Outcome:
    """What came of a stage. A stage that counted nothing counts as one check."""

    name: str
    passed: int
    failed: int
    skipped: int
    seconds: float
    disk_left: int  # bytes, at its end
    said: str = ""  # its output, if it failed
    skip_reason: str = ""
    failures: dict = dataclasses.field(default_factory=dict)  # from its report: the lines of why, by check
    cpu_seconds: float = 0.0  # of its processes, without pods and others that left their parent


def judge(stage, code, seconds, said):
    """Returns the Outcome of a stage that has ended."""
    report = junit.read(stage.report) if stage.report else None
    if stage.report:
        passed, failed, skipped = report.counts() if report else (0, 1, 0)
    else:
        passed, failed, skipped = count(said) if stage.counts else (0, 0, 0)
    if code != 0 and failed == 0:
        failed = 1  # it failed without saying which of its checks did
    elif code == 0 and passed + failed + skipped == 0:
        # Cargo succeeds even if its filter matches no test.
        passed, failed = (0, 1) if re.search(r" [1-9]\d* filtered out", said) else (1, 0)
    if code < 0 and seconds < stage.limit_s:
        said += f"\nerror: ended by signal {-code}\n"
    reasons = sorted(set(report.skipped.values())) if report else re.findall(r"not possible on this machine: (.+)", said)
    return Outcome(stage.name, passed, failed, skipped, seconds, disk_left(), said if failed else "",
                   " and ".join(reasons) or stage.skips, report.failed if report else {})


def disk_left():
    """Bytes that may still be written where the checkout is."""
    return shutil.disk_usage(ROOT).free


def count(text):
    """Adds up (passed, failed, skipped) of all the closing lines of test runners in `text`."""
    text = re.sub(r"\x1b\[[0-9;]*m", "", text)
    total = [0, 0, 0]
    for line in text.splitlines():
        if re.match(r"\s*Summary \[.*\] +[\d/]+ tests? run:", line):  # nextest
            found = [number(line, rf"(\d+) {word}\b") for word in ("passed", "failed", "skipped")]
            found[1] += number(line, r"(\d+) timed out") + number(line, r"(\d+) exec failed")
        elif line.startswith("test result:"):  # cargo test
            found = [number(line, rf"(\d+) {word}\b") for word in ("passed", "failed", "ignored")]
        elif re.match(r"Ran \d+ tests? in ", line):  # Python's unittest: all, and in a later line those that failed or were skipped
            found = [number(line, r"Ran (\d+)"), 0, 0]
        elif re.fullmatch(r"(OK|FAILED) \(.*\)", line):
            bad = number(line, r"failures=(\d+)") + number(line, r"errors=(\d+)")
            skipped = number(line, r"skipped=(\d+)")
            found = [-bad - skipped, bad, skipped]
        elif re.fullmatch(r"ℹ \w+ \d+", line):  # Node's runner, which calls a test cancelled at its time limit
            found = [number(line, rf"(?:{words}) (\d+)") for words in ("pass", "fail|cancelled", "skipped|todo")]
        elif re.fullmatch(r"(\w+: )?\d+ passed, \d+ failed(, \d+ skipped)?", line):  # our own
            found = [number(line, rf"(\d+) {word}\b") for word in ("passed", "failed", "skipped")]
        else:
            continue
        total = [a + b for a, b in zip(total, found)]
    return tuple(total)


def number(line, pattern):
    """The number that `pattern` captures in `line`, or 0."""
    match = re.search(pattern, line)
    return int(match.group(1)) if match else 0


def tell_failed(outcomes):
    """Says again which checks of these stages failed, and why: where a run is long, its end is often all that is seen of it."""
    for o in outcomes:
        print(f"failed in {o.name} (all it said: {LOGS / o.name}.log):")
        most = max(FAILED_LINES // len(outcomes), 4)
        lines = failed_checks.fitted(o.failures, most) if o.failures else failed_checks.told(o.said, most)
        print("".join(f"  {line}\n" for line in lines))
