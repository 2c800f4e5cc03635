"""Loopback ports that no other check gets, in any process, until this process ends.

A server that restarts must find its port free, so a look at the port is not enough. Each port is a
locked byte of one file, and the system drops the locks with their process.
"""

import contextlib
import fcntl
import functools
import os
import random
import socket
import tempfile
import threading

# Below those of outgoing connections, and those of Apache's servers.
PORTS = range(11_000, 20_000)
_taken: set[int] = set()
_taking = threading.Lock()


@functools.cache
def _lock_file() -> int:
    path = f"{tempfile.gettempdir()}/waybill-ports-{os.getuid()}"
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def _take(port: int) -> bool:
    file = _lock_file()
    if port not in _taken:
        with contextlib.suppress(OSError), socket.socket() as trial:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            trial.bind(("127.0.0.1", port))
            # A process that another thread is starting keeps this socket open for a moment.
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            _taken.add(port)
            return True
    return False


def port(vip: bool = False) -> int:
    """Reserves a port. With `vip` also the port two below it, for a broker's VIP channel."""
    first = random.randrange(len(PORTS))
    with _taking:
        for number in (*PORTS[first:], *PORTS[:first]):
            if _take(number) and (not vip or _take(number - 2)):
                return number
    raise OSError(f"no port of {PORTS} is free")


def address(vip: bool = False) -> str:
    """Reserves a port, and returns it with its host."""
    return f"127.0.0.1:{port(vip)}"
