"""Keeps the sockets of a worker's streams open for exactly as long as the worker lives.

The server takes a plain close of such a socket for the worker's death. But the keeper, which reads
the streams, may be killed alone. So it sends copies of its sockets to the worker over a socket
pair. The worker leaves them unread, which needs no running thread, and the kernel closes them at
its death.
"""

import contextlib
import socket
import struct
import threading
from collections.abc import Iterator

# Linux passes at most 253 descriptors in one message.
SOCKETS_MAX = 250


class SharedSockets:
    """The keeper's side. It has both ends of the pair, to take back the copies that it has sent."""

    def __init__(self, inlet: int, outlet: int) -> None:
        self._inlet = socket.socket(fileno=inlet)
        self._outlet = socket.socket(fileno=outlet)
        self._outlet.setblocking(False)
        self._sockets: list[socket.socket] = []
        self._has_sent = False
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def share(self, own: socket.socket) -> Iterator[dict[str, str]]:
        """Shares a socket until the exit. Yields its ends as fields, unless sharing fails."""
        ends: dict[str, str] = {}
        with contextlib.suppress(OSError):
            local = address_text(*own.getsockname()[:2])
            remote = address_text(*own.getpeername()[:2])
            self._send([*self._sockets, own])
            ends = {"localAddress": local, "remoteAddress": remote}
        try:
            yield ends
        finally:
            if ends:
                self._sockets.remove(own)
                with contextlib.suppress(OSError):
                    self._send(self._sockets)

    def abandon(self) -> None:
        """After the worker's death, takes back the copies, which its forked children would keep."""
        self._lock.acquire()
        take(self._outlet)

    def _send(self, sockets: list[socket.socket]) -> None:
        if len(sockets) > SOCKETS_MAX:
            raise OSError("too many streams")
        with self._lock:
            # The new copies go first, so that no socket is ever without one.
            socket.send_fds(self._inlet, [b"."], [one.fileno() for one in sockets])
            self._sockets = sockets
            if self._has_sent:
                take(self._outlet)
            self._has_sent = True


@contextlib.contextmanager
def socket_pair() -> Iterator[tuple[int, int]]:
    """The worker's side. At the exit, resets the sockets that a keeper has left behind."""
    inlet, outlet = socket.socketpair()
    with inlet, outlet:
        outlet.setblocking(False)
        try:
            yield inlet.fileno(), outlet.fileno()
        finally:
            while take(outlet, resets=True):
                pass


def take(outlet: socket.socket, resets: bool = False) -> bool:
    """Closes the oldest message's copies. Returns whether there was a message."""
    try:
        _, descriptors, _, _ = socket.recv_fds(outlet, 1, SOCKETS_MAX)
    except BlockingIOError:
        return False
    for descriptor in descriptors:
        with socket.socket(fileno=descriptor) as copy:
            if resets:
                reset_at_close(copy)
    return True


def reset_at_close(own: socket.socket) -> None:
    with contextlib.suppress(OSError):
        own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def address_text(host: str, port: int) -> str:
    return f"[{host.partition('%')[0]}]:{port}" if ":" in host else f"{host}:{port}"
