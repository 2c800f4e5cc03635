"""Fan-out and join. Nothing is counted down: the parent reads the states of its children."""

from __future__ import annotations

import contextlib
import hashlib
import time
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.json import decode

from . import _depth, _trace
from ._batching import BATCH_ENTRIES, Statuses
from ._call import Call
from ._channel import Channel
from ._codec import Checkpoint, dumps
from ._delivery import Delivery
from ._errors import Error, Unavailable
from ._message import Message
from ._outcomes import Fail, Snooze
from ._saved_ends import SavedEnds
from ._wire import Fields, has_ended, log, present

PARENT = "waybill-parent"
PREFIX_BYTES = 100
SAVE_EVERY_MS = 600_000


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
        id, own_channel = parent.message.message_id, parent.channel.twin(is_blocking)
        self._saved = SavedEnds(own_channel, id, prefix_of(id, name), self._state)
        saved_at = self._state.get("savedAt", self._state["since"])
        self._must_save = time.time() * 1000 - saved_at > SAVE_EVERY_MS

    async def run(self, save: Callable[[], Awaitable[None]]) -> Statuses:
        """Returns the end of every child, or raises `Waiting` or `Fail`."""
        problem = ""
        try:
            await self._send_rest(save)
        except Unavailable as error:
            problem = self._note(error)
        try:
            if self._must_save or await self._have_all_ended():
                if len(ends := await self._collect(save)) == len(self._ids):
                    if lost := lost_among(ends):
                        raise self._failure(lost)
                    return ends
        except Unavailable as error:
            problem = self._note(error)
        # Snoozed jobs go before new ones, so parents that look often keep their children waiting.
        waited = time.time() - self._state["since"] / 1000
        waiting = Waiting(min(max(waited if self._is_queued else waited / 10, 1), 60))
        ended, count = self._ended_count, len(self._ids)
        text = f"{ended} of {count}{problem}"[:256]
        waiting._nack["progress"] = {"fraction": ended / count, "text": text}
        waiting._nack["checkpoint"] = self._parent.checkpoint.text()
        raise waiting

    def _failure(self, lost: list[str]) -> Fail:
        """Only a person knows whether these have run, or may run."""
        failure = Fail(
            f"the ends of {len(lost)} children such as {lost[0]} are purged or past their "
            "retention; redrive this job to send those children again"
        )
        self._state["resend"] = True
        failure._checkpoint = self._parent.checkpoint.text()
        del self._state["resend"]  # A parent that catches the failure is not redriven.
        return failure

    def _note(self, error: Unavailable) -> str:
        log.warning("cannot join job %s: %s; retrying", self._parent.message.message_id, error)
        return f"; {error}"

    async def _send_rest(self, save: Callable[[], Awaitable[None]]) -> None:
        state = self._state
        if not state["sent"]:
            await save()  # From here on, a cancel finds the children.
        while ids := self._ids[state["sent"] : state["sent"] + BATCH_ENTRIES]:
            await self._send(ids)
            state["sent"] += len(ids)
            await save()

    async def _send(self, ids: list[str], once: bool = True) -> None:
        parent, is_ordered = self._parent.message, (await self._channel.declare()).get("ordered")
        origin = {PARENT: f"{parent.topic}/{parent.message_id}"}
        inherited = present(
            tenant=parent.properties.get("tenant"),
            priority=None if is_ordered else parent.priority,
            once=once,
        )
        properties = _trace.current() | _depth.current() | origin
        sends = []
        for id in ids:
            call = self._children[id]
            own = {"messageId": id, "properties": call._message.get("properties", {}) | properties}
            sends.append((call._function, inherited | call._message | own))
        with contextlib.ExitStack() as stack:
            for function, message in sends:
                function._enter_hooks(stack, message)
            await self._channel.send_once([message for _, message in sends])

    async def _have_all_ended(self) -> bool:
        """Reads on from the first unfinished child, up to a batch that has another."""
        for first in range(self._state["ended"], self._state["sent"], BATCH_ENTRIES):
            self._count(first, await self._read(first, results=False))
            if self._state["ended"] < first + BATCH_ENTRIES:
                break
        return bool(self._state["ended"] == len(self._ids))

    async def _collect(self, save: Callable[[], Awaitable[None]]) -> Statuses:
        """Returns all ends so far, and saves them if it is time."""
        ends: Statuses = {}
        for first in range(0, self._state["sent"], BATCH_ENTRIES):
            ends |= await self._read(first, results=True)
        dropped = [id for id, end in ends.items() if not ended_at(end)]
        saved = await self._saved.read() if dropped or self._must_save else {}
        ends |= {id: saved[id] for id in dropped if id in saved}
        resent = lost_among(ends) if self._state.get("resend") else []
        for id in resent:
            del ends[id]
        self._count(0, ends)
        if resent:
            await self._send(resent, once=False)  # A broker may know their ids without a result.
        self._state.pop("resend", None)
        if self._must_save:
            new = {id: end for id, end in ends.items() if ended_at(end) != ended_at(saved.get(id))}
            with contextlib.suppress(Unavailable):  # A full queue must not hold up the join.
                await self._saved.add(new)
                self._state["savedAt"] = round(time.time() * 1000)
            await save()
        return ends

    async def _read(self, first: int, results: bool) -> Statuses:
        """Returns the ends among one batch of the children that were sent."""
        ends: Statuses = {}
        unread = self._ids[first : min(first + BATCH_ENTRIES, self._state["sent"])]
        # Large results take several responses.
        while unread and (jobs := await self._channel.statuses(unread, results)):
            ends.update((id, job) for id, job in jobs.items() if has_ended(job))
            states = {job and job["state"] for job in jobs.values()}
            self._is_queued = not first and states == {"waiting"}
            unread = [id for id in unread if id not in jobs]
        return ends

    def _count(self, first: int, ends: Statuses) -> None:
        """Notes the ends of the children from `first`."""
        self._ended_count = first + len(ends)
        while first < len(self._ids) and self._ids[first] in ends:
            first += 1
        self._state["ended"] = first


def ended_at(end: Fields | None) -> int | None:
    """An end has no time once its record is dropped."""
    return end.get("endedAt") if end else None


def lost_among(ends: Statuses) -> list[str]:
    """Returns the children that no broker has, and the successes whose result is gone."""
    dropped = ((id, end) for id, end in ends.items() if not ended_at(end))
    return [id for id, end in dropped if not end or end["state"] == "succeeded"]


def check(calls: list[Call[Any]]) -> None:
    if len({call._function._queue.name for call in calls}) > 1:
        raise Fail("the calls of one join must have one queue; use a join for each queue")
    if any("messageId" in call._message or "uniqueKey" in call._message for call in calls):
        raise Fail("a child is sent once under an id from its parent; leave out id and unique_key")


def prefix_of(parent: str, name: str) -> str:
    prefix = f"{parent}/{name}"
    if len(prefix.encode()) > PREFIX_BYTES:
        prefix = hashlib.sha256(prefix.encode()).hexdigest()[:32]
    return prefix


def child_ids(parent: str, name: str, count: int) -> list[str]:
    prefix = prefix_of(parent, name)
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


async def cancel_orphan(channel: Channel, child: Message) -> bool:
    """Cancels a child if its parent is cancelled. In doubt, the child runs."""
    queue, _, id = child.properties[PARENT].partition("/")
    try:
        parent = await channel.sibling(queue).status(id)
        is_orphan = parent is not None and parent["state"] == "cancelled"
        return is_orphan and await cancel(channel, child.message_id)
    except (Error, ValueError):
        return False
