"""The calls on one job queue, with their retries. It knows messages, and no functions."""

import asyncio
import contextlib
import functools
import math
import os
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Literal, NamedTuple, cast
from urllib.parse import quote
from weakref import WeakValueDictionary

from msgspec.json import decode, encode

from ._batching import BATCH_ENTRIES, Batcher, Results, Statuses, Watcher, batch_size
from ._errors import Error, Rejected, Unavailable, is_queue_missing, read_error, server_too_old
from ._message import Message
from ._threads import has_green_threads, on_shared_loop
from ._transport import Transport
from ._wire import (
    Fields,
    StopReason,
    check_queue_name,
    has_ended,
    log,
    obstacle,
    read_status,
)

Report = Literal["ack", "nack", "extend"]
Operation = Literal["send", "status", "output"] | Report

# The least `apiLevel` of a server that has all the calls and fields in this library.
API_LEVEL = 2
POLL_S = 20
# The server's, for a queue that has none.
JOB_TIMEOUT_MS = 3 * 3_600_000
# The time for a response after the caller's own timeout, so that 0 still finds an ended job.
LAST_LOOK_S = 5
EXPLAIN_EVERY_S = 300
# The longest wait of an outcome for an earlier request. Its job's timeout runs meanwhile.
OUTCOME_PATIENCE_S = 0.5
SINGLE_CALLS_AT_ONCE = 16


class QueueSpec(NamedTuple):
    name: str
    settings: bytes = b"{}"


