"""A worker's sessions: while one is open, the server renews the worker's leases in its queue."""

import asyncio
import contextlib
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable

import msgspec

from ._board import Board
from ._channel import Channel
from ._errors import Error
from ._keeper_wire import Event, KeeperOrder, SessionOrder
from ._wire import log

CLOSE_TIMEOUT_S = 5
# The server's, for a queue that has none.
JOB_TIMEOUT_MS = 3 * 3_600_000
# The child ignores the signals of its process group, since its parent still has jobs to finish.
KEEPER = """
import signal, sys
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
sys.path[:] = sys.argv[1:]
from waybill._keeper import main
main()
"""


def new_name() -> str:
    host = re.sub(r"[^\w.:-]", "-", socket.gethostname(), flags=re.ASCII)[:76] or "worker"
    return f"{host}@{os.urandom(8).hex()}"


class Session:
    def __init__(self, channel: Channel, name: str, concurrency: int) -> None:
        self.name = name
        self.ready = asyncio.Event()
        self._channel, self._concurrency = channel, concurrency
        self._stream_ms = stream_ms()

    def job_timeout_s(self) -> float:
        settings = self._channel._settings or {}
        return float(settings.get("jobTimeoutMs") or JOB_TIMEOUT_MS) / 1000

    def order(self) -> SessionOrder:
        return SessionOrder(
            name=self.name,
            queue=self._channel.queue.name,
            endpoint=self._channel.transport.endpoint,
            concurrency=self._concurrency,
            stream_ms=self._stream_ms,
            job_timeout_s=self.job_timeout_s(),
        )

    async def close(self) -> None:
        """Releases the unfinished jobs without using their attempts."""
        try:
            if self.ready.is_set():
                path = f"groups/{self._channel.queue.name}/sessions/{self.name}"
                await self._channel.transport.call("DELETE", path, timeout=CLOSE_TIMEOUT_S)
        except Error as error:
            log.warning("cannot close the session, so its jobs will move later: %s", error)


class Keeper:
    """The worker's side of the one process that holds all its sessions."""

    def __init__(
        self, sessions: list[Session], board: Board | None, blocked_s: float | None
    ) -> None:
        self._sessions = {session.name: session for session in sessions}
        self._board, self._blocked_s = board, blocked_s

    async def hold(self, on_event: Callable[[Event], None]) -> None:
        """Keeps the sessions open until it is cancelled."""
        while (code := await self._run_process(on_event)) < 0:
            log.warning("signal %d has ended the session's process, restarting it", -code)
            await asyncio.sleep(0.1)
        raise Error(f"the session's process, {sys.executable}, has exited with {code}; see stderr")

    async def _run_process(self, on_event: Callable[[Event], None]) -> int:
        home = os.path.dirname(os.path.dirname(__file__))
        command = [sys.executable, "-S", "-c", KEEPER, *map(str, sys.path), home]
        # Unlike its arguments, a process's input hides the secret key from other users.
        order = KeeperOrder(
            parent=os.getpid(),
            sessions=[session.order() for session in self._sessions.values()],
            board=self._board.descriptor if self._board else None,
            board_size=self._board.size if self._board else 0,
            blocked_s=self._blocked_s,
        )
        shared = [] if order.board is None else [order.board]
        with contextlib.ExitStack() as stack:
            child = subprocess.Popen(
                command, 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=shared
            )
            stack.enter_context(child)
            stack.callback(child.kill)
            assert child.stdin and child.stdout
            with contextlib.suppress(BrokenPipeError):
                child.stdin.write(msgspec.json.encode(order) + b"\n")
            lines = asyncio.StreamReader()
            pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
                lambda: asyncio.StreamReaderProtocol(lines), child.stdout
            )
            stack.callback(pipe.close)
            await self._pass_events(lines, on_event)
            return child.wait()

    async def _pass_events(
        self, lines: asyncio.StreamReader, on_event: Callable[[Event], None]
    ) -> None:
        broken: set[str] = set()
        async for line in lines:
            try:
                event = msgspec.json.decode(line, type=Event)
            except msgspec.DecodeError:
                continue  # A full pipe has cut the line.
            if event.kind == "broken":
                if not broken:
                    log.warning("the worker's session is interrupted: %s; retrying", event.message)
                broken.add(event.session)
            elif event.kind == "ready":
                broken.discard(event.session)
                self._sessions[event.session].ready.set()
            else:
                on_event(event)


def stream_ms() -> int:
    text = os.environ.get("WAYBILL_HEARTBEAT_TIMEOUT_MS") or "30000"
    if not (text.isdecimal() and 1000 <= int(text) <= 3_600_000):
        raise ValueError(f"WAYBILL_HEARTBEAT_TIMEOUT_MS must be from 1000 to 3600000, not {text!r}")
    return int(text)
