"""A join whose children have another endpoint or user than their parent.

No server sees both, so the parent keeps the join in its checkpoint, as in 0.4.0, and polls.
"""

import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Any

from . import _depth, _trace
from ._batching import BATCH_ENTRIES, Statuses
from ._call import Call
from ._delivery import Delivery
from ._errors import Unavailable
from ._join import Waiting, check_shape, child_id, prefix_of
from ._outcomes import Fail
from ._saved_ends import SAVE_EVERY_MS, SavedEnds
from ._wire import Fields, has_ended, log, present


def is_distant(parent: Delivery, calls: list[Call[Any]], is_blocking: bool) -> bool:
    """Compares host, port, namespace and credentials."""
    channels = [parent.channel, *(call._function._channel(is_blocking) for call in calls[:1])]
    return len({channel.transport.endpoint[:4] for channel in channels}) > 1


class DistantJoin:
    def __init__(
        self, parent: Delivery, name: str, calls: list[Call[Any]], is_blocking: bool
    ) -> None:
        check_shape(parent, name, calls)
        id = parent.message.message_id
        self._children = {child_id(id, name, index): call for index, call in enumerate(calls)}
        self._parent, self._ids = parent, list(self._children)
        self.channel = calls[0]._function._channel(is_blocking)
        shape = {"queue": self.channel.queue.name, "count": len(calls)}
        fresh = shape | {"hash": "", "sent": 0, "ended": 0, "since": round(time.time() * 1000)}
        self._state = parent.checkpoint.state.setdefault("joins", {}).setdefault(name, fresh)
        if not shape.items() <= self._state.items():
            raise Fail(f"the calls of join {name} have changed; make the same calls in every run")
        self._ended_count: int = self._state["ended"]
        self._is_queued = False
        own_channel = parent.channel.twin(is_blocking)
        self._saved = SavedEnds(own_channel, id, prefix_of(id, name), self._state)
        saved_at = self._state.get("savedAt", self._state["since"])
        self._must_save = time.time() * 1000 - saved_at >= SAVE_EVERY_MS

    async def run(self, save: Callable[[], Awaitable[None]]) -> list[Fields]:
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
                    return [ends[id] or {} for id in self._ids]
        except Unavailable as error:
            problem = self._note(error)
        # Snoozed jobs go before new ones, so parents that look often keep their children waiting.
        waited_ms = round(time.time() * 1000 - self._state["since"])
        delay_ms = min(max(waited_ms if self._is_queued else waited_ms // 10, 1000), 60_000)
        ended, count = self._ended_count, len(self._ids)
        progress = {"fraction": ended / count, "text": f"{ended} of {count}{problem}"[:256]}
        raise Waiting({"count": False, "delayMs": delay_ms, "progress": progress})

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
        parent, is_ordered = self._parent.message, (await self.channel.declare()).get("ordered")
        origin = {"waybill-parent": f"{parent.topic}/{parent.message_id}"}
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
            await self.channel.send_once([message for _, message in sends])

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
        while unread and (jobs := await self.channel.statuses(unread, results)):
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
