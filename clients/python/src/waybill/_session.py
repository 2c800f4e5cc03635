"""A worker's session: while it is open, the server renews the worker's leases."""

import asyncio
import contextlib
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable

import msgspec

from ._channel import Channel
from ._errors import Error
from ._wire import Fields, log

CLOSE_TIMEOUT_S = 5
# The child ignores the signals of its process group, since its parent still has jobs to finish.
KEEPER = """
import signal, sys
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
sys.path[:] = sys.argv[1:]
from waybill._keeper import main
main()
"""


class Session:
    def __init__(self, channel: Channel, concurrency: int) -> None:
        host = re.sub(r"[^\w.:-]", "-", socket.gethostname(), flags=re.ASCII)[:80] or "worker"
        self.name = f"{host}@{os.urandom(8).hex()}"
        self.ready = asyncio.Event()
        self._transport = channel.transport
        self._fields = {"session": self.name, "concurrency": concurrency, "forMs": stream_ms()}
        self._path = f"groups/{channel.queue.name}/sessions"

    async def hold(self, on_event: Callable[[str, Fields], None]) -> None:
        """Keeps the session open until it is cancelled. Adds the event `rejected`."""
        while (code := await self._run_keeper(on_event)) < 0:
            log.warning("signal %d has ended the session's process, restarting it", -code)
            await asyncio.sleep(0.1)
        raise Error(f"the session's process, {sys.executable}, has exited with {code}; see stderr")

    async def close(self) -> None:
        """Releases the unfinished jobs without using their attempts."""
        try:
            if self.ready.is_set():
                path = f"{self._path}/{self.name}"
                await self._transport.call("DELETE", path, timeout=CLOSE_TIMEOUT_S)
        except Error as error:
            log.warning("cannot close the session, so its jobs will move later: %s", error)

    async def _run_keeper(self, on_event: Callable[[str, Fields], None]) -> int:
        home = os.path.dirname(os.path.dirname(__file__))
        command = [sys.executable, "-S", "-c", KEEPER, *map(str, sys.path), home]
        # Unlike its arguments, a process's input hides the secret key from other users.
        order = msgspec.json.encode(
            [os.getpid(), self._transport.endpoint, self._path, self._fields]
        )
        with contextlib.ExitStack() as stack:
            child = subprocess.Popen(command, 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            stack.enter_context(child)
            stack.callback(child.kill)
            assert child.stdin and child.stdout
            with contextlib.suppress(BrokenPipeError):
                child.stdin.write(order + b"\n")
            lines = asyncio.StreamReader()
            pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
                lambda: asyncio.StreamReaderProtocol(lines), child.stdout
            )
            stack.callback(pipe.close)
            await self._pass_events(lines, on_event)
            return child.wait()

    async def _pass_events(
        self, lines: asyncio.StreamReader, on_event: Callable[[str, Fields], None]
    ) -> None:
        previous = ""
        async for line in lines:
            try:
                event, data = msgspec.json.decode(line)
            except msgspec.DecodeError:
                continue  # A full pipe has cut the line.
            if event == "ready":
                self.ready.set()
            elif event != "broken":
                on_event(event, data)
            elif previous != event:
                log.warning("the worker's session is interrupted: %s; retrying", data["message"])
            previous = event


def stream_ms() -> int:
    text = os.environ.get("WAYBILL_HEARTBEAT_TIMEOUT_MS") or "30000"
    if not (text.isdecimal() and 1000 <= int(text) <= 3_600_000):
        raise ValueError(f"WAYBILL_HEARTBEAT_TIMEOUT_MS must be from 1000 to 3600000, not {text!r}")
    return int(text)
