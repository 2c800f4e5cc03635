"""The child process that holds a session's stream, where no job can block it.

It prints each event as a line of JSON, and ends with its parent.
"""

import contextlib
import os
import select
import sys
import time
from threading import Thread

from msgspec.json import decode, encode

from ._errors import Error, Rejected, is_queue_missing
from ._transport import Endpoint, Transport, block
from ._wire import Fields

RETRY_S = 0.5


def main() -> None:
    if not (line := sys.stdin.buffer.readline()):
        return
    parent, endpoint, path, fields = decode(line, type=tuple[int, Endpoint, str, Fields])
    transport = Transport(endpoint, is_blocking=True)
    os.set_blocking(1, False)
    Thread(target=open_streams, args=(transport, path, fields), daemon=True).start()
    # The input ends at an exec, which keeps the parent's id. It need not end at the parent's death,
    # because a process that a job forks inherits the pipe.
    while os.getppid() == parent and not select.select([0], [], [], 0.1)[0]:
        pass
    os._exit(0)


def open_streams(transport: Transport, path: str, fields: Fields) -> None:
    body = encode(fields)
    while True:
        reader = Thread(target=block, args=(read_stream(transport, path, body),), daemon=True)
        reader.start()
        reader.join(fields["forMs"] / 1000 * 2 / 3 - RETRY_S)  # The next stream overlaps this one.
        time.sleep(RETRY_S)


async def read_stream(transport: Transport, path: str, body: bytes) -> None:
    try:
        async for event, data in transport.events("POST", path, body):
            emit(event, data)
    except Error as error:
        if isinstance(error, Rejected) and not is_queue_missing(error):
            emit("rejected", {"message": str(error), "code": error.code})
        else:
            emit("broken", {"message": str(error)})


def emit(event: str, data: Fields) -> None:
    # The pipe of a blocked parent may be full. Each new stream repeats the events that still hold.
    with contextlib.suppress(OSError):
        os.write(1, encode([event, data]) + b"\n")
