"""The child process that holds a worker's sessions and sends its progress, beyond any job's reach.

It prints each event as a line of JSON, and ends with its parent.
"""

import asyncio
import contextlib
import math
import os
import select
import signal
import sys
import time
from collections.abc import Coroutine
from threading import Thread
from typing import Any

import msgspec

from . import _parent
from ._board import RUNNING, TOLD, Board, ProgressReport, key_of
from ._channel import AsyncChannel, Channel, QueueSpec
from ._culprits import find_culprits
from ._errors import Error, Rejected, is_queue_missing
from ._keeper_wire import Event, KeeperOrder, SessionOrder
from ._outcomes import STUCK
from ._sockets import SharedSockets
from ._transport import Transport
from ._wire import Fields

RETRY_S, READY_S = 0.5, 3
# While a worker has jobs, the server pings a stream that is 3 s old, and ends it 10 s later.
PING_OVERDUE_S = 5
LOOK_EVERY_S, PROGRESS_INTERVAL_S = 0.05, 0.25
# The time by which a worker may be late in calling a job stuck, after it has seen the job's stop.
TOLD_SLACK_S = 10


def main() -> None:
    if not (line := sys.stdin.buffer.readline()):
        return
    order = msgspec.json.decode(line, type=KeeperOrder)
    os.set_blocking(1, False)
    _parent.continue_at_its_death()
    sockets = SharedSockets(*order.socket_pair)
    Thread(target=watch_parent, args=(order.parent, sockets), daemon=True).start()
    asyncio.run(Keeping(order, sockets).run())


def watch_parent(parent: int, sockets: SharedSockets) -> None:
    # The input ends at an exec, which keeps the parent's id. It need not end at the parent's death,
    # because a process that a job forks inherits the pipe.
    while os.getppid() == parent and not select.select([0], [], [], 0.1)[0]:
        pass
    sockets.abandon()
    os._exit(0)


