"""Lets the tasks of one event loop share requests."""

import asyncio
import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from ._errors import Error
from ._wire import Fields

BATCH_ENTRIES = 256
BATCH_BYTES = 2 << 20
OPEN_POLLS = 4
MERGE_AFTER_S = 0.02

Results = Sequence[Fields | Error]
# By id, with None for a job that does not exist. An id that is absent needs another question.
Statuses = dict[str, Fields | None]


def batch_size(entries: Sequence[bytes]) -> int:
    """Returns the number of entries at the front that fit into one request."""
    totals = itertools.accumulate(map(len, entries[:BATCH_ENTRIES]))
    return max(sum(total <= BATCH_BYTES for total in totals), 1)


class Batcher:
    """Has one request in flight. The entries that arrive meanwhile share the next.

    With `patience_s`, the next does not wait longer than that for a slow one, and not at all once
    it is full.
    """

    def __init__(
        self,
        call: Callable[[list[bytes]], Awaitable[Results]],
        patience_s: float | None = None,
        entries_max: int = BATCH_ENTRIES,
    ) -> None:
        self._call, self._patience_s = call, patience_s
        self._entries_max = min(entries_max, BATCH_ENTRIES)
        self._slow_tasks: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[tuple[bytes, asyncio.Future[Fields]]] = deque()
        self._task: asyncio.Task[None] | None = None
        # Runs while the next request waits for the one in flight.
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, entry: bytes) -> asyncio.Future[Fields]:
        future = self._loop.create_future()
        self._waiting.append((entry, future))
        if not self._task or self._task.done():
            self._task = self._loop.create_task(self._flush())
        elif self._timer and len(self._waiting) >= self._entries_max:
            self._leave_behind()
        return future

    async def _flush(self) -> None:
        own = self._task
        while self._waiting and self._task is own:
            if self._patience_s is None:
                await self._request()
                continue
            self._timer = self._loop.call_later(self._patience_s, self._leave_behind)
            try:
                await self._request()
            finally:
                if self._task is own:
                    self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None

    def _leave_behind(self) -> None:
        """Lets a request finish by itself, while another task takes the next entries."""
        self._cancel_timer()
        if slow := self._task:
            self._slow_tasks.add(slow)
            slow.add_done_callback(self._slow_tasks.discard)
        self._task = self._loop.create_task(self._flush())

    async def _request(self) -> None:
        entries, futures = self._take()
        try:
            results: Sequence[Fields | Exception] = await self._call(entries) if entries else ()
        except Exception as error:
            results = [error] * len(futures)
        for future, result in zip(futures, results, strict=True):
            if future.done():
                pass
            elif isinstance(result, Exception):
                future.set_exception(result)
            else:
                future.set_result(result)

    def _take(self) -> tuple[list[bytes], list[asyncio.Future[Fields]]]:
        entries: list[bytes] = []
        futures, size = [], 0
        while self._waiting and len(entries) < self._entries_max:
            size += len(self._waiting[0][0])
            if entries and size > BATCH_BYTES:
                break
            entry, future = self._waiting.popleft()
            if not future.cancelled():
                entries.append(entry)
                futures.append(future)
        return entries, futures


class Watcher:
    """Waits for the ends of many jobs with few long polls."""

    def __init__(self, poll: Callable[[list[str]], Awaitable[Statuses]]) -> None:
        self._poll = poll
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[str, list[asyncio.Future[Fields | None]]] = {}
        self._unasked: list[str] = []
        self._polls: dict[asyncio.Task[Statuses], list[str]] = {}
        self._merger: asyncio.TimerHandle | None = None

    async def wait(self, id: str) -> Fields | None:
        if id not in self._waiters:
            if not self._unasked:
                self._loop.call_soon(self._ask)
            self._unasked.append(id)
        future: asyncio.Future[Fields | None] = self._loop.create_future()
        waiters = self._waiters.setdefault(id, [])
        waiters.append(future)
        try:
            return await future
        finally:
            waiters.remove(future)
            if not waiters and self._waiters.get(id) is waiters:
                del self._waiters[id]
                if not self._waiters:
                    for poll in self._polls:
                        poll.cancel()

    def _ask(self) -> None:
        if self._merger:
            self._merger.cancel()
        self._unasked = [id for id in dict.fromkeys(self._unasked) if id in self._waiters]
        while self._unasked:
            if len(self._polls) >= OPEN_POLLS + len(self._waiters) // BATCH_ENTRIES:
                # Usually a poll returns sooner. Aborting one costs its connection.
                smallest = min(self._polls, key=lambda poll: len(self._polls[poll]))
                self._merger = self._loop.call_later(MERGE_AFTER_S, smallest.cancel)
                return
            ids, self._unasked = self._unasked[:BATCH_ENTRIES], self._unasked[BATCH_ENTRIES:]
            poll = asyncio.ensure_future(self._poll(ids))
            poll.add_done_callback(self._settle)
            self._polls[poll] = ids

    def _settle(self, poll: asyncio.Task[Statuses]) -> None:
        error = None if poll.cancelled() else poll.exception()
        ended = {} if error or poll.cancelled() else poll.result()
        for id in self._polls.pop(poll):
            if not error and id not in ended:
                self._unasked.append(id)
                continue
            for future in self._waiters.pop(id, ()):
                if future.done():
                    pass
                elif error:
                    future.set_exception(error)
                else:
                    future.set_result(ended[id])
        self._loop.call_soon(self._ask)
