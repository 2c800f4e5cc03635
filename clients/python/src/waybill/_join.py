"""Fan-out and join. The server keeps the join, matches its calls and wakes their parent."""

import contextlib
import hashlib
import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, cast

from msgspec import Raw
from msgspec.json import encode

from . import _trace
from ._batching import BATCH_ENTRIES, batch_size
from ._call import Call, check_call
from ._delivery import Delivery
from ._errors import Rejected, is_queue_missing
from ._outcomes import Fail, Stopped
from ._wire import Fields, StopReason, log

PREFIX_BYTES = 100

type MakeCalls[R] = Callable[[], Iterable[Call[R]] | Awaitable[Iterable[Call[R]]]]


class Join:
    def __init__(
        self,
        parent: Delivery,
        name: str,
        calls: list[Call[Any]] | MakeCalls[Any],
        is_blocking: bool,
    ) -> None:
        self._parent, self._name, self._is_blocking = parent, name, is_blocking
        self._waits = parent.waits
        self.channel = parent.channel.twin(is_blocking)
        self._calls: list[Call[Any]] = []
        self._make: MakeCalls[Any] | None = None
        if isinstance(calls, list):
            self._take(calls)
        else:
            self._make = calls
        self._check_name()

    async def run(self) -> list[Fields]:
        """Returns the end of every child, or raises `Waiting`, `Fail` or `Stopped`."""
        # A join inside a function that makes calls would wait for the join around it.
        is_patient = not self._waits.makers
        in_flight = self._waits.in_blocking_flight if self._is_blocking else self._waits.in_flight
        with in_flight(self._make is None):
            answer = await self._advance()
            if answer["state"] == "ended":
                return await self._children(answer)
        if obstacle := answer.get("obstacle"):
            log.warning(
                "cannot join job %s: %s; retrying", self._parent.message.message_id, obstacle
            )
        self._waits.add_unfinished(self._name)
        # The wait cancels the other tasks of a group, and lets no further join begin or commit.
        if self._is_blocking:
            self._waits.block_until_lull()
        else:
            await self._waits.lull(is_patient)
        raise self._waits.meet()

    def _take(self, calls: list[Call[Any]]) -> None:
        """Notes the calls, and the channel of their queue."""
        self._calls, own = calls, self.channel.transport.endpoint
        for function in {call._function for call in calls}:
            self.channel = function._channel(self._is_blocking)
            # These are host, port, namespace and credentials.
            if self.channel.transport.endpoint[:4] != own[:4]:
                raise Fail(
                    f"the children of join {self._name} have another endpoint, namespace or user "
                    "than their parent; give their queue the parent's client, or send them with "
                    "ids of your own and raise Snooze until they have ended"
                )

    def _check_name(self) -> None:
        """Calls that a function makes cannot be compared, so each function counts as others."""
        texts = tuple((call._message["tag"], call._message["body"]) for call in self._calls)
        shape = object() if self._make else hash(texts)
        if (texts or self._make) and self._waits.shapes.setdefault(self._name, shape) != shape:
            name = self._name
            raise Fail(f"two joins with different calls are named {name}; give each its own name")

    async def _advance(self) -> Fields:
        answer, first = await self._ask(0), 0
        if answer["state"] == "new" and self._make:
            with self._waits.making():
                self._take(await make_calls(self._make, self._is_blocking))
            self._waits.raise_if_met()
        if answer["state"] == "new" and self._parent.commits:
            # A wait can still overtake this join, as that of a thread does one under asyncio.
            self._waits.raise_if_met()
            await self._parent.commit(self._is_blocking)  # The children may read the parent's rows.
        while answer["state"] == "new":
            answer = await self._give("children", first)
            first = answer.get("stored", 0)
        while answer["state"] in ("sending", "matching"):
            answer = await self._ask(answer.get("stored", 0))
        return answer

    async def _children(self, answer: Fields) -> list[Fields]:
        order, children = answer.get("order"), list(answer["children"])
        while "next" in answer:
            answer = await self._call({"from": answer["next"]})
            if answer["state"] != "ended":  # A child has been redriven meanwhile.
                self._waits.add_unfinished(self._name)
                raise self._waits.meet()
            children += answer["children"]
        return [children[index] for index in order] if order else children

    async def _ask(self, first: int) -> Fields:
        return await (self._call({}) if self._make else self._give("calls", first))

    async def _give(self, field: str, first: int) -> Fields:
        """Gives the server one batch: `children` to send, or `calls` to find the children of."""
        whole = {"queue": self.channel.queue.name, "count": len(self._calls)}
        trace = _trace.current()
        with contextlib.ExitStack() as stack:
            entries = []
            for call in self._calls[first : first + BATCH_ENTRIES]:
                child = call._message
                if field == "children":
                    child = child | {"properties": child.get("properties", {}) | trace}
                    call._function._enter_hooks(stack, child)
                entries.append(encode(child))
            while True:
                size = batch_size(entries)
                batch = [Raw(entry) for entry in entries[:size]]
                answer = await self._call(whole | {"first": first, field: batch})
                first += size
                del entries[:size]
                goes_on = answer["state"] == ("new" if field == "children" else "matching")
                if not (entries and goes_on and answer["stored"] == first):
                    return answer

    async def _call(self, fields: Fields) -> Fields:
        try:
            return await self._repeat(fields | {"withCalls": self._make is not None})
        except Rejected as error:
            if error.code == "INVALID_RECEIPT_HANDLE":
                raise Stopped(cast(StopReason, error._reason or "lost")) from None
            if error.code == "JOIN_FAILED":
                raise Fail(str(error)) from None
            raise

    async def _repeat(self, fields: Fields) -> Fields:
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


async def make_calls[R](make: MakeCalls[R], is_blocking: bool) -> list[Call[R]]:
    if not inspect.isawaitable(calls := make()):
        return check(calls)
    if is_blocking:
        raise TypeError("gather cannot await the function that makes its calls; use agather")
    return check(await calls)


def check[R](given: Iterable[Call[R]]) -> list[Call[R]]:
    calls = list(given)
    for call in calls:
        check_call(call)
    if len({call._function._queue.name for call in calls}) > 1:
        raise Fail("the calls of one join must have one queue; use a join for each queue")
    if any("messageId" in call._message or "uniqueKey" in call._message for call in calls):
        raise Fail("a child is sent once under an id from its parent; leave out id and unique_key")
    return calls


def refuse_stranded(parent: Delivery) -> None:
    """Fails a job whose checkpoint has a join with children at another endpoint or user.

    The server takes over the other joins in a checkpoint, which have a hash.
    """
    for name, join in parent.checkpoint.state.get("joins", {}).items():
        if not join.get("hash"):
            prefix = prefix_of(parent.message.message_id, name)
            raise Fail(
                f"join {name} has children with another endpoint, namespace or user, and cannot go "
                f"on; their results are at the jobs {prefix}/N of queue {join.get('queue')}, or in "
                f"the bodies of the jobs {prefix}/ends/… of this queue; send the rest as a new job"
            )


def prefix_of(parent: str, name: str) -> str:
    """Returns the start of the ids that a server would give to the children."""
    prefix = f"{parent}/{name}"
    if len(prefix.encode()) > PREFIX_BYTES:
        return hashlib.sha256(prefix.encode()).hexdigest()[:32]
    return prefix
