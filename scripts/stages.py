"""Runs commands as named stages: one after the other, output shown and kept, a time limit on each, a table at the end."""

import contextlib
import dataclasses
import os
import pathlib
import re
import shutil
import signal
import subprocess
import threading
import time

import failed as failed_checks
import junit

ROOT = pathlib.Path(__file__).resolve().parent.parent
LOGS = ROOT / ".cache" / "logs"
GRACE_S = 10
# What a whole run from nothing writes, in bytes, and a little more.
DISK_NEEDED = 18 * 10 ** 9
# So many lines at the end say again which checks failed.
FAILED_LINES = 40

# Demo and checks, which all import this file, look for programs in target/ and call them on loopback.
os.environ.pop("CARGO_TARGET_DIR", None)
DIRECT_HOSTS = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
if DIRECT_HOSTS != "*":
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = f"{DIRECT_HOSTS},127.0.0.1,localhost".lstrip(",")


@dataclasses.dataclass
class Stage:
    """A command, and the most seconds it may take. A failed `essential` stage ends the run. Beside one that is `alone`, what else was
    begun stands still. A `background` stage uses the processor time that the later stages leave, and is judged at the end."""

    name: str
    command: list
    limit_s: int
    essential: bool = False
    env: dict = dataclasses.field(default_factory=dict)
    counts: bool = True
    alone: bool = False
    background: bool = False
    skips: str = "see its log"  # why it skips checks, unless it says what this machine lacks
    tiers: tuple = ("system",)  # the targets of make that run it
    continues: bool = False  # it uses what the stage before it made, so the two stay together
    report: pathlib.Path | None = None  # the JUnit file that it writes, which counts in place of its output
    head_start: list | None = None  # a later stage's command, which gets the idle time of this one and is then interrupted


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


def run(stage):
    """Runs one stage and returns its Outcome."""
    LOGS.mkdir(parents=True, exist_ok=True)
    log = LOGS / f"{stage.name}.log"
    print(f"\n== {stage.name}: {' '.join(map(str, stage.command))}", flush=True)
    started = time.monotonic()
    with Beside(f"{stage.name}-beside", stage.head_start) if stage.head_start else contextlib.nullcontext():
        code = execute(stage, log)
    return judge(stage, code, time.monotonic() - started, log.read_text(errors="replace"))


def finish(stage, running):
    """Waits for a background stage, shows its output and returns its Outcome. Only the wait counts as its time."""
    print(f"\n== {stage.name}, from the background: {' '.join(map(str, stage.command))}", flush=True)
    started = time.monotonic()
    try:
        running.process.wait(stage.limit_s)
    except subprocess.TimeoutExpired:
        stop(running.process, stage)
    said = (LOGS / f"{stage.name}.log").read_text(errors="replace")
    print(said, end="", flush=True)
    return judge(stage, running.process.wait(), time.monotonic() - started, said)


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
    print(f"== {stage.name}: {'ok' if failed == 0 else 'FAILED'} after {seconds:.0f} s", flush=True)
    if seconds >= stage.limit_s:
        said += f"\nerror: stopped after {seconds:.0f} s, it may take at most {stage.limit_s} s\n"
    elif code < 0:
        said += f"\nerror: ended by signal {-code}\n"
    reasons = sorted(set(report.skipped.values())) if report else re.findall(r"not possible on this machine: (.+)", said)
    return Outcome(stage.name, passed, failed, skipped, seconds, disk_left(), said if failed else "",
                   " and ".join(reasons) or stage.skips, report.failed if report else {})


