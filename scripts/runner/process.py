"""One running stage: its processes, its priority, its time limit and its log."""

import contextlib
import math
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import stages
from stages import ROOT, SPARE, Outcome, Stage

# From SIGTERM to SIGKILL.
GRACE_S = 10
POLL_S = 0.05
LOWEST_PRIORITY = 19


def at_lowest_priority() -> list[str]:
    """Returns the start of a command that runs only on a core with nothing else to do."""
    idle = ["chrt", "--idle", "0"] if shutil.which("chrt") else []
    return ["nice", "-n", str(LOWEST_PRIORITY), *idle]


class Process:
    """The stage has a session of its own, so that nothing it starts outlives its time limit."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.log = stages.LOGS / f"{stage.name}.log"
        self.log.parent.mkdir(parents=True, exist_ok=True)
        self.log.unlink(missing_ok=True)
        if stage.report:
            stage.report.unlink(missing_ok=True)
        prefix = at_lowest_priority() if stage.cores == SPARE else []
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                [*prefix, *stage.command],
                cwd=ROOT,
                env=os.environ | stage.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.started = time.monotonic()
        self.deadline = self.started + stage.limit_s
        self.stopped: float | None = None
        self.is_late = False
        self.niceness = 0
        self.shown_bytes = 0

    def stand_back(self, has_company: bool) -> None:
        """Lets a stage of spare time give way to others. Its limit counts once they have ended."""
        if has_company:
            self.deadline = math.inf
        else:
            self.deadline = min(self.deadline, time.monotonic() + self.stage.limit_s)
        # Linux may give each session an equal share, and compare priorities only within one. So
        # the session itself stands back, but not for ever: a build elsewhere would starve it.
        niceness = LOWEST_PRIORITY if has_company else 0
        if niceness != self.niceness:
            # An ordinary user may make one such change in 100 ms, so a later call tries again.
            with contextlib.suppress(OSError):
                Path(f"/proc/{self.child.pid}/autogroup").write_text(str(niceness))
                self.niceness = niceness

    def stop(self) -> None:
        """Asks its processes to end. `poll` kills those that do not."""
        if self.stopped is None:
            self.stopped = time.monotonic()
            self.signal(signal.SIGTERM)

    def signal(self, number: int) -> None:
        """Sends a signal to the command and to all that it has started."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, number)

    def poll(self) -> Outcome | None:
        """Enforces the time limit. Returns the outcome if the stage has ended, and only once."""
        now = time.monotonic()
        pid, status, usage = os.wait4(self.child.pid, os.WNOHANG)
        if self.stopped is not None and (pid or now >= self.stopped + GRACE_S):
            self.signal(signal.SIGKILL)
        if not pid:
            if now >= self.deadline:
                self.is_late = True
                self.stop()
            return None
        self.child.returncode = code = os.waitstatus_to_exitcode(status)
        if self.is_late:
            code = code or 1
            with self.log.open("a") as log:
                log.write(f"\nerror: stopped, it may take at most {self.stage.limit_s} s\n")
        said = self.log.read_text(errors="replace")
        outcome: Outcome = stages.judge(self.stage, code, now - self.started, said)
        outcome.cpu_seconds = usage.ru_utime + usage.ru_stime
        return outcome

    def wait(self) -> Outcome:
        """Returns the outcome once the stage has ended."""
        while not (outcome := self.poll()):
            time.sleep(POLL_S)
        return outcome

    def new_output(self) -> str:
        """Returns what it has said since the last call, in whole lines while it runs."""
        with self.log.open("rb") as log:
            log.seek(self.shown_bytes)
            output = log.read()
        if self.child.returncode is None:
            output = output[: output.rfind(b"\n") + 1]
        self.shown_bytes += len(output)
        return output.decode(errors="replace")
