"""Lets a full queue refuse a group or a chord only as a whole. Celery sends it task by task."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import contextlib
import functools
from collections.abc import Callable, Iterator
from contextvars import ContextVar

import celery
from kombu.exceptions import OperationalError

from .._channel import Channel
from .._errors import Error, Unavailable
from .._transport import block
from .._wire import Fields
from . import _current, _overflow

# Makes a send with the patience of its connection.
Persist = Callable[[Callable[[], object]], object]


@functools.cache
def install() -> None:
    """Celery has no hook for the end of a group. On other brokers, the wrappers do nothing."""
    celery.group.apply_async = whole()(celery.group.apply_async)
    celery.chord.run = whole()(celery.chord.run)


class Group:
    """Once it has begun, what a full queue refuses goes into an overflow."""

    def __init__(self) -> None:
        self._is_in_task = _current.is_in_task()
        self._stored: list[tuple[Channel, str]] = []
        self._refused: dict[Channel, tuple[Persist, list[Fields]]] = {}
        self._refused_bytes = 0

    def send(self, channel: Channel, job: Fields, persist: Persist) -> bool:
        """Returns False if the job is left for an overflow."""
        if self._refused_bytes > _overflow.UNPACKED_BYTES:
            self.flush()
        may_overflow = (self._stored or self._is_in_task) and _overflow.can_carry(job)
        if not (may_overflow and channel in self._refused):
            try:
                self._store(channel, job, waits_for_room=not may_overflow)
                return True
            except Unavailable as error:
                if not (may_overflow and error._is_full):
                    raise
        job.pop("once", None)
        self._refused.setdefault(channel, (persist, []))[1].append(job)
        self._refused_bytes += len(job["body"])
        return False

    def flush(self) -> None:
        try:
            for channel, (persist, jobs) in self._refused.items():
                # Only the jobs of an ordered queue lack a priority.
                for overflow in _overflow.pack(jobs, is_ordered="priority" not in jobs[0]):
                    persist(functools.partial(self._store, channel, overflow))
        except Unavailable as error:
            raise OperationalError(str(error)) from error
        self._refused, self._refused_bytes = {}, 0

    def withdraw(self) -> None:
        """Cancels a caller's part of a group. That of a task stays for the task's redrive."""
        if not self._is_in_task:
            with contextlib.suppress(Error):
                for channel, id in self._stored:
                    block(channel.cancel(id))

    def _store(self, channel: Channel, job: Fields, waits_for_room: bool = True) -> None:
        self._stored.append((channel, block(channel.send(job, waits_for_room))))


sending: ContextVar[Group | None] = ContextVar("waybill group", default=None)


@contextlib.contextmanager
def whole() -> Iterator[Group]:
    """Yields the outermost group, all of which is durable at its end. A lone task is one too."""
    if group := sending.get():
        yield group
        return
    token = sending.set(group := Group())
    try:
        yield group
        group.flush()
    except OperationalError:
        group.withdraw()
        raise
    finally:
        sending.reset(token)