class Channel(ABC):
    """One queue on one transport. The subclasses decide how concurrent calls share requests."""

    _single_calls: contextlib.AbstractAsyncContextManager[None] = contextlib.nullcontext()
    _doubt = "the job may have been stored, so to repeat the send safely, use id={id!r}"

    def __init__(
        self, queue: QueueSpec, transport: Transport, find: Callable[[QueueSpec, bool], Channel]
    ) -> None:
        self.queue, self.transport, self._find = queue, transport, find
        self.path = f"topics/{queue.name}/groups/{queue.name}"
        self._settings: Fields | None = None
        self._warnings: list[str] = []
        self._explained_at = -math.inf

    @functools.cached_property
    def timeout(self) -> float:
        """How long a call is repeated in an outage."""
        return self.transport.endpoint.timeout

    @abstractmethod
    def _submit(self, operation: Operation, entry: bytes, lane: str = "") -> Awaitable[Fields]:
        """Makes one try of one entry. It waits for no entry of another lane."""

    @abstractmethod
    async def wait(self, id: str, timeout: float) -> Fields | None:
        """Returns a job once it has ended, or None if there is none. Raises `TimeoutError`."""

    def sibling(self, name: str) -> Channel:
        """Returns the channel of another queue on the same transport."""
        return self._find(QueueSpec(check_queue_name(name)), self.transport.is_blocking)

    def twin(self, is_blocking: bool) -> Channel:
        """Returns this queue's channel for the calling thread or task."""
        return self._find(self.queue, is_blocking)

    async def repeat[T](self, call: Callable[[], Awaitable[T]], patience: float = math.inf) -> T:
        since = time.monotonic()
        while True:
            try:
                return await call()
            except Unavailable as error:
                await self.transport.pause(error, since, patience)

    async def declare(self) -> Fields:
        """Creates the queue unless it is known to exist, and returns its effective settings."""
        if (settings := self._settings) is None:
            settings = await self._put()
        return settings

    async def restate(self) -> bool:
        """Makes one try to state the settings again. Returns False in an outage."""
        try:
            await self._put()
        except Unavailable:
            return False
        except Error as error:
            log.warning("cannot state the settings of %s again: %s", self.queue.name, error)
        return True

    async def _put(self) -> Fields:
        path = f"queues/{self.queue.name}"
        response = await self.transport.call("PUT", path, self.queue.settings)
        if response.get("apiLevel", 0) < API_LEVEL:
            raise server_too_old()
        warnings = response.get("warnings", [])
        for warning in warnings:
            if warning not in self._warnings:
                log.warning("%s", warning)
        self._warnings = warnings
        settings = self._settings = dict(response["settings"])
        return settings

    async def update(self, changes: Fields) -> None:
        """Changes settings, by default to the stated ones. It creates a queue that is missing."""
        path, stated = f"queues/{self.queue.name}", self.queue.settings

        async def call() -> Fields:
            response = await self.transport.call("PUT", path, stated)
            if response.get("apiLevel", 0) < API_LEVEL:
                raise server_too_old()
            return await self.transport.call("PATCH", path, encode(changes) if changes else stated)

        self._settings = dict((await self.repeat(call, self.timeout))["settings"])

    async def manage(self, verb: str, body: bytes) -> None:
        """Pauses or resumes the queue, or the tenant that the body names."""
        path = f"queues/{self.queue.name}/{verb}"
        await self.repeat(lambda: self.transport.call("POST", path, body), self.timeout)

    async def delete(self) -> None:
        """Deletes the queue. One that is missing counts as deleted, so a retry is safe."""
        path = f"queues/{self.queue.name}"
        try:
            await self.repeat(lambda: self.transport.call("DELETE", path, b"{}"), self.timeout)
        except Rejected as error:
            if error.code != "QUEUE_NOT_FOUND":
                raise
        self._settings = None

    async def send(self, message: Fields, waits_for_room: bool = True) -> str:
        """Stores a job once, and returns its id. It adds to the message."""
        has_key = "messageId" in message or "uniqueKey" in message
        if "messageId" not in message:
            message["messageId"] = os.urandom(16).hex()
        since, doubt = time.monotonic(), None
        while True:
            try:
                sent = await self._submit("send", encode(message))
                if has_key and sent.get("repeat"):
                    check_repeat(sent, message["tag"])
                return str(sent["messageId"])
            except Unavailable as error:
                if error._is_full and not waits_for_room:
                    raise
                if not error._had_no_effect:
                    message["once"] = True
                if not (doubt or error._had_no_effect):
                    # The error of a later try would speak only for that try.
                    doubt = Unavailable(f"{error}; {self._doubt.format(id=message['messageId'])}")
                await self.transport.pause(error, since, self.timeout, doubt)

    async def send_once(self, messages: list[Fields]) -> None:
        """Makes one try to store jobs whose ids are derived."""
        entries = [encode({"once": True} | message) for message in messages]
        while entries:
            size = batch_size(entries)
            for result in await self._batch("send", entries[:size]):
                unwrap(result)
            del entries[:size]

    def job_timeout_s(self) -> float:
        return float((self._settings or {}).get("jobTimeoutMs") or JOB_TIMEOUT_MS) / 1000

    async def report(
        self, kind: Report, handle: str, delivery: str, fields: Fields
    ) -> StopReason | None:
        """Makes one try of a report about a delivery. Returns the reason if its lease has ended."""
        # A slow broker must not hold up the reports to others, or their jobs would stall.
        broker = delivery.rsplit(":", 3)[0]
        try:
            await self._submit(kind, encode({"receiptHandle": handle, **fields}), broker)
        except Rejected as error:
            if error._http_status == 409 or is_queue_missing(error):
                return cast(StopReason, error._reason or "lost")
            raise
        return None

    async def write_output(self, message: Message, fields: Fields) -> None:
        """Appends to the output of a delivery, through any outage."""
        entry = encode({"receiptHandle": message.receipt_handle} | fields)
        broker = message.delivery.rsplit(":", 3)[0]
        await self.repeat(lambda: self._submit("output", entry, broker))

    async def status(self, id: str) -> Fields | None:
        """Makes one try to read a job without its result. Returns None if there is none."""
        return await self._submit("status", encode(id)) or None

    async def statuses(self, ids: list[str], results: bool, wait_s: float = 0) -> Statuses:
        """Makes one try to read jobs. A wait returns only those that have ended."""
        body = encode({"ids": ids, "results": results, "waitMs": math.ceil(wait_s * 1000)})
        timeout = wait_s + LAST_LOOK_S if wait_s else self.timeout
        try:
            response = await self.transport.call("POST", f"{self.path}/status", body, timeout)
        except Rejected as error:
            if is_queue_missing(error):
                return dict.fromkeys(ids)
            raise
        found: Statuses = {job["messageId"]: job for job in response["jobs"]}
        return found | dict.fromkeys(response["notFound"])

    async def record(self, id: str, with_message: bool, timeout: float = 0) -> Fields | None:
        """Makes one try to read all that is known of a job. Returns None if there is none."""
        query = "?include=message" if with_message else ""
        try:
            async with self._single_calls:
                path = f"{self.path}/jobs/{quote(id, safe='')}{query}"
                return await self.transport.call("GET", path, timeout=timeout)
        except Rejected as error:
            if error._http_status == 404:
                return None
            raise

    async def cancel(self, id: str) -> Fields | None:
        """Returns the job as it was before, or None if it has ended otherwise or does not exist."""
        return await self.repeat(lambda: self._try_cancel(id), self.timeout)

    async def cancel_unfinished(self, id: str) -> bool:
        """Like `cancel`, but returns False also for a job that was cancelled before this call."""
        may_have_cancelled = False

        async def call() -> Fields | None:
            nonlocal may_have_cancelled
            try:
                return await self._try_cancel(id)
            except Unavailable as error:
                may_have_cancelled = may_have_cancelled or not error._had_no_effect
                raise

        before = await self.repeat(call, self.timeout)
        return before is not None and (may_have_cancelled or not has_ended(before))

    async def _try_cancel(self, id: str) -> Fields | None:
        path = f"{self.path}/jobs/{quote(id, safe='')}/cancel"
        try:
            async with self._single_calls:
                return await self.transport.call("POST", path)
        except Rejected as error:
            if error._http_status in (404, 409):
                return None
            raise

    async def follow(self, id: str) -> AsyncGenerator[Fields]:
        """Yields a job at each change, up to its end."""
        path, since = f"{self.path}/jobs/{quote(id, safe='')}/events", time.monotonic()
        while True:
            try:
                async with contextlib.aclosing(self.transport.events("GET", path)) as events:
                    async for event, data in events:
                        if event == "failure":
                            raise read_error(data["error"])
                        if event in ("status", "end"):
                            yield data
                        if event == "end":
                            return
                raise Unavailable(f"the events of job {id} were cut off")
            except Unavailable as error:
                await self.transport.pause(error, since)

    async def details(self, id: str, timeout: float) -> Fields:
        """Makes one try to read a job with its tag and reason. Returns nothing after a failure."""
        with contextlib.suppress(Error):
            async with self._single_calls:
                path = f"{self.path}/jobs/{quote(id, safe='')}"
                return await self.transport.call("GET", path, timeout=timeout)
        return {}

    async def _poll(self, ids: list[str], wait_s: float) -> Statuses:
        """Makes one try to wait for ends. After a whole poll without one, it looks for a cause."""
        ended = await self.statuses(ids, True, min(max(wait_s, 0.001), POLL_S))
        now = time.monotonic()
        if not ended and wait_s > POLL_S and now - self._explained_at > EXPLAIN_EVERY_S:
            self._explained_at = now
            if (job := await self.details(ids[0], LAST_LOOK_S)) and (cause := obstacle(job)):
                log.warning("still waiting for job %s: %s", ids[0], cause)
        return ended

    async def _batch(self, operation: Operation, entries: list[bytes]) -> Results:
        """Makes one try, and returns a result for each entry."""
        if operation == "send" and self._settings is None:
            try:
                await self.declare()
            except Unavailable as error:
                error._had_no_effect = True
                raise
        try:
            results = await self._post(operation, b",".join(entries))
        except Rejected as error:
            # A proxy may allow smaller requests than the server does.
            if len(entries) > 1 and error._http_status == 413:
                return await self._singly(operation, entries)
            results = [error] * len(entries)
        if operation == "send":
            return [self._note_missing(it) if isinstance(it, Error) else it for it in results]
        return results

    async def _singly(self, operation: Operation, entries: list[bytes]) -> Results:
        """Keeps the size of a batch from failing the entries that would fit."""
        try:
            return [(await self._batch(operation, [entry]))[0] for entry in entries]
        except Unavailable as error:
            error._had_no_effect = False  # The entries before it were stored.
            raise

    async def _post(self, operation: Operation, entries: bytes) -> Results:
        if operation == "status":
            ids = decode(b"[%b]" % entries)
            jobs = await self.statuses(ids, results=False)
            silent = Unavailable("a broker that may have the job does not respond")
            return [jobs.get(id, silent) or {} for id in ids]
        if operation == "send":
            path, name = f"topics/{self.queue.name}/messages/batch", b"messages"
        else:
            path, name = f"leases/{operation}", b"entries"
        # With `partial`, one caller's malformed entry does not fail those of the others.
        body = b'{"%b":[%b],"partial":true}' % (name, entries)
        results = (await self.transport.call("POST", path, body))["results"]
        return [read_error(it["error"]) if "error" in it else it for it in results]

    def _note_missing(self, error: Error) -> Error:
        """Lets the next try create a queue that was deleted."""
        if not is_queue_missing(error):
            return error
        self._settings = None
        return Unavailable(str(error))


