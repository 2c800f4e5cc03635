"""A job queue as the application declares it."""

import datetime
import functools
import os
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, overload
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from msgspec.json import encode

from . import _client
from ._attempt import Registry
from ._channel import QueueSpec
from ._client import Client
from ._function import AsyncFunction, Call, Function, check_call
from ._job import Job
from ._schedule import Missed, Overlap, Schedule
from ._threads import Threads
from ._wire import Duration, check_name, check_queue_name, millis, present, seconds
from ._worker import Drainer, Worker, run_blocking

P = ParamSpec("P")
R = TypeVar("R")


class Decorator(Protocol):
    @overload
    def __call__(
        self, handler: Callable[Concatenate[Job, P], Coroutine[Any, Any, R]], /
    ) -> AsyncFunction[P, R]: ...
    @overload
    def __call__(self, handler: Callable[Concatenate[Job, P], R], /) -> Function[P, R]: ...


class Queue:
    """A job queue. Its first use creates it with these settings, and never changes an existing one.

    Args:
        name: Letters, digits, `_` and `-`.
        client: By default, the server in `WAYBILL_ENDPOINT`.
        ordered: Jobs with the same `order_key` run in order. There are no priorities then.
        retries: The attempts after the first; by default 5.
        retry_delay: The time before the first retry, which doubles with each; by default 5 s.
        max_retry_delay: By default an hour.
        job_timeout: The longest attempt; by default three hours.
        stall_timeout: The longest time without progress or a checkpoint.
        expire_after: No attempt begins this long after a job is due.
        keep_failed: The time for which a failed job can be redriven; by default 30 days.
        concurrency_limit: The most running jobs, over all workers.
        tenant_concurrency_limit: The same for each tenant.
        rate_limit: The most attempts a second, or a text such as `"30/m"`.
        tenant_rate_limit: The same for each tenant.
        max_unfinished: A broker with this many unfinished jobs refuses sends.
        max_unfinished_bytes: The same for their size.
    """

    def __init__(
        self,
        name: str,
        *,
        client: Client | None = None,
        ordered: bool | None = None,
        retries: int | None = None,
        retry_delay: Duration | None = None,
        max_retry_delay: Duration | None = None,
        job_timeout: Duration | None = None,
        stall_timeout: Duration | None = None,
        expire_after: Duration | None = None,
        keep_failed: Duration | None = None,
        concurrency_limit: int | None = None,
        tenant_concurrency_limit: int | None = None,
        rate_limit: float | str | None = None,
        tenant_rate_limit: float | str | None = None,
        max_unfinished: int | None = None,
        max_unfinished_bytes: int | None = None,
    ) -> None:
        settings = present(
            ordered=ordered,
            retries=retries,
            retryDelayMs=millis(retry_delay),
            maxRetryDelayMs=millis(max_retry_delay),
            jobTimeoutMs=millis(job_timeout),
            stallTimeoutMs=millis(stall_timeout),
            expireAfterMs=millis(expire_after),
            keepFailedMs=millis(keep_failed),
            concurrencyLimit=concurrency_limit,
            tenantConcurrencyLimit=tenant_concurrency_limit,
            rateLimit=rate_limit,
            tenantRateLimit=tenant_rate_limit,
            maxUnfinished=max_unfinished,
            maxUnfinishedBytes=max_unfinished_bytes,
        )
        self._spec = QueueSpec(check_queue_name(name), encode(settings))
        self._client = client or _client.default
        self._registry = Registry()
        self._drained_parents: set[str] = set()

    def __repr__(self) -> str:
        return f"<Queue {self._spec.name}>"

    @overload
    def job(
        self, handler: Callable[Concatenate[Job, P], Coroutine[Any, Any, R]], /
    ) -> AsyncFunction[P, R]: ...
    @overload
    def job(self, handler: Callable[Concatenate[Job, P], R], /) -> Function[P, R]: ...
    @overload
    def job(self, /, *, name: str) -> Decorator: ...
    def job(self, handler: Callable[..., Any] | None = None, /, *, name: str | None = None) -> Any:
        """Decorates a `def` or `async def` whose first parameter is a `Job`.

        Workers find the function by `name`, which is its own by default.
        """
        if handler is None:
            return functools.partial(self.job, name=name)
        if not callable(handler):
            raise TypeError(f"expected a function; for a name, use @queue.job(name={handler!r})")
        name = handler.__name__ if name is None else name
        # A notebook may define the same function again.
        if (other := self._registry.functions.get(name)) and origin(other) != origin(handler):
            raise ValueError(f"{origin(other)} has the name {name}; use @queue.job(name=...)")
        self._registry.functions[name] = Function(self._client, self._spec, handler, name)
        return self._registry.functions[name]

    def schedule(
        self,
        cron: str,
        call: Call[object],
        *,
        timezone: str = "UTC",
        overlap: Overlap = "allow",
        missed: Missed = "latest",
        name: str | None = None,
    ) -> None:
        """Lets this queue's workers send one job at each planned time. Call it before `work`.

        Args:
            cron: Minute, hour, day, month and weekday.
            call: A `function.call(...)` of this queue.
            timezone: An IANA name.
            overlap: With "skip", no job is sent while the last one is unfinished.
            missed: Which times run after a pause: the "latest", "all" up to 100, or "none".
            name: Tells several schedules of one function apart.
        """
        check_call(call)
        name = check_name(call._function._name if name is None else name)
        if (queue := call._function._queue.name) != self._spec.name:
            raise ValueError(f"the function belongs to queue {queue}; schedule it there")
        if name in self._registry.schedules:
            raise ValueError(f"there is a schedule {name} already; give this one a name=")
        try:
            zone = datetime.timezone.utc if timezone == "UTC" else ZoneInfo(timezone)
        except ZoneInfoNotFoundError:
            raise ValueError(f"unknown time zone {timezone}; check it, or install tzdata") from None
        self._registry.schedules[name] = Schedule(name, cron, zone, call._message, overlap, missed)

    def work(
        self, concurrency: int | None = None, *, drain_timeout: Duration | None = None
    ) -> None:
        """Runs jobs until SIGTERM or Ctrl-C, finishes those that have begun, and returns.

        A second signal, or `drain_timeout` after the first, stops them without using an attempt.
        The worker waits through outages, and raises `Rejected` if it lacks a permission.
        `concurrency` is by default that in `WAYBILL_CONCURRENCY`, or 1.
        """
        concurrency = _concurrency(concurrency)
        create = functools.partial(self._worker, concurrency, drain_timeout)
        run_blocking(create, uses_caller=concurrency == 1, has_signals=True)

    async def awork(
        self, concurrency: int | None = None, *, drain_timeout: Duration | None = None
    ) -> None:
        """Like `work`, in the running event loop. Cancelling the task counts as a signal."""
        await self._worker(_concurrency(concurrency), drain_timeout, Threads()).run()

    def drain(self) -> int:
        """Runs jobs on this thread until none is ready, and returns their number. For tests."""
        ids: set[str] = set()
        run_blocking(functools.partial(self._drainer, ids), uses_caller=True, has_signals=False)
        return len(ids)

    async def adrain(self) -> int:
        """Like `drain`, in the running event loop."""
        ids: set[str] = set()
        await self._drainer(ids, Threads()).run()
        return len(ids)

    def _worker(self, concurrency: int, drain_timeout: Duration | None, threads: Threads) -> Worker:
        channel = self._client._channel(self._spec, is_blocking=False)
        timeout = None if drain_timeout is None else seconds(drain_timeout)
        return Worker(channel, self._registry, threads, concurrency, timeout)

    def _drainer(self, ids: set[str], threads: Threads) -> Worker:
        channel = self._client._channel(self._spec, is_blocking=False)
        return Drainer(channel, self._registry, threads, ids, self._drained_parents)


def origin(function: object) -> str:
    return f"{function.__module__}.{getattr(function, '__qualname__', id(function))}"


def _concurrency(given: int | None, default: int = 1) -> int:
    if given is not None:
        if not isinstance(given, int):
            raise TypeError(f"concurrency must be an int, not {given!r}")
        return given
    text = os.environ.get("WAYBILL_CONCURRENCY") or str(default)
    if not text.isdecimal():
        raise ValueError(f"WAYBILL_CONCURRENCY must be a whole number, not {text!r}")
    return int(text)
