"""In the keeper: what Linux tells about the worker's process. Other systems tell nothing."""

import asyncio
import contextlib
import signal
import sys

LOOK_EVERY_S = 0.1
PR_SET_PDEATHSIG = 1


def is_stopped(process: int) -> bool:
    """Only a signal's stop counts. A process that a debugger holds has the state `t` instead."""
    try:
        with open(f"/proc/{process}/stat", "rb") as file:
            after_name = file.read().rpartition(b")")[2]
    except OSError:
        return False
    return after_name.startswith(b" T")


async def wait_while_stopped(process: int) -> None:
    while is_stopped(process):  # The system announces a stop only to the process's own parent.
        await asyncio.sleep(LOOK_EVERY_S)


def continue_at_its_death() -> None:
    """A keeper that was stopped could otherwise never see that it has to end."""
    if sys.platform == "linux":
        with contextlib.suppress(ImportError, AttributeError, OSError):
            import ctypes

            ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGCONT))