class Beside:
    """A command that runs beside the stages, when no processor has anything else to do. What it says goes into a file of its own."""

    def __init__(self, name, command):
        LOGS.mkdir(parents=True, exist_ok=True)
        with open(LOGS / f"{name}.log", "wb") as log:
            idle = ["chrt", "--idle", "0"] if shutil.which("chrt") else ["nice", "-n", "19"]
            self.process = subprocess.Popen([*idle, *command], cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self.set_niceness(19)

    def set_niceness(self, niceness: int) -> None:
        """Sets its share of the processors against all other sessions."""
        # The kernel allows an ordinary user one such change in 100 ms.
        time.sleep(0.11)
        # Where each session has an equal share, priorities count within one only: the session has to stand back itself.
        with contextlib.suppress(OSError):
            pathlib.Path(f"/proc/{self.process.pid}/autogroup").write_text(str(niceness))

    def signal(self, number):
        """Sends a signal to it and to what it started, if it still runs."""
        if self.process.poll() is None:
            os.killpg(self.process.pid, number)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for number in (signal.SIGTERM, signal.SIGCONT):
            self.signal(number)
        self.process.wait()


def disk_left():
    """Bytes that may still be written where the checkout is."""
    return shutil.disk_usage(ROOT).free


def execute(stage, log):
    """Runs the command in a process group of its own, so that nothing it started outlives its time limit."""
    if stage.report:
        stage.report.unlink(missing_ok=True)
    process = subprocess.Popen(stage.command, cwd=ROOT, env={**os.environ, **stage.env}, stdin=subprocess.DEVNULL,
                               stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)
    timer = threading.Timer(stage.limit_s, stop, (process, stage))
    timer.start()
    try:
        with open(log, "wb") as kept, process.stdout:
            for line in process.stdout:
                kept.write(line)
                show(line)
        return process.wait()
    except KeyboardInterrupt:
        stop(process, stage, "the run was interrupted")
        raise
    finally:
        timer.cancel()


def show(line):
    """Prints a line of a stage's output as it came."""
    os.write(1, line)


def stop(process, stage, reason=None):
    """Ends the stage's process group: politely, then for good."""
    with contextlib.suppress(OSError):  # the terminal may be gone
        print(f"== {stage.name}: stopped, {reason or f'it may take at most {stage.limit_s} s'}", flush=True)
    for number in (signal.SIGTERM, signal.SIGKILL):
        try:
            os.killpg(process.pid, number)
        except ProcessLookupError:
            return
        try:
            process.wait(GRACE_S)
        except subprocess.TimeoutExpired:
            continue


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


def run_all(stages, ended=lambda outcome: None):
    """Runs the stages, prints the table and the closing line, and returns the exit code.

    `ended` gets the Outcome of each stage in the foreground at once."""
    outcomes = []
    if disk_left() < DISK_NEEDED:
        print(f"== {disk_left() / 1e9:.1f} GB of disk are left; from nothing, a whole run needs {DISK_NEEDED / 1e9:.0f} GB", flush=True)
    with contextlib.ExitStack() as stack:
        background, others = [], []
        for stage in stages:
            if stage.background:
                others.append(stack.enter_context(Beside(stage.name, stage.command)))
                background.append((stage, others[-1]))
                continue
            paused = others if stage.alone else []
            for other in paused:
                other.signal(signal.SIGSTOP)
            outcomes.append(run(stage))
            ended(outcomes[-1])
            for other in paused:
                other.signal(signal.SIGCONT)
            if stage.essential and outcomes[-1].failed:
                print(f"== the rest is not run: it needs {stage.name}", flush=True)
                break
        # Beside a build they would otherwise starve, and reach their time limits.
        for other in others:
            other.set_niceness(0)
        outcomes += [finish(stage, running) for stage, running in background]
    print(f"\n{'stage':20}{'passed':>8}{'failed':>8}{'skipped':>9}{'seconds':>9}{'GB left':>9}")
    for o in outcomes:
        print(f"{o.name:20}{o.passed:8}{o.failed:8}{o.skipped:9}{o.seconds:9.0f}{o.disk_left / 1e9:9.1f}")
    print(f"{'all':20}{'':25}{sum(o.seconds for o in outcomes):9.0f}\n")
    passed, failed, skipped = (sum(getattr(o, w) for o in outcomes) for w in ("passed", "failed", "skipped"))
    closing = f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else "")
    (LOGS / "closing-line.txt").write_text(closing + "\n")
    tell_failed([o for o in outcomes if o.failed])
    print(closing, flush=True)
    if skipped:
        print("skipped: " + "; ".join(f"{o.skipped} in {o.name} ({o.skip_reason})" for o in outcomes if o.skipped), flush=True)
    return 1 if failed else 0


def tell_failed(outcomes):
    """Says again which checks of these stages failed, and why: where a run is long, its end is often all that is seen of it."""
    for o in outcomes:
        print(f"failed in {o.name} (all it said: {LOGS / o.name}.log):")
        most = max(FAILED_LINES // len(outcomes), 4)
        lines = failed_checks.fitted(o.failures, most) if o.failures else failed_checks.told(o.said, most)
        print("".join(f"  {line}\n" for line in lines))