class Line(asyncio.Lock):
    """The sends of one order key. They take turns, or a repeated one could be overtaken."""

    moved_at = -math.inf


class AsyncChannel(Channel):
    def __init__(
        self, queue: QueueSpec, transport: Transport, find: Callable[[QueueSpec, bool], Channel]
    ) -> None:
        super().__init__(queue, transport, find)
        self._batchers: dict[tuple[Operation, str], Batcher] = {}
        self._entries_max = BATCH_ENTRIES
        self._watcher = Watcher(lambda ids: self.repeat(lambda: self._poll(ids, math.inf)))
        self._single_calls = asyncio.Semaphore(SINGLE_CALLS_AT_ONCE)
        self._lines: WeakValueDictionary[str, Line] = WeakValueDictionary()

    async def send(self, message: Fields, waits_for_room: bool = True) -> str:
        if not (key := message.get("messageGroup")):
            return await super().send(message, waits_for_room)
        line, since = self._lines.setdefault(key, Line()), time.monotonic()
        async with line:
            if time.monotonic() - max(since, line.moved_at) >= self.timeout:
                raise Unavailable(f"an earlier send of order key {key} has failed; send both again")
            id = await super().send(message, waits_for_room)
            line.moved_at = time.monotonic()
            return id

    def _submit(self, operation: Operation, entry: bytes, lane: str = "") -> Awaitable[Fields]:
        if (operation, lane) not in self._batchers:
            call = functools.partial(self._batch, operation)
            patience_s = OUTCOME_PATIENCE_S if operation in ("ack", "nack") else None
            self._batchers[operation, lane] = Batcher(call, patience_s, self._entries_max)
        return self._batchers[operation, lane].submit(entry)

    async def wait(self, id: str, timeout: float) -> Fields | None:
        if timeout == math.inf:
            return await self._watcher.wait(id)
        with contextlib.suppress(TimeoutError):
            return await asyncio.wait_for(self._watcher.wait(id), timeout)
        job = None
        with contextlib.suppress(TimeoutError, Unavailable):
            if has_ended(job := await asyncio.wait_for(self.status(id), LAST_LOOK_S)):
                return await asyncio.wait_for(self._watcher.wait(id), LAST_LOOK_S)
            job = await asyncio.wait_for(self.details(id, LAST_LOOK_S), LAST_LOOK_S) or job
        raise timed_out(id, timeout, job)


