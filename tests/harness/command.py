"""Runs `waybill` and other programs. Options are those of `subprocess`; `env` adds variables."""

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from typing import Any

from servers import BIN

from harness import LIMIT_S

WAYBILL = BIN.resolve() / "waybill"


def _completed(options: dict[str, Any]) -> dict[str, Any]:
    # A developer's own cluster and keys must not reach a check.
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("WAYBILL_")}
    inherited["WAYBILL_CONTEXTS_FILE"] = "/nowhere/contexts.yaml"
    return {"text": True, **options, "env": inherited | options.get("env", {})}


def attempt(*words: object, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, whatever its exit code."""
    usual = {"capture_output": True, "input": "", "timeout": LIMIT_S}
    return subprocess.run(list(map(str, words)), **usual | _completed(options))


def run(*words: object, code: int = 0, **options: Any) -> str:
    """Returns the output of a command that must end with this exit code."""
    __tracebackhide__ = True
    done = attempt(*words, **options)
    if done.returncode != code:
        ending = f"{' '.join(done.args)} ended with {done.returncode}, not {code}"
        raise AssertionError(f"{ending}:\n{done.stdout}{done.stderr}")
    return done.stdout


def waybill(*words: object, **options: Any) -> Any:
    """Returns the JSON of a `waybill` command that must succeed."""
    return json.loads(run(WAYBILL, *words, "--output", "json", **options))


@contextlib.contextmanager
def running(*words: object, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Runs a command in a session of its own, which is killed at the end."""
    usual = {"stdin": subprocess.DEVNULL, "start_new_session": True}
    with subprocess.Popen(list(map(str, words)), **usual | _completed(options)) as process:
        try:
            yield process
        finally:
            kill(process)


def kill(process: subprocess.Popen[str]) -> None:
    """Sends SIGKILL to a command of `running` and its session, which includes a worker's jobs."""
    if process.returncode is not None and os.path.exists(f"/proc/{process.pid}"):
        return  # Its id is in use again, so its session has ended.
    process.kill()
    signal_all(process, signal.SIGKILL)
    process.wait()


def signal_all(process: subprocess.Popen[str], number: int) -> None:
    """Sends a signal to every process in the session of a command of `running`."""
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(pid) == process.pid:
                os.killpg(os.getpgid(pid), number)
