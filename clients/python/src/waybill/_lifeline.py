"""Ends a child when its parent ends, however that happens."""

import fcntl
import os
import signal
import threading
from collections.abc import Callable


def end_group_with(pipe: int) -> None:
    """Kills this process and its subprocesses when the other end of the pipe closes."""
    os.set_inheritable(pipe, False)
    if hasattr(fcntl, "F_SETSIG"):
        # Linux sends the signal itself, so it also ends a job that holds the GIL.
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpgrp())
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)
    call_at_end(pipe, lambda: os.killpg(0, signal.SIGKILL))


def call_at_end(pipe: int, callback: Callable[[], None]) -> None:
    def watch() -> None:
        os.read(pipe, 1)
        callback()

    threading.Thread(target=watch, name="waybill-lifeline", daemon=True).start()