class Keeping:
    def __init__(self, order: KeeperOrder, sockets: SharedSockets) -> None:
        self._order = order
        self._sockets = sockets
        self._board = None if order.board is None else Board(order.board, order.board_size)
        self._channels: dict[str, Channel] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        # By cell: the newest report that is not sent yet, or None during the pause after one.
        self._progress: dict[int, ProgressReport | None] = {}
        # By the key of a stopped delivery: the time of its first stop, and that stop.
        self._stops: dict[int, tuple[float, Event]] = {}
        # By the key of a delivery: the time from which the worker is known to have seen its stop.
        self._told_at: dict[int, float] = {}
        self._had_jobs_at = -math.inf
        self._broken_sessions: set[str] = set()

    async def run(self) -> None:
        endpoints = {session.endpoint for session in self._order.sessions}
        transports = {endpoint: Transport(endpoint, is_blocking=False) for endpoint in endpoints}
        for session in self._order.sessions:
            transport = transports[session.endpoint]
            if session.is_proven:
                transport.note_success()
            # A report names no queue, so the channel of any will do.
            queue = QueueSpec(session.queues[0])
            self._channels[session.name] = AsyncChannel(queue, transport, alone)
            self._spawn(self._open_streams(session))
        while True:
            # A frozen worker makes no progress, and no job is to blame for its silence.
            await _parent.wait_while_stopped(self._order.parent)
            if self._board is None or self._board.has_jobs():
                self._had_jobs_at = time.monotonic()
            is_busy = self._board is not None and self._look(self._board)
            if self._board and self._stops and self._is_worker_blocked(self._board):
                await self._give_up(self._board)
            await asyncio.sleep(LOOK_EVERY_S if is_busy else PROGRESS_INTERVAL_S)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _open_streams(self, session: SessionOrder) -> None:
        # The next stream overlaps the last third of this one.
        hold_s = session.stream_ms / 1000 * 2 / 3 - RETRY_S
        ready_s = min(READY_S, hold_s)
        reading: asyncio.Task[None] | None = None
        while True:
            # Each new stream tells the server that the worker lives.
            await _parent.wait_while_stopped(self._order.parent)
            # A server that stops ends its streams without an error.
            if reading and reading.done():
                self._broken_sessions.add(session.name)
            opened_at = time.monotonic()
            ready = asyncio.Event()
            ping: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            reading = self._spawn(self._read_stream(session, ready, ping))
            ends = [reading, ping]
            # If a balancer has chosen a lost sidecar, another try must succeed within the overlap.
            await asyncio.wait(ends, timeout=ready_s, return_when=asyncio.FIRST_COMPLETED)
            if ready.is_set():
                await self._hold(session, ends, opened_at, hold_s)
            if not ping.done():
                await asyncio.sleep(RETRY_S)

    async def _hold(
        self,
        session: SessionOrder,
        ends: list[asyncio.Future[None]],
        opened_at: float,
        hold_s: float,
    ) -> None:
        """Waits until the next stream is due. A connection that a NAT has dropped loses pings."""
        while (rest_s := opened_at + hold_s - time.monotonic()) > 0:
            if any(end.done() for end in ends):
                return
            if session.ping_ms is not None and self._had_jobs_at >= opened_at:
                hold_s = min(hold_s, PING_OVERDUE_S)
            timeout = min(rest_s, RETRY_S)
            await asyncio.wait(ends, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)

    async def _read_stream(
        self, session: SessionOrder, ready: asyncio.Event, ping: asyncio.Future[None]
    ) -> None:
        name, queues = session.name, session.queues
        fields: Fields = {"session": name, "concurrency": session.concurrency, "handles": True}
        fields["forMs"] = session.stream_ms
        fields["pingMs"] = session.ping_ms
        fields["stuck"] = self._board.count_stuck(name) if self._board else 0
        if len(queues) == 1:
            path = f"groups/{queues[0]}/sessions"
        else:
            path, fields["queues"] = "sessions", queues
        events = self._channels[name].transport.session_events(path, fields, self._sockets)
        try:
            async for kind, data in events:
                if kind == "ready":
                    ready.set()
                    if name in self._broken_sessions:
                        self._broken_sessions.remove(name)
                        emit(Event(name, "reopened"))
                if kind == "ping" and not ping.done():
                    ping.set_result(None)
                if kind not in ("ready", "stop", "drain", "ending"):
                    continue
                event = msgspec.convert(data | {"session": name, "kind": kind}, Event)
                if kind == "stop":
                    self._note_stop(session, event)
                emit(event)
        except Error as error:
            self._broken_sessions.add(name)
            if isinstance(error, Rejected) and not is_queue_missing(error):
                emit(Event(name, "rejected", message=str(error), code=error.code))
            else:
                emit(Event(name, "broken", message=str(error)))

    def _note_stop(self, session: SessionOrder, stop: Event) -> None:
        if self._order.blocked_s is not None:
            self._stops.setdefault(key_of(session.name, stop.delivery), (time.monotonic(), stop))

    def _look(self, board: Board) -> bool:
        """Acts on the board. Returns whether a job has reported lately."""
        for index, report in board.take_news():
            if index not in self._progress:
                self._spawn(self._send_progress(index))
            self._progress[index] = report
        return bool(self._progress)

    async def _send_progress(self, index: int) -> None:
        try:
            while report := self._progress[index]:
                self._progress[index] = None
                channel, fields = self._channels[report.session], {"progress": report.progress}
                with contextlib.suppress(Error):
                    await channel.report("extend", report.handle, report.delivery, fields)
                await asyncio.sleep(PROGRESS_INTERVAL_S)
        finally:
            del self._progress[index]

    def _is_worker_blocked(self, board: Board) -> bool:
        """Returns whether the worker has missed a stop for long, and has no sound job left."""
        untold, told = board.graces(RUNNING), board.graces(TOLD)
        now = time.monotonic()
        self._stops = {
            key: stop for key, stop in self._stops.items() if key in untold or key in told
        }
        self._told_at = {key: self._told_at.get(key, now) for key in told}
        latest = now - (self._order.blocked_s or 0)
        if untold:
            is_overdue = all(
                key in self._stops and self._stops[key][0] + grace_s < latest
                for key, grace_s in untold.items()
            )
        else:
            # A running worker would have called these stuck, so one has blocked it after its stop.
            is_overdue = bool(told) and all(
                self._told_at[key] + grace_s + TOLD_SLACK_S < latest
                for key, grace_s in told.items()
            )
        return is_overdue and self._has_stayed(board)

    def _has_stayed(self, board: Board) -> bool:
        """After a pause of the whole machine, the worker has yet to read its events."""
        before = jobs_by_state(board)
        time.sleep(1)
        return before == jobs_by_state(board)

    async def _give_up(self, board: Board) -> None:
        """Reports the jobs that block the worker, and ends it. The others are not to blame."""
        before = jobs_by_state(board)
        culprits = await find_culprits(self._order.parent, board)
        if before != jobs_by_state(board) or _parent.is_stopped(self._order.parent):
            return  # The worker runs again, or is frozen from outside.
        for key in self._stops.keys() & culprits:
            _, stop = self._stops[key]
            channel = self._channels[stop.session]
            with contextlib.suppress(Error):
                await channel.report("nack", stop.receipt_handle, stop.delivery, STUCK)
        self._end_worker()

    def _end_worker(self) -> None:
        with contextlib.suppress(OSError):
            print(
                "a job that must stop blocks the worker's interpreter or event loop, so the worker "
                "exits; with processes=, only that job would end",
                file=sys.stderr,
                flush=True,
            )
        # The first signal prints the stacks, and also ends a container's first process.
        for number in (signal.SIGXCPU, signal.SIGKILL):
            if os.getppid() == self._order.parent:
                os.kill(self._order.parent, number)
                time.sleep(1)


def jobs_by_state(board: Board) -> list[dict[int, float]]:
    return [board.graces(RUNNING), board.graces(TOLD)]


def alone(queue: QueueSpec, _is_blocking: bool) -> Channel:
    raise LookupError(f"the keeper has no other channel of queue {queue.name}")


def emit(event: Event) -> None:
    # The pipe of a blocked parent may be full. Each new stream repeats the events that still hold.
    with contextlib.suppress(OSError):
        os.write(1, msgspec.json.encode(event) + b"\n")
