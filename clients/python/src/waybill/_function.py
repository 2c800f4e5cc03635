"""A function whose calls can be sent as jobs."""

import contextlib
import functools
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, Self, cast

from . import _depth, _trace
from ._call import Call, Definition
from ._channel import Channel, QueueSpec
from ._client import Client
from ._hooks import Hooks, write_metadata
from ._job import Job
from ._run import Run
from ._set_order import sort_sets
from ._settings import stated
from ._signature import Signature
from ._transport import block
from ._wire import Duration, Fields, check_name, millis, present

ID_BYTES = 512


class Function[**P, R](Definition[R]):
    """What `@queue.job` makes of a function."""

    _transaction: object = None

    def __init__(
        self, client: Client, queue: QueueSpec, hooks: Hooks, handler: Callable[..., Any], name: str
    ) -> None:
        functools.update_wrapper(self, handler, updated=())
        super().__init__(client, queue, hooks, handler, Signature(handler, check_name(name), Job))

    def __repr__(self) -> str:
        return f"<Function {self._name} of queue {self._queue.name}>"

    def __call__(self, job: Job, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function here and now, as in a unit test."""
        return cast(R, self._handler(job, *args, **kwargs))

    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Sends a job, which is durable on return. Raises `Rejected` or `Unavailable`."""
        return self._new_run(block(self._send(args, kwargs, is_blocking=True)))

    async def asend(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Like `send`, for asyncio."""
        return self._new_run(await self._send(args, kwargs, is_blocking=False))

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Describes a job for a join or a schedule, and sends nothing."""
        if self._transaction is not None:
            raise TypeError("a join or a schedule sends its jobs itself; leave out transaction")
        body = self._signature.dump_arguments(args, kwargs)
        return Call(self, sort_sets(body, self._signature._bind(args, kwargs)))

    def get(self, id: str) -> Run[R]:
        """Returns the job with this id, without asking the server."""
        return Run(self, check_id(id))

    def options(
        self,
        *,
        priority: int | None = None,
        tenant: str | None = None,
        delay: Duration | datetime | None = None,
        expires: Duration | datetime | None = None,
        unique_key: str | None = None,
        unique_until: Literal["started", "ended"] | None = None,
        id: str | None = None,
        order_key: str | None = None,
        metadata: Mapping[str, str] | None = None,
        retries: int | None = None,
        retry_delay: Duration | None = None,
        max_retry_delay: Duration | None = None,
        retry_jitter_percent: int | None = None,
        job_timeout: Duration | None = None,
        transaction: object = None,
    ) -> Self:
        """Returns a copy whose jobs have these options.

        All functions of a queue share its ids and unique keys.

        Args:
            priority: From 0 to 9, by default 5. Higher ones go first.
            tenant: Tenants get fair shares of the workers.
            delay: The job is due after this duration of up to a year, or at this time.
            expires: No attempt begins this long after the job is due, or after this time.
            unique_key: While a job with this key is unfinished, `send` returns that job.
            unique_until: With "started", the key is free as soon as the job has begun.
            id: While the server retains a job with this id, `send` returns that job.
            order_key: In an ordered queue, jobs with the same key run one at a time, in order.
            metadata: Texts that the job gets beside its arguments. They add to earlier ones.
            retries: The attempts after the first, instead of the queue's.
            retry_delay: The time before the first retry, instead of the queue's.
            max_retry_delay: The longest such time, instead of the queue's.
            retry_jitter_percent: The most by which chance shortens it, instead of the queue's.
            job_timeout: The longest attempt. It cannot exceed the queue's.
            transaction: A connection or session of PostgreSQL. The job exists if and only if its
                current transaction commits.
        """
        if priority is not None and priority not in range(10):
            raise ValueError(f"priority must be from 0 to 9, not {priority!r}")
        check_texts(tenant=tenant, unique_key=unique_key, order_key=order_key)
        fields = self._fields | present(
            priority=priority,
            tenant=tenant,
            uniqueKey=unique_key,
            uniqueUntil=unique_until,
            messageGroup=order_key,
        )
        fields |= stated(
            retries=retries,
            retry_delay=retry_delay,
            max_retry_delay=max_retry_delay,
            retry_jitter_percent=retry_jitter_percent,
            job_timeout=job_timeout,
        )
        if id is not None:
            fields |= {"messageId": check_id(id), "once": True}
        if metadata:
            fields["properties"] = fields.get("properties", {}) | write_metadata(metadata)
        set_time(fields, delay, "delayMs", "deliverAt")
        set_time(fields, expires, "expireAfterMs", "expireAt")
        copy = object.__new__(type(self))
        vars(copy).update(vars(self), _fields=fields)
        if transaction is not None:
            copy._transaction = transaction
        return copy

    def _new_run(self, id: str) -> Run[R]:
        run = Run(self, id)
        if self._transaction is not None:
            run._sent_s = time.time()  # An id of the caller's own has no time in it.
            run._may_conflict = "messageId" in self._fields
        return run

    def _send(self, args: tuple[Any, ...], kwargs: Fields, is_blocking: bool) -> Awaitable[str]:
        message: Fields = self._fields | {"body": self._signature.dump_arguments(args, kwargs)}
        if properties := _trace.current() | _depth.current():
            message["properties"] = message.get("properties", {}) | properties
        if self._transaction is not None:
            return self._send_in_transaction(message, is_blocking)
        channel = self._client._channel(self._queue, is_blocking)
        if self._hooks.around_send:
            return self._send_in_hooks(channel, message)
        return channel.send(message)

    async def _send_in_transaction(self, message: Fields, is_blocking: bool) -> str:
        outbox = self._client._outbox()
        with contextlib.ExitStack() as stack:
            self._enter_hooks(stack, message)
            return await outbox.send(self._transaction, self._queue.name, message, is_blocking)

    async def _send_in_hooks(self, channel: Channel, message: Fields) -> str:
        with contextlib.ExitStack() as stack:
            self._enter_hooks(stack, message)
            return await channel.send(message)


class AsyncFunction[**P, R](Function[P, R]):
    """Tells type checkers that a direct call of an `async def` must be awaited."""

    if TYPE_CHECKING:

        def __call__(  # type: ignore[override]
            self, job: Job, /, *args: P.args, **kwargs: P.kwargs
        ) -> Coroutine[Any, Any, R]: ...


def check_texts(**options: object) -> None:
    for name, value in options.items():
        if value is not None and not isinstance(value, str):
            raise TypeError(f"{name} must be a str, not {type(value).__name__}; use str(...)")


def check_id(id: str) -> str:
    """An invalid id would fail the other callers of a shared wait."""
    check_texts(id=id)
    if not (
        id and id.strip() and id.isprintable() and "," not in id and len(id.encode()) <= ID_BYTES
    ):
        raise ValueError(f"a job's id must be 1 to {ID_BYTES} bytes of text without a comma")
    return id


def unix_millis(time: datetime | None) -> int | None:
    if time is None:
        return None
    if time.utcoffset() is None:
        raise ValueError(f"{time} has no time zone; use datetime.now(timezone.utc) or tzinfo=")
    return millis(time.timestamp())


def set_time(fields: Fields, value: Duration | datetime | None, after: str, at: str) -> None:
    if isinstance(value, datetime):
        fields[at] = unix_millis(value)
        fields.pop(after, None)
    elif value is not None:
        fields.pop(at, None)
        fields[after] = millis(value)
