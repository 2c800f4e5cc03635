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
from ._join import Waiting, child_id
from ._outcomes import Fail
from ._wire import Fields, has_ended, log, present


def is_distant(parent: Delivery, calls: list[Call[Any]], is_blocking: bool) -> bool:
    """Compares host, port, namespace and credentials."""
    channels = [parent.channel, *(call._function._channel(is_blocking) for call in calls[:1])]
    return len({channel.transport.endpoint[:4] for channel in channels}) > 1


class DistantJoin:
    def __init__(
        self, parent: Delivery, name: str, calls: list[Call[Any]], is_blocking: bool
    ) -> None:
        self._parent, self._calls = parent.message, calls
        self._ids = [child_id(parent.message.message_id, name, at) for at in range(len(calls))]
        self.channel = calls[0]._function._channel(is_blocking)
        shape = {"queue": self.channel.queue.name, "count": len(calls)}
        fresh = shape | {"hash": "", "sent": 0, "ended": 0, "since": round(time.time() * 1000)}
        self._state = parent.checkpoint.state.setdefault("joins", {}).setdefault(name, fresh)
        if not shape.items() <= self._state.items():
            raise Fail(f"the calls of join {name} have changed; make the same calls in every run")

    async def run(self, save: Callable[[], Awaitable[None]]) -> list[Fields]:
        """Returns the end of every child, or raises `Waiting`, `Fail` or `Stopped`."""
        state, count = self._state, len(self._ids)
        ends: Statuses = {}
        try:
            while unsent := range(state["sent"], count)[:BATCH_ENTRIES]:
                await self._send(list(unsent), once=True)
                state["sent"] = unsent.stop
                await save()
            ends = await self._read_ends()
            lost = [at for at, id in enumerate(self._ids) if id in ends and is_lost(ends[id])]
            if lost and state.get("resend"):
                await self._send(lost, once=False)
                del state["resend"]
                await save()
            elif len(ends) == count and lost:
                state["resend"] = True
                await save()
                raise Fail(
                    f"the ends of {len(lost)} children such as {self._ids[lost[0]]} are purged or "
                    "past their retention; redrive this job to send those children again"
                )
            elif len(ends) == count:
                return [ends[id] or {} for id in self._ids]
        except Unavailable as error:
            log.warning("cannot join job %s: %s; retrying", self._parent.message_id, error)
        waited_ms = round(time.time() * 1000) - state["since"]
        progress = {"fraction": len(ends) / count, "text": f"{len(ends)} of {count}"}
        delay_ms = min(max(waited_ms // 10, 1000), 60_000)
        raise Waiting({"count": False, "delayMs": delay_ms, "progress": progress})

    async def _send(self, indexes: list[int], once: bool) -> None:
        parent, is_ordered = self._parent, (await self.channel.declare()).get("ordered")
        origin = {"waybill-parent": f"{parent.topic}/{parent.message_id}"}
        properties = _trace.current() | _depth.current() | origin
        priority = None if is_ordered else parent.priority
        inherited = present(tenant=parent.properties.get("tenant"), priority=priority, once=once)
        with contextlib.ExitStack() as stack:
            children = []
            for index in indexes:
                call = self._calls[index]
                child: Fields = inherited | call._message | {"messageId": self._ids[index]}
                child["properties"] = child.get("properties", {}) | properties
                call._function._enter_hooks(stack, child)
                children.append(child)
            await self.channel.send_once(children)

    async def _read_ends(self) -> Statuses:
        ends: Statuses = {}
        for first in range(0, len(self._ids), BATCH_ENTRIES):
            unread = self._ids[first : first + BATCH_ENTRIES]
            # Large results take several responses.
            while unread and (jobs := await self.channel.statuses(unread, results=True)):
                ends.update((id, job) for id, job in jobs.items() if has_ended(job))
                unread = [id for id in unread if id not in jobs]
        return ends


def is_lost(end: Fields | None) -> bool:
    """Returns whether no broker has a child, or only its success without the result."""
    return not end or (end["state"] == "succeeded" and not end.get("endedAt"))
