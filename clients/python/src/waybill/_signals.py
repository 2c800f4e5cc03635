"""SIGTERM and Ctrl-C during `work()`."""

import math
import os
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

from ._outcomes import Stopped
from ._threads import Threads

# A launcher may forward a signal that the whole process group has got already.
ECHO_S = 0.5

replaced: dict[int, Any] = {}


class Signals:
    """Handles two signals on the main thread. A third one has its usual effect."""

    def __init__(self, threads: Threads) -> None:
        self._threads, self._thread = threads, threading.get_ident()
        self._count, self._limit = 0, 2
        self._times: dict[int, float] = {}
        self._is_ending = False

    def install(self, interrupt: Callable[[], None]) -> None:
        self._interrupt = interrupt
        for number in (signal.SIGTERM, signal.SIGINT):
            replaced[number] = signal.signal(number, self._handle)

    def end_job(self) -> None:
        """Raises `Stopped` in a job that keeps the main thread after its worker has ended."""
        self._is_ending = True
        if self._thread in self._threads.busy and signal.getsignal(signal.SIGTERM) == self._handle:
            signal.pthread_kill(self._thread, signal.SIGTERM)

    def spare_child(self) -> None:
        """Lets a forked child outlast the first Ctrl-C, since its job is to finish."""
        self._limit = 1
        self._is_ending, self._interrupt = False, lambda: None
        replaced[signal.SIGINT] = signal.signal(signal.SIGINT, self._handle)

    def _handle(self, number: int, _frame: object) -> None:
        if self._is_ending:
            self._is_ending = False
            if self._thread in self._threads.busy:
                raise Stopped("shutdown")
        elif time.monotonic() - self._times.get(number, -math.inf) > ECHO_S:
            self._times[number] = time.monotonic()
            self._count += 1
            if self._count > self._limit:
                restore()
                signal.raise_signal(number)
            else:
                self._interrupt()


def restore() -> None:
    while replaced:
        number, handler = replaced.popitem()
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def enter_child() -> None:
    owner = getattr(signal.getsignal(signal.SIGINT), "__self__", None)
    # With a handler in Python, a job's child could not be terminated while it runs native code.
    restore()
    if isinstance(owner, Signals):
        owner.spare_child()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=enter_child)
