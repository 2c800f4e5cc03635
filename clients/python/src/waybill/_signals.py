"""SIGTERM and Ctrl-C during `work()`, and the signal that interrupts a job on the main thread."""

import _thread
import contextlib
import faulthandler
import math
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

# A launcher may forward a signal that the whole process group has got already.
ECHO_S = 0.5

replaced: dict[int, Any] = {}


class Signals:
    """Passes `limit` signals to `interrupt`, on the main thread. The next has its usual effect."""

    def __init__(self, interrupt: Callable[[], None], limit: float = 2) -> None:
        self._interrupt = interrupt
        self._count, self._limit = 0, limit
        self._times: dict[int, float] = {}
        self.errand: Callable[[], None] | None = None
        # The answer to a SIGURG without an errand, which may come from the keeper.
        self.on_probe: Callable[[], None] | None = None
        self._foreign_handler = signal.getsignal(signal.SIGURG)

    def install(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT):
            replaced[number] = signal.signal(number, self._handle)
        # Errands have their own signal. Two pending signals of one number arrive as one, so with
        # SIGTERM a worker would miss a shutdown that comes just as it interrupts a job.
        # A handler that Python has not installed could be neither called nor restored.
        if self._foreign_handler is not None:
            replaced[signal.SIGURG] = signal.signal(signal.SIGURG, self._run_errand)

    def spare_child(self) -> None:
        """Lets a forked child outlast the first Ctrl-C, since its job is to finish."""
        self._limit = 1
        self.errand, self._interrupt = None, lambda: None
        replaced[signal.SIGINT] = signal.signal(signal.SIGINT, self._handle)

    def _run_errand(self, number: int, frame: FrameType | None) -> None:
        if any(
            outer.f_code is Signals._handle.__code__ for outer, _ in traceback.walk_stack(frame)
        ):
            # The errand's exception would cut the other handler short, so the signal comes again.
            _thread.start_new_thread(signal_again, (threading.get_ident(), number))
        elif errand := self.errand:
            self.errand = None
            errand()
        else:
            if self.on_probe:
                self.on_probe()
            if callable(self._foreign_handler):
                self._foreign_handler(number, frame)

    def _handle(self, number: int, _frame: object) -> None:
        if time.monotonic() - self._times.get(number, -math.inf) > ECHO_S:
            self._times[number] = time.monotonic()
            self._count += 1
            if self._count > self._limit:
                restore()
                signal.raise_signal(number)
            else:
                self._interrupt()


def handle_hangup(drain: Callable[[], None]) -> None:
    """Leaves SIGHUP alone under `nohup`, or if the application handles it."""
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        replaced[signal.SIGHUP] = signal.signal(signal.SIGHUP, lambda _number, _frame: drain())


def signal_again(thread: int, number: int) -> None:
    """Pauses first, since a signal just before a system call does not end that call."""
    time.sleep(0.05)
    signal.pthread_kill(thread, number)


def owner_of(number: int) -> Signals | None:
    owner = getattr(signal.getsignal(number), "__self__", None)
    return owner if isinstance(owner, Signals) else None


def call_in_handler(thread: int, errand: Callable[[], None]) -> bool:
    """Runs `errand` on that thread, even in a system call. Returns False if that is impossible."""
    owner = owner_of(signal.SIGURG)
    if not owner or thread != threading.main_thread().ident:
        return False
    owner.errand = errand
    signal.pthread_kill(thread, signal.SIGURG)
    return True


@contextlib.contextmanager
def exit_on_request() -> Iterator[None]:
    """Lets the keeper's SIGXCPU print the stacks and exit, without the help of the interpreter.

    A container's first process gets only the signals for which it has a handler.
    """
    try:
        import ctypes
    except ImportError:
        yield
        return
    if signal.getsignal(signal.SIGXCPU) != signal.SIG_DFL:
        yield
        return
    libc = ctypes.CDLL(None)
    libc.signal(signal.SIGXCPU.value, libc._exit)
    faulthandler.register(signal.SIGXCPU, file=2, chain=True)
    try:
        yield
    finally:
        faulthandler.unregister(signal.SIGXCPU)
        signal.signal(signal.SIGXCPU, signal.SIG_DFL)


def restore() -> None:
    while replaced:
        number, handler = replaced.popitem()
        if number == signal.SIGURG and not owner_of(number):
            continue  # The application has installed a handler meanwhile.
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def enter_child() -> None:
    owner = owner_of(signal.SIGINT)
    # With a handler in Python, a job's child could not be terminated while it runs native code.
    restore()
    if owner:
        owner.spare_child()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=enter_child)
