"""Fan-out and join. The server keeps the join, sends the children and wakes their parent."""

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncIterator
from typing import Any, cast

from msgspec import Raw
from msgspec.json import encode

from . import _trace
from ._batching import BATCH_ENTRIES, batch_size
from ._call import Call
from ._delivery import Delivery
from ._errors import Rejected, is_queue_missing
from ._outcomes import Fail, Snooze, Stopped
from ._wire import Fields, StopReason, log

PREFIX_BYTES = 100
AWAITED_MAX = 256


class Waiting(Snooze):
    """The snooze of a parent."""

    def __init__(self, nack: Fields) -> None:
        super().__init__(0)
        self._nack = nack


class Join:
    def __init__(
        self, parent: Delivery, name: str, calls: list[Call[Any]], is_blocking: bool
    ) -> None:
        self._parent, self._name, self._calls = parent, name, calls
        self._is_blocking = is_blocking
        own = parent.channel.twin(is_blocking)
        self.channel = calls[0]._function._channel(is_blocking) if calls else own
        check_shape(parent, name, calls)

    async def run(self) -> list[Fields]:
        """Returns the end of every child, or raises `Waiting`, `Fail` or `Stopped`."""
        try:
            async with self._beside_others():
                answer = await self._advance()
        except Rejected as error:
            if error.code == "INVALID_RECEIPT_HANDLE":
                raise Stopped(cast(StopReason, error._reason or "lost")) from None
            if error.code == "JOIN_FAILED":
                raise Fail(str(error)) from None
            raise
        if answer["state"] == "ended":
            return list(answer["children"])
        if obstacle := answer.get("obstacle"):
            log.warning(
                "cannot join job %s: %s; retrying", self._parent.message.message_id, obstacle
            )
        awaited = self._parent.awaited
        if self._name not in awaited and len(awaited) < AWAITED_MAX:
            awaited.append(self._name)
        # This exception cancels the other tasks of a group, whose joins would then not begin.
        while not self._is_blocking and (others := self._parent.joins_in_flight):
            await asyncio.wait(others)
        raise Waiting({"until": {"children": awaited}})

    @contextlib.asynccontextmanager
    async def _beside_others(self) -> AsyncIterator[None]:
        if self._is_blocking:
            yield
            return
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._parent.joins_in_flight.add(done)
        try:
            yield
        finally:
            self._parent.joins_in_flight.discard(done)
            done.set_result(None)

    async def _advance(self) -> Fields:
        answer, first = await self._call({}), 0
        if answer["state"] == "new":
            await self._parent.commit(self._is_blocking)  # The children may read the parent's rows.
        while answer["state"] == "new":
            answer = await self._store(first)
            first = answer.get("stored", 0)
        while answer["state"] == "sending":
            answer = await self._call({})
        children = answer.get("children", [])
        while "next" in answer:
            answer = await self._call({"from": answer["next"]})
            children += answer.get("children", [])
        return answer | {"children": children}

    async def _store(self, first: int) -> Fields:
        """Gives the server one batch of calls. It sends none before it has all."""
        whole = {"queue": self.channel.queue.name, "count": len(self._calls)}
        trace = _trace.current()
        with contextlib.ExitStack() as stack:
            entries = []
            for call in self._calls[first : first + BATCH_ENTRIES]:
                child = call._message | {"properties": call._message.get("properties", {}) | trace}
                call._function._enter_hooks(stack, child)
                entries.append(encode(child))
            while True:
                size = batch_size(entries)
                children = [Raw(entry) for entry in entries[:size]]
                answer = await self._call(whole | {"first": first, "children": children})
                first += size
                del entries[:size]
                if not entries or answer.get("stored") != first:
                    return answer

    async def _call(self, fields: Fields) -> Fields:
        """Repeats a request through any outage, as for a checkpoint."""
        channel = self.channel
        path = f"leases/{self._parent.message.receipt_handle}/joins/{self._name}"

        async def call() -> Fields:
            if self._parent.is_over:
                raise Stopped("lost")
            if "children" in fields:
                await channel.declare()
            return await channel.transport.call("POST", path, encode(fields))

        try:
            return await channel.repeat(call)
        except Rejected as error:
            if not is_queue_missing(error):
                raise
        channel._settings = None
        await channel.repeat(channel.declare)
        return await channel.repeat(call)


def check(calls: list[Call[Any]]) -> None:
    if len({call._function._queue.name for call in calls}) > 1:
        raise Fail("the calls of one join must have one queue; use a join for each queue")
    if any("messageId" in call._message or "uniqueKey" in call._message for call in calls):
        raise Fail("a child is sent once under an id from its parent; leave out id and unique_key")


def check_shape(parent: Delivery, name: str, calls: list[Call[Any]]) -> None:
    shape = hash(tuple((call._message["tag"], call._message["body"]) for call in calls))
    if calls and parent.joins.setdefault(name, shape) != shape:
        raise Fail(f"two joins with different calls are named {name}; give each its own name")


def prefix_of(parent: str, name: str) -> str:
    prefix = f"{parent}/{name}"
    if len(prefix.encode()) > PREFIX_BYTES:
        return hashlib.sha256(prefix.encode()).hexdigest()[:32]
    return prefix


def child_id(parent: str, name: str, index: int) -> str:
    """Returns the id that a server would give."""
    return f"{prefix_of(parent, name)}/{index}"
