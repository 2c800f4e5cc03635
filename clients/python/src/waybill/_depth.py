"""Marks the sends of a running job, for which a full queue still has room."""

from contextvars import ContextVar

from ._message import Message
from ._wire import Fields

PROPERTY, MAX = "waybill-depth", 8

of_job: ContextVar[str | None] = ContextVar("waybill depth", default=None)


def enter(message: Message) -> None:
    """Notes the job that the current task runs."""
    of_job.set(message.properties.get(PROPERTY, "0"))


def current() -> Fields:
    """Returns the properties of a job that is sent now."""
    return {} if (depth := of_job.get()) is None else below(depth)


def below(depth: str, most: int = MAX) -> Fields:
    return {PROPERTY: str(min(int(depth) + 1, most) if depth.isdecimal() else 1)}
