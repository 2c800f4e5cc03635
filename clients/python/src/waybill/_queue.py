"""A job queue as the application declares it."""

import functools
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import datetime
from typing import (
    Any,
    Concatenate,
    Protocol,
    TypedDict,
    Unpack,
    overload,
)
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from msgspec.json import encode

from . import _client, _hooks, _manage, _work
from ._blocking import run_blocking
from ._call import Call
from ._channel import Channel, QueueSpec
from ._client import Client
from ._cron import check_cron
from ._drainer import Drain, Drainer
from ._function import AsyncFunction, Function, unix_millis
from ._hooks import Send
from ._job import Job
from ._manage import State
from ._registry import Registry
from ._schedule import Missed, Overlap, Schedules, settings_of
from ._settings import QueueSettings, stated, to_fields
from ._threads import Threads
from ._transport import block
from ._wire import Duration, Fields, Status, check_name, check_queue_name, present

# The default of a condition, for which None may be a variable that happens to be unset.
LEFT_OUT: Any = object()

type JobHook = Callable[[Job], AbstractContextManager[object] | AbstractAsyncContextManager[object]]
type SendHook = Callable[[Send], AbstractContextManager[object]]


class AsyncWorkOptions(TypedDict, total=False):
    """The further arguments of `Queue.awork`. `waybill.work` has their meanings."""

    stop_timeout: Duration | None
    max_jobs: int | None
    max_idle: Duration | None


class WorkOptions(AsyncWorkOptions, total=False):
    """Those of `Queue.work`, which can also have child processes."""

    processes: int | None
    max_jobs_per_process: int | None
    max_memory_per_process: int | None


class Decorator(Protocol):
    @overload
    def __call__[**P, R](
        self, handler: Callable[Concatenate[Job, P], Coroutine[Any, Any, R]], /
    ) -> AsyncFunction[P, R]: ...
    @overload
    def __call__[**P, R](self, handler: Callable[Concatenate[Job, P], R], /) -> Function[P, R]: ...


