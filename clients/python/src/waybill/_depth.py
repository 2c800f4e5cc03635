"""Marks the sends of a running job, for which a full queue still has room, or refuses them."""

from contextvars import ContextVar

from ._message import Message
from ._waits import Waits
from ._wire import Fields

PROPERTY, MAX = "waybill-depth", 8

of_job: ContextVar[tuple[str, Waits] | None] = ContextVar("waybill depth", default=None)


def enter(message: Message, waits: Waits) -> None:
    """Notes the job that the current task runs."""
    of_job.set((message.properties.get(PROPERTY, "0"), waits))


def current() -> Fields:
    """Returns the properties of a job that is sent now. Raises the wait that its sender has met."""
    if (sender := of_job.get()) is None:
        return {}
    depth, waits = sender
    if not waits.is_reported:
        waits.raise_if_met()
    return below(depth)


def below(depth: str, most: int = MAX) -> Fields:
    return {PROPERTY: str(min(int(depth) + 1, most) if depth.isdecimal() else 1)}
