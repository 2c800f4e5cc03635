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
# The server refuses the text before it is this long, and records the gap itself.
START_LENGTH = (4 << 20) + 4
# It still takes this much of the end.
TAIL_LENGTH = 64 << 10
# The middle of a text is dropped in steps of this length.
SLACK_LENGTH = 1 << 20


class Spool:
    """The child's side, for one job."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor, self._owner = descriptor, os.getpid()
        self._end = HEAD.size

    def add(self, text: str) -> None:
        data = printable(text).encode()
        self._end += len(data)
        self._store(data, self._end - len(data))
        if self._end > HEAD.size + START_LENGTH + TAIL_LENGTH + SLACK_LENGTH:
            self._drop_middle()

    def mark_sent(self, sent_bytes: int) -> None:
        self._store(HEAD.pack(sent_bytes), 0)

    def _drop_middle(self) -> None:
        tail_position = self._end - TAIL_LENGTH
        self._end = HEAD.size + START_LENGTH + TAIL_LENGTH
        if os.getpid() == self._owner:
            with contextlib.suppress(OSError):
                tail = os.pread(self._descriptor, TAIL_LENGTH, tail_position)
                os.pwrite(self._descriptor, tail, HEAD.size + START_LENGTH)
                os.ftruncate(self._descriptor, self._end)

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