class Queue:
    """A job queue. It takes the settings of the first code that states any; `update` changes them.

    Args:
        name: Letters, digits, `_` and `-`.
        client: By default, the server in `WAYBILL_ENDPOINT`.
        ordered: Jobs with the same `order_key` run in order. There are no priorities then.
        retries: The attempts after the first; by default 5.
        retry_delay: The time before the first retry, which doubles with each; by default 5 s.
        max_retry_delay: By default an hour.
        retry_jitter_percent: Each delay is shorter by a random part of up to this percentage.
        job_timeout: The longest attempt; by default three hours.
        stall_timeout: The longest time without progress or a checkpoint.
        expire_after: No attempt begins this long after a job is due.
        late_after: A job that waits longer raises an alert, and still runs.
        keep_failed: The time after which a failed job is dropped; by default it stays.
        keep_results: The time for which a result stays at least, however short space is.
        concurrency_limit: The most running jobs, over all workers.
        tenant_concurrency_limit: The same for each tenant.
        rate_limit: The most attempts a second, or a text such as `"30/m"`.
        tenant_rate_limit: The same for each tenant.
        max_unfinished: A broker with this many unfinished jobs refuses sends.
        max_unfinished_bytes: The same for their size.
        capture_logs: This code's workers add the `logging` records of each job to its output.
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
        retry_jitter_percent: int | None = None,
        job_timeout: Duration | None = None,
        stall_timeout: Duration | None = None,
        expire_after: Duration | None = None,
        late_after: Duration | None = None,
        keep_failed: Duration | None = None,
        keep_results: Duration | None = None,
        concurrency_limit: int | None = None,
        tenant_concurrency_limit: int | None = None,
        rate_limit: float | str | None = None,
        tenant_rate_limit: float | str | None = None,
        max_unfinished: int | None = None,
        max_unfinished_bytes: int | None = None,
        capture_logs: bool = False,
    ) -> None:
        settings = present(ordered=ordered) | stated(
            retries=retries,
            retry_delay=retry_delay,
            max_retry_delay=max_retry_delay,
            retry_jitter_percent=retry_jitter_percent,
            job_timeout=job_timeout,
            stall_timeout=stall_timeout,
            expire_after=expire_after,
            late_after=late_after,
            keep_failed=keep_failed,
            keep_results=keep_results,
            concurrency_limit=concurrency_limit,
            tenant_concurrency_limit=tenant_concurrency_limit,
            rate_limit=rate_limit,
            tenant_rate_limit=tenant_rate_limit,
            max_unfinished=max_unfinished,
            max_unfinished_bytes=max_unfinished_bytes,
        )
        self._spec = QueueSpec(check_queue_name(name), encode(settings))
        self._client = client or _client.default
        self._registry = Registry(self._client, self._spec)
        self._registry.captures_logs = capture_logs
        self._drained_parents: set[str] = set()

    def __repr__(self) -> str:
        return f"<Queue {self._spec.name}>"

    @overload
    def job[**P, R](
        self, handler: Callable[Concatenate[Job, P], Coroutine[Any, Any, R]], /
    ) -> AsyncFunction[P, R]: ...
    @overload
    def job[**P, R](self, handler: Callable[Concatenate[Job, P], R], /) -> Function[P, R]: ...
    @overload
    def job(
        self,
        /,
        *,
        name: str | None = None,
        retries: int | None = None,
        retry_delay: Duration | None = None,
        max_retry_delay: Duration | None = None,
        retry_jitter_percent: int | None = None,
        job_timeout: Duration | None = None,
    ) -> Decorator: ...
    def job(
        self,
        handler: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        retries: int | None = None,
        retry_delay: Duration | None = None,
        max_retry_delay: Duration | None = None,
        retry_jitter_percent: int | None = None,
        job_timeout: Duration | None = None,
    ) -> Any:
        """Decorates a `def` or `async def` whose first parameter is a `Job`.

        Workers find the function by `name`, which is its own by default. The other arguments go
        with each of its jobs, as in `Function.options`.
        """
        own = stated(
            retries=retries,
            retry_delay=retry_delay,
            max_retry_delay=max_retry_delay,
            retry_jitter_percent=retry_jitter_percent,
            job_timeout=job_timeout,
        )
        if handler is None:
            return functools.partial(self._define, name=name, own=own)
        return self._define(handler, name, own)

    def _define(
        self, handler: Callable[..., Any], name: str | None, own: Fields
    ) -> Function[..., Any]:
        if not callable(handler):
            raise TypeError(f"expected a function; for a name, use @queue.job(name={handler!r})")
        name = handler.__name__ if name is None else name
        hooks = self._registry.hooks
        function: Function[..., Any] = Function(self._client, self._spec, hooks, handler, name)
        function._fields |= own
        self._registry.add_function(function)
        return function

    def on_start[H: Callable[[], object]](self, hook: H, /) -> H:
        """Decorates a function that runs once in each process, before that process's first job."""
        self._registry.add_hook(self._registry.hooks.on_start, hook)
        return hook

    def around_job[H: JobHook](self, hook: H, /) -> H:
        """Decorates a context manager that surrounds each job, in the job's thread or task.

        It sees the job's exception. It can raise another, but cannot make a success of it.
        """
        _hooks.check_manager(hook)
        self._registry.add_hook(self._registry.hooks.around_job, hook)
        return hook

    def around_send[H: SendHook](self, hook: H, /) -> H:
        """Decorates a context manager that surrounds each send, and may add metadata."""
        _hooks.check_manager(hook)
        if _hooks.is_async(hook):
            raise TypeError("a hook around sends also serves send(), so it cannot be asynchronous")
        self._registry.add_hook(self._registry.hooks.around_send, hook)
        return hook

    @property
    def schedules(self) -> Schedules:
        """Creates, lists, pauses, runs and deletes this queue's schedules at run time."""
        return Schedules(self._spec.name, self._channel)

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
        """Defines a schedule that lasts as long as the queue's workers have it in their code.

        Call it before `work`. For a schedule that any process makes at run time, use
        `schedules.put`.

        Args:
            cron: Minute, hour, day, month and weekday.
            call: A `function.call(...)` of this queue.
            timezone: An IANA name.
            overlap: With "skip", no job is sent while the last one is unfinished.
            missed: Which times run after a pause: the "latest", "all" up to 100, or "none".
            name: Tells several schedules of one function apart.
        """
        settings = settings_of(self._spec.name, cron, call, timezone, overlap, missed)
        check_cron(cron)
        name = check_name(call._function._name if name is None else name)
        if name in self._registry.schedules:
            raise ValueError(f"there is a schedule {name} already; give this one a name=")
        try:
            if timezone != "UTC":
                ZoneInfo(timezone)
        except ZoneInfoNotFoundError:
            problem = f"unknown time zone {timezone!r}; check it, or install tzdata"
            raise ValueError(problem) from None
        self._registry.schedules[name] = settings

    def work(
        self,
        concurrency: int | None = None,
        *,
        drain_timeout: Duration | None = None,
        **options: Unpack[WorkOptions],
    ) -> None:
        """Runs jobs until SIGTERM or Ctrl-C. It is `waybill.work` with this queue."""
        work(self, concurrency=concurrency, drain_timeout=drain_timeout, **options)

    async def awork(
        self,
        concurrency: int | None = None,
        *,
        drain_timeout: Duration | None = None,
        **options: Unpack[AsyncWorkOptions],
    ) -> None:
        """Like `work`, in the running event loop. Cancelling the task counts as a signal."""
        await awork(self, concurrency=concurrency, drain_timeout=drain_timeout, **options)

    def drain(self, *, raise_errors: bool = False, skip_delays: bool = False) -> int:
        """Runs jobs on this thread until none is ready, and returns their number. For tests.

        Args:
            raise_errors: The first exception of a job ends the call, which raises it.
            skip_delays: Jobs that wait for a retry, a snooze or a delay run too.
        """
        drain = self._new_drain(raise_errors, skip_delays)
        run_blocking(functools.partial(self._drainer, drain), uses_caller=True)
        return drain.count()

    async def adrain(self, *, raise_errors: bool = False, skip_delays: bool = False) -> int:
        """Like `drain`, in the running event loop."""
        drain = self._new_drain(raise_errors, skip_delays)
        await self._drainer(drain, Threads()).run()
        return drain.count()

    def update(self, **settings: Unpack[QueueSettings]) -> None:
        """Gives the queue these settings, or without any those that this object was created with.

        None restores a default. Raises `Rejected` if an administrator has decided a setting.
        """
        block(self._channel(True).update(to_fields(settings)))

    async def aupdate(self, **settings: Unpack[QueueSettings]) -> None:
        """Like `update`, for asyncio."""
        await self._channel(False).update(to_fields(settings))

    def pause(self, *, tenant: str = LEFT_OUT) -> None:
        """Lets no further job start, or none of one tenant.

        Like `resume` and `delete`, it needs the permission MANAGE.
        """
        block(self._channel(True).manage("pause", encode(given(str, tenant=tenant))))

    async def apause(self, *, tenant: str = LEFT_OUT) -> None:
        """Like `pause`, for asyncio."""
        await self._channel(False).manage("pause", encode(given(str, tenant=tenant)))

    def resume(self, *, tenant: str = LEFT_OUT) -> None:
        """Ends the queue's pause, or the hold of one tenant."""
        block(self._channel(True).manage("resume", encode(given(str, tenant=tenant))))

    async def aresume(self, *, tenant: str = LEFT_OUT) -> None:
        """Like `resume`, for asyncio."""
        await self._channel(False).manage("resume", encode(given(str, tenant=tenant)))

    def delete(self) -> None:
        """Deletes the queue with all its jobs and results, if it exists."""
        block(self._channel(True).delete())

    async def adelete(self) -> None:
        """Like `delete`, for asyncio."""
        await self._channel(False).delete()

    def counts(self) -> dict[str, int]:
        """Returns the number of jobs in each state. Snoozed jobs count as `retrying`."""
        return block(_manage.counts(self._channel(True)))

    async def acounts(self) -> dict[str, int]:
        """Like `counts`, for asyncio."""
        return await _manage.counts(self._channel(False))

    def jobs(
        self,
        state: State,
        *,
        function: Function[..., object] | str = LEFT_OUT,
        tenant: str = LEFT_OUT,
        error: str = LEFT_OUT,
        cause: str = LEFT_OUT,
        since: datetime = LEFT_OUT,
        until: datetime = LEFT_OUT,
        arguments: bool = False,
    ) -> Generator[Status]:
        """Yields the jobs in a state that meet all conditions.

        Args:
            state: Snoozed jobs are among those that are `retrying`.
            function: A function of this queue, or its name.
            tenant: The sender's option.
            error: A part of the last error.
            cause: The cause of the failure, as the console names it.
            since: The earliest time of a job's end, or else of its arrival.
            until: The first such time that is too late.
            arguments: Whether to read each job's arguments.
        """
        selection = self._select(state, function, tenant, error, cause, since, until)
        return _manage.iterate(_manage.jobs(self._channel(True), selection, arguments))

    async def ajobs(
        self,
        state: State,
        *,
        function: Function[..., object] | str = LEFT_OUT,
        tenant: str = LEFT_OUT,
        error: str = LEFT_OUT,
        cause: str = LEFT_OUT,
        since: datetime = LEFT_OUT,
        until: datetime = LEFT_OUT,
        arguments: bool = False,
    ) -> AsyncGenerator[Status]:
        """Like `jobs`, for `async for`."""
        selection = self._select(state, function, tenant, error, cause, since, until)
        async for status in _manage.jobs(self._channel(False), selection, arguments):
            yield status

    def redrive(
        self,
        *,
        function: Function[..., object] | str = LEFT_OUT,
        tenant: str = LEFT_OUT,
        error: str = LEFT_OUT,
        cause: str = LEFT_OUT,
        since: datetime = LEFT_OUT,
        until: datetime = LEFT_OUT,
        expired: bool = False,
    ) -> int:
        """Begins the failed jobs again that `jobs` would yield, and returns their number.

        With `expired`, it also begins the expired jobs that meet the conditions.
        """
        selection = self._select("failed", function, tenant, error, cause, since, until)
        return block(_manage.change(self._channel(True), "redrive", widen(selection, expired)))

    async def aredrive(
        self,
        *,
        function: Function[..., object] | str = LEFT_OUT,
        tenant: str = LEFT_OUT,
        error: str = LEFT_OUT,
        cause: str = LEFT_OUT,
        since: datetime = LEFT_OUT,
        until: datetime = LEFT_OUT,
        expired: bool = False,
    ) -> int:
        """Like `redrive`, for asyncio."""
        selection = self._select("failed", function, tenant, error, cause, since, until)
        return await _manage.change(self._channel(False), "redrive", widen(selection, expired))

    def _channel(self, is_blocking: bool) -> Channel:
        return self._client._channel(self._spec, is_blocking)

    def _select(
        self,
        state: State,
        function: Function[..., object] | str,
        tenant: str,
        error: str,
        cause: str,
        since: datetime,
        until: datetime,
    ) -> Fields:
        if isinstance(function, Function):
            if function._queue.name != self._spec.name:
                raise ValueError(f"the function belongs to queue {function._queue.name}")
            function = function._name
        texts = given(str, state=state, function=function, tenant=tenant, error=error, cause=cause)
        times = given(datetime, since=since, until=until)
        selection = present(tag=texts.pop("function", None)) | texts
        return selection | {name: unix_millis(time) for name, time in times.items()}

    def _new_drain(self, raises_errors: bool, skips_delays: bool) -> Drain:
        parents = self._drained_parents
        return Drain(raises_errors=raises_errors, skips_delays=skips_delays, parents=parents)

    def _drainer(self, drain: Drain, threads: Threads) -> Drainer:
        (feed,) = _work.create_feeds([self._registry], 1, threads, _work.Options())
        return Drainer(feed, drain)