class BlockingChannel(Channel):
    """A lone call runs on its own thread. Those beside it are batched on the shared loop."""

    def __init__(
        self, queue: QueueSpec, transport: Transport, find: Callable[[QueueSpec, bool], Channel]
    ) -> None:
        super().__init__(queue, transport, find)
        self._in_flight: dict[str, threading.Lock] = defaultdict(threading.Lock)

    async def _submit(self, operation: Operation, entry: bytes, lane: str = "") -> Fields:
        if not (lock := self._begin(operation)):
            return self._share(lambda twin: twin._submit(operation, entry, lane))
        try:
            return unwrap((await self._batch(operation, [entry]))[0])
        finally:
            lock.release()

    async def wait(self, id: str, timeout: float) -> Fields | None:
        if not (lock := self._begin("wait")):
            return self._share(lambda twin: twin.wait(id, timeout))
        deadline = time.monotonic() + timeout

        def poll() -> Awaitable[Statuses]:
            return self._poll([id], deadline - time.monotonic())

        try:
            while id not in (ended := await self.repeat(poll, deadline - time.monotonic())):
                if time.monotonic() >= deadline:
                    raise timed_out(id, timeout, await self.details(id, LAST_LOOK_S))
            return ended[id]
        except Unavailable as error:
            raise timed_out(id, timeout) from error
        finally:
            lock.release()

    def _begin(self, operation: str) -> threading.Lock | None:
        """Returns a lock to release afterwards, if this call is to make its own request."""
        lock = threading.Lock() if has_green_threads() else self._in_flight[operation]
        return lock if lock.acquire(blocking=False) else None

    def _share[T](self, call: Callable[[Channel], Awaitable[T]]) -> T:
        async def on_twin() -> T:
            return await call(self.twin(is_blocking=False))

        return on_shared_loop(on_twin())


def check_repeat(sent: Fields, tag: str) -> None:
    if (other := sent.get("tag", tag)) != tag:
        raise Rejected(
            f"job {sent['messageId']} of function {other} has this id or unique key, and a "
            f"queue's functions share them; begin yours with a prefix such as '{tag}:'",
            "KEY_CONFLICT",
        )


def unwrap(result: Fields | Error) -> Fields:
    if isinstance(result, Error):
        raise result
    return result


def timed_out(id: str, timeout: float, job: Fields | None = None) -> TimeoutError:
    if not job or has_ended(job):
        return TimeoutError(
            f"job {id} has not ended within {timeout:g} s; wait again, or cancel it"
        )
    cause = obstacle(job) or job.get("reason", {}).get("sentence") or "wait again, or cancel it"
    return TimeoutError(f"job {id} is still {read_status(job).state} after {timeout:g} s: {cause}")
