"""A worker's sessions: while one is open, the server renews the worker's leases in its queues."""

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
from ._errors import Error, Rejected
from ._keeper_wire import Event, KeeperOrder, SessionOrder
from ._message import Message, read_messages
from ._sockets import socket_pair
from ._wire import Fields, log, millis

CLOSE_TIMEOUT_S = 5
# As long as the overlap of two streams, so pings make no shorter pause fatal.
PING_MS = 10_000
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


def new_attempt_id() -> str:
    """With the same id, a repeated receive gets the jobs of a response that was lost."""
    return os.urandom(16).hex()


class Session:
    """One stream and one receive for a worker's queues at one server."""

    def __init__(self, channels: list[Channel], name: str, concurrency: int) -> None:
        self.name, self.transport = name, channels[0].transport
        self.ready = asyncio.Event()
        self._channels, self._concurrency = channels, concurrency
        self._queues = [channel.queue.name for channel in channels]
        self._stream_ms = stream_ms()

    def order(self) -> SessionOrder:
        return SessionOrder(
            name=self.name,
            queues=self._queues,
            endpoint=self.transport.endpoint,
            concurrency=self._concurrency,
            stream_ms=self._stream_ms,
            ping_ms=None if os.environ.get("WAYBILL_HEARTBEAT_TIMEOUT_MS") else PING_MS,
            is_proven=self.transport.is_proven,
        )

    async def receive(self, count: int, wait_s: float, only: str = "") -> list[Message]:
        """`only` chooses one of the queues."""
        id = new_attempt_id()
        return await self._channels[0].repeat(lambda: self.try_receive(count, wait_s, id, only))

    async def try_receive(
        self, count: int, wait_s: float, attempt_id: str, only: str = ""
    ) -> list[Message]:
        fields: Fields = {"max": count, "attemptId": attempt_id, "waitMs": millis(wait_s)}
        if len(self._channels) == 1:
            path, fields["session"] = f"{self._channels[0].path}/receive", self.name
        else:
            path = f"sessions/{self.name}/receive"
            fields["queues"] = [only] if only else self._queues
        for channel in self._channels:
            await channel.declare()
        body, timeout = msgspec.json.encode(fields), wait_s + self.transport.endpoint.timeout
        try:
            return read_messages(await self.transport.call("POST", path, body, timeout))
        except Rejected as error:
            errors = [channel._note_missing(error) for channel in self._channels]
            raise errors[0] from None

    def next_jobs(self, count: int, attempt_id: str) -> Fields:
        """Returns the same receive as a part of an ack."""
        fields: Fields = {"session": self.name, "max": count, "attemptId": attempt_id}
        if len(self._queues) == 1:
            return fields | {"queue": self._queues[0]}
        return fields | {"queues": self._queues}

    async def close(self) -> None:
        """Releases the unfinished jobs without using their attempts."""
        if len(self._channels) == 1:
            call = "DELETE", f"groups/{self._queues[0]}/sessions/{self.name}", b""
        else:
            body = msgspec.json.encode({"queues": self._queues})
            call = "POST", f"sessions/{self.name}/close", body
        try:
            if self.ready.is_set():
                await self.transport.call(*call, timeout=CLOSE_TIMEOUT_S)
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
        while True:
            with socket_pair() as pair:
                code = await self._run_process(on_event, pair)
            if code >= 0:
                break
            log.warning("signal %d has ended the session's process, restarting it", -code)
            await asyncio.sleep(0.1)
        raise Error(f"the session's process, {sys.executable}, has exited with {code}; see stderr")

    async def _run_process(self, on_event: Callable[[Event], None], pair: tuple[int, int]) -> int:
        home = os.path.dirname(os.path.dirname(__file__))
        command = [sys.executable, "-S", "-c", KEEPER, *map(str, sys.path), home]
        # Unlike its arguments, a process's input hides the secret key from other users.
        order = KeeperOrder(
            parent=os.getpid(),
            sessions=[session.order() for session in self._sessions.values()],
            board=self._board.descriptor if self._board else None,
            board_size=self._board.size if self._board else 0,
            socket_pair=pair,
            blocked_s=self._blocked_s,
        )
        shared = [*pair] if order.board is None else [*pair, order.board]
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