def work(
    *queues: Queue,
    concurrency: int | None = None,
    processes: int | None = None,
    drain_timeout: Duration | None = None,
    stop_timeout: Duration | None = None,
    max_jobs: int | None = None,
    max_idle: Duration | None = None,
    max_jobs_per_process: int | None = None,
    max_memory_per_process: int | None = None,
) -> None:
    """Runs the jobs of the queues until SIGTERM or Ctrl-C, finishes those that have begun, returns.

    The worker waits through outages. It raises `Rejected` if it lacks a permission, and `Error` if
    all its jobs are stuck or a child process cannot start.

    Args:
        queues: A free slot gets the next job of any of them, and none starves another.
        concurrency: The jobs at once, over all queues. The default is `WAYBILL_CONCURRENCY`, or
            else `processes`, or else 1.
        processes: Jobs run in this many child processes, one in each at a time. A child imports
            the main script and the modules that define the functions.
        drain_timeout: This long after a signal, or at a second one, the running jobs are stopped
            without using an attempt.
        stop_timeout: This long after its timeout or cancellation, a function that still runs is
            interrupted. The default is a further job timeout, or with `processes` 10 s.
        max_jobs: The worker returns after this many jobs.
        max_idle: The worker returns after this long without a job.
        max_jobs_per_process: A child is replaced after this many jobs.
        max_memory_per_process: A child is replaced if it has more bytes than this after a job.
    """
    options = _work.Options(
        concurrency=concurrency,
        processes=processes,
        drain_timeout=drain_timeout,
        stop_timeout=stop_timeout,
        max_jobs=max_jobs,
        max_idle=max_idle,
        max_jobs_per_process=max_jobs_per_process,
        max_memory_per_process=max_memory_per_process,
    )
    _work.work(registries_of(queues), options)


