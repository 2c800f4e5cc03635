"""Fan-out and join. Nothing is counted down: the parent reads the states of its children."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from msgspec.json import decode

from . import _trace
from ._batching import BATCH_ENTRIES, Statuses
from ._channel import Channel
from ._codec import Checkpoint, dumps
from ._delivery import Delivery
from ._errors import Error, Unavailable
from ._outcomes import Fail, Snooze
from ._wire import Fields, has_ended, log, present

if TYPE_CHECKING:
    from ._function import Call

PARENT = "waybill-parent"
PREFIX_BYTES = 100


class Waiting(Snooze):
    """The snooze of a parent."""


class Join:
    def __init__(
        self, parent: Delivery, name: str, children: dict[str, Call[Any]], is_blocking: bool
    ) -> None:
        self._parent, self._ids, self._children = parent, list(children), children
        calls = list(children.values())
        self._channel = calls[0]._function._channel(is_blocking)
        shape = {"queue": self._channel.queue.name, "count": len(calls), "hash": digest(calls)}
        fresh = shape | {"sent": 0, "ended": 0, "since": round(time.time() * 1000)}
        self._state = parent.checkpoint.state.setdefault("joins", {}).setdefault(name, fresh)
        if not self._state["hash"].startswith("py:"):
            del shape["hash"]  # Another language writes the same arguments differently.
        if not shape.items() <= self._state.items():
            raise Fail(
                f"the calls of join {name} have changed; the function runs again from its top, "
                "so derive them from its arguments or its checkpoint, and give each join its name"
            )
        self._ended_count: int = self._state["ended"]
        self._is_queued = False

    async def run(self, save: Callable[[], Awaitable[None]]) -> Statuses:
        """Returns the end of every child, or raises `Waiting`."""
        problem = ""
        try:
            await self._send(save)
            if await self._read(self._state["ended"], results=False) is not None:
                if ends := await self._read(0, results=True):
                    return ends
        except Unavailable as error:
            problem = f"; {error}"
            log.warning(
                "cannot join job %s: %s; retrying", self._parent.message["messageId"], error
            )
        # Snoozed jobs go before new ones, so parents that look often keep their children waiting.
        waited = time.time() - self._state["since"] / 1000
        waiting = Waiting(min(max(waited if self._is_queued else waited / 10, 1), 60))
        ended, count = self._ended_count, len(self._ids)
        text = f"{ended} of {count}{problem}"[:256]
        waiting._nack["progress"] = {"fraction": ended / count, "text": text}
        waiting._nack["checkpoint"] = self._parent.checkpoint.text()
        raise waiting

    async def _send(self, save: Callable[[], Awaitable[None]]) -> None:
        state, parent = self._state, self._parent.message
        if not state["sent"]:
            await save()  # From here on, a cancel finds the children.
        is_ordered = (await self._channel.declare()).get("ordered")
        inherited = present(
            tenant=parent["properties"].get("tenant"),
            priority=None if is_ordered else parent.get("priority"),
            properties=_trace.current() | {PARENT: f"{parent['topic']}/{parent['messageId']}"},
        )
        while ids := self._ids[state["sent"] : state["sent"] + BATCH_ENTRIES]:
            messages = [inherited | self._children[id]._message | {"messageId": id} for id in ids]
            await self._channel.send_once(messages)
            state["sent"] += len(ids)
            await save()

    async def _read(self, start: int, results: bool) -> Statuses | None:
        """Returns the ends of the children from `start`, or notes the first that is unfinished."""
        ends: Statuses = {}
        for first in range(start, len(self._ids), BATCH_ENTRIES):
            unread = ids = self._ids[first : first + BATCH_ENTRIES]
            # Large results take several responses.
            while unread and (jobs := await self._channel.statuses(unread, results)):
                ends.update((id, job) for id, job in jobs.items() if has_ended(job))
                states = {job and job["state"] for job in jobs.values()}
                self._is_queued = not first and states == {"waiting"}
                unread = [id for id in unread if id not in jobs]
            self._ended_count = start + len(ends)
            for index, id in enumerate(ids, first):
                if id not in ends:
                    self._state["ended"] = index
                    return None
        self._state["ended"] = len(self._ids)
        return ends


def check(calls: list[Call[Any]]) -> None:
    if len({call._function._queue.name for call in calls}) > 1:
        raise Fail("the calls of one join must have one queue; use a join for each queue")
    if any("messageId" in call._message or "uniqueKey" in call._message for call in calls):
        raise Fail("a child is sent once under an id from its parent; leave out id and unique_key")


def child_ids(parent: str, name: str, count: int) -> list[str]:
    prefix = f"{parent}/{name}"
    if len(prefix.encode()) > PREFIX_BYTES:
        prefix = hashlib.sha256(prefix.encode()).hexdigest()[:32]
    return [f"{prefix}/{index}" for index in range(count)]


def digest(calls: list[Call[Any]]) -> str:
    # The order within a set differs between processes, and a model's dump hides which lists were
    # sets. So the order of every list within the arguments is ignored.
    def unordered(value: Any) -> Any:
        if isinstance(value, dict):
            return sorted((key, unordered(it)) for key, it in value.items())
        return sorted(map(unordered, value), key=dumps) if isinstance(value, list) else value

    parts = [(it._message["tag"], unordered(decode(it._message["body"]))) for it in calls]
    return f"py:{hashlib.sha256(dumps(parts).encode()).hexdigest()[:16]}"


async def cancel(channel: Channel, id: str) -> bool:
    """Cancels a job, and then its descendants."""
    if not (before := await channel.cancel(id)):
        return False
    for name, join in Checkpoint(before.get("checkpoint")).state.get("joins", {}).items():
        children = channel.sibling(join["queue"])
        for child in child_ids(id, name, join["count"])[join["ended"] :]:
            await cancel(children, child)
    return True


async def cancel_orphan(channel: Channel, child: Fields) -> bool:
    """Cancels a child if its parent is cancelled. In doubt, the child runs."""
    queue, _, id = child["properties"][PARENT].partition("/")
    try:
        parent = await channel.sibling(queue).status(id)
        is_orphan = parent is not None and parent["state"] == "cancelled"
        return is_orphan and await cancel(channel, child["messageId"])
    except (Error, ValueError):
        return False
