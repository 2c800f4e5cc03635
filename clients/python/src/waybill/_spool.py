"""A file in memory with the output of a child's job. It outlasts the child.

A child sends output in the background, so a crash would lose the very lines that explain it. The
worker finds them here.
"""

import contextlib
import os
import struct

from ._wire import printable

# The file begins with the number of bytes that the server has. The text follows.
HEAD = struct.Struct("Q")


class Spool:
    """The child's side, for one job."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor, self._owner = descriptor, os.getpid()
        self._end = HEAD.size

    def add(self, text: str) -> None:
        data = printable(text).encode()
        self._end += len(data)
        self._store(data, self._end - len(data))

    def mark_sent(self, sent_bytes: int) -> None:
        self._store(HEAD.pack(sent_bytes), 0)

    def _store(self, data: bytes, position: int) -> None:
        # A process that the job has forked would write over the job's own text.
        if os.getpid() == self._owner:
            with contextlib.suppress(OSError):
                os.pwrite(self._descriptor, data, position)


def read_unsent(descriptor: int) -> tuple[int, str]:
    """Returns the number of bytes that the server has, and the text after them."""
    size = os.fstat(descriptor).st_size
    if size <= HEAD.size:
        return 0, ""
    (sent_bytes,) = HEAD.unpack(os.pread(descriptor, HEAD.size, 0))
    rest = os.pread(descriptor, size, HEAD.size + sent_bytes)
    return sent_bytes, rest.decode(errors="replace")