async def awork(
    *queues: Queue,
    concurrency: int | None = None,
    drain_timeout: Duration | None = None,
    stop_timeout: Duration | None = None,
    max_jobs: int | None = None,
    max_idle: Duration | None = None,
) -> None:
    """Like `work`, in the running event loop. Cancelling the task counts as a signal."""
    options = _work.Options(
        concurrency=concurrency,
        drain_timeout=drain_timeout,
        stop_timeout=stop_timeout,
        max_jobs=max_jobs,
        max_idle=max_idle,
    )
    await _work.awork(registries_of(queues), options)


def registries_of(queues: tuple[Queue, ...]) -> list[Registry]:
    for queue in queues:
        if not isinstance(queue, Queue):
            raise TypeError(f"expected queues, as in work(videos, mails), not {queue!r}")
    return [queue._registry for queue in queues]


def given(kind: type, **conditions: object) -> Fields:
    """Returns the stated conditions. A variable that is unset or empty must not select all jobs."""
    stated = {name: value for name, value in conditions.items() if value is not LEFT_OUT}
    for name, value in stated.items():
        if not isinstance(value, kind):
            raise TypeError(f"{name} must be a {kind.__name__}, not {value!r}; or leave it out")
        if not str(value).strip():
            raise ValueError(f"{name} is empty; give it a value, or leave it out")
    return stated


def widen(failed: Fields, to_expired: bool) -> Fields:
    """Without a state, a redrive takes both the failed and the expired jobs."""
    if not to_expired:
        return failed
    return {name: value for name, value in failed.items() if name != "state"} or {"all": True}
