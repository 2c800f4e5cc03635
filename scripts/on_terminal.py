#!/usr/bin/env python3
"""Runs WAYBILL_UNDER_TEST with these arguments, as a script does that was started from a terminal.

Standard output and error have a pseudo-terminal each, so that they reach the caller apart and
unchanged. The input ends at once, so a question gets no answer instead of waiting for one.
"""

import fcntl
import os
import pty
import shutil
import subprocess
import sys
import termios
from contextlib import suppress
from threading import Thread
from typing import BinaryIO

END_OF_INPUT = b"\x04"
# The second command keeps the shell from replacing itself with the first.
SCRIPT = '"$0" "$@"; exit $?'


def open_terminal() -> tuple[int, int]:
    """Returns our end and the program's of a terminal that neither echoes nor adds returns."""
    ours, theirs = pty.openpty()
    modes = termios.tcgetattr(theirs)
    modes[1] &= ~termios.OPOST
    modes[3] &= ~termios.ECHO
    termios.tcsetattr(theirs, termios.TCSANOW, modes)
    return ours, theirs


def relay(terminal: int, to: BinaryIO) -> None:
    """Copies what a terminal shows. Reading fails once the program has closed it."""
    with suppress(OSError), open(terminal, "rb", buffering=0, closefd=False) as shown:
        shutil.copyfileobj(shown, to)


def main() -> int:
    """Runs the program and returns its exit code."""
    if "WAYBILL_UNDER_TEST" not in os.environ:
        print(__doc__)
        return 0 if sys.argv[1:] == ["--help"] else 2
    arguments = sys.argv[1:]
    # On a terminal, every release redraws the overview until somebody presses a key.
    if arguments[:1] == ["top"] and "--once" not in arguments:
        arguments.append("--once")
    (screen, output), (log, errors) = open_terminal(), open_terminal()
    os.write(screen, END_OF_INPUT)
    script = subprocess.Popen(
        ["sh", "-c", SCRIPT, os.environ["WAYBILL_UNDER_TEST"], *arguments],
        stdin=output,
        stdout=output,
        stderr=errors,
        # Callers compare texts, which colours would break up.
        env=os.environ | {"NO_COLOR": "1"},
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
    )
    os.close(output)
    os.close(errors)
    thread = Thread(target=relay, args=(log, sys.stderr.buffer))
    thread.start()
    relay(screen, sys.stdout.buffer)
    thread.join()
    return script.wait()


if __name__ == "__main__":
    sys.exit(main())
