"""Restarts the command when a source file changes."""

import importlib.util
import os
import signal
import subprocess
import time

from . import _lifeline
from ._wire import log

LOOK_EVERY_S = 0.5
SKIPPED_FOLDERS = {"__pycache__", "node_modules", "site-packages"}


def supervise(command: list[str], modules: tuple[str, ...]) -> int:
    """Returns the exit code of the last worker. One that has failed waits for a change."""
    folders = {os.getcwd(), *(folder for name in modules for folder in folders_of(name))}
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: signals.append(number))
    lifeline, _open_end = os.pipe()
    # The option takes the place of the other, and so stays in front of any `--`.
    command = [f"--lifeline={lifeline}" if word == "--reload" else word for word in command]
    while True:
        sources = read_times(folders)
        worker = subprocess.Popen(command, pass_fds=[lifeline], start_new_session=True)
        while not signals and read_times(folders) == sources:
            if worker.poll() == 0:
                return 0
            time.sleep(LOOK_EVERY_S)
        if not signals:
            log.warning("a source file has changed, restarting the worker")
            worker.terminate()
        is_ending = False
        while signals or worker.poll() is None:
            if signals:
                is_ending = True
                worker.send_signal(signals.pop(0))
            time.sleep(0.05)
        if is_ending:
            return worker.returncode if worker.returncode >= 0 else 128 - worker.returncode


def end_with(lifeline: int | None) -> None:
    """Lets a worker that has a supervisor shut down when that is gone."""
    if lifeline is not None:
        _lifeline.call_at_end(lifeline, lambda: os.kill(os.getpid(), signal.SIGTERM))


def folders_of(module: str) -> list[str]:
    """Finds a module's package without importing any of it."""
    package = module.partition(".")[0]
    spec = importlib.util.find_spec(package) if package.isidentifier() else None
    if spec and spec.submodule_search_locations:
        return list(spec.submodule_search_locations)
    return [os.path.dirname(spec.origin)] if spec and spec.origin else []


def read_times(folders: set[str]) -> dict[str, int]:
    times = {}
    for top in folders:
        for folder, children, files in os.walk(top):
            if "pyvenv.cfg" in files and folder != top:
                children.clear()
                continue
            children[:] = [name for name in children if is_watched(name)]
            for name in files:
                if name.endswith(".py"):
                    path = os.path.join(folder, name)
                    times[path] = changed_at(path)
    return times


def is_watched(folder: str) -> bool:
    return not folder.startswith(".") and folder not in SKIPPED_FOLDERS


def changed_at(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns
    except OSError:  # An editor is replacing the file.
        return 0
