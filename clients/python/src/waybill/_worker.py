"""Receives as many jobs as can begin, and stops cleanly. All of it runs on one event loop."""

import asyncio
import functools
import logging
import math
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, Protocol

from msgspec.json import encode

from . import _signals
from ._attempt import Attempt, Outcome, Registry
from ._channel import POLL_S, Channel
from ._delivery import Delivery
from ._errors import Rejected
from ._job import StopReason
from ._outcomes import Snooze, nack_for
from ._session import Session
from ._threads import Threads, has_green_threads, notify
from ._wire import Fields, log

# The most that the server puts into one response.
RECEIVE_JOBS = 32
RECEIVERS_MAX = 8
STOP_GRACE_S, BEFORE_END_S = 10, 15
EARLY_STOPS_MAX = 1000
SLOW_OUTCOME_S, SLOW_OUTCOMES_MAX = 1, 1000


class Worker:
    """Works, then drains, then stops its jobs, and then closes its session."""

    def __init__(
        self,
        channel: Channel,
        registry: Registry,
        threads: Threads,
        concurrency: int = 1,
        drain_timeout: float | None = None,
    ) -> None:
        if not 1 <= concurrency <= 65535:
            raise ValueError(f"concurrency must be from 1 to 65535, not {concurrency}")
        self.loop = asyncio.get_running_loop()
        self._channel, self._registry, self._threads = channel, registry, threads
        self._check_functions()
        self._concurrency, self._drain_timeout = concurrency, drain_timeout
        self._session = Session(channel, concurrency)
        self._free, self._has_room = concurrency, asyncio.Event()
        self._unanswered = 0
        self._attempts: dict[str, Attempt] = {}
        self._early_stops: dict[str, StopReason] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_draining = self._was_interrupted = False
        self._has_ended = asyncio.Event()
        self._error: BaseException | None = None

    async def run(self) -> None:
        """A cancellation counts as an interrupt, and is raised at the end."""
        serving, cancellation = asyncio.create_task(self._serve()), None
        while not serving.done():
            try:
                await asyncio.wait([serving])
            except asyncio.CancelledError as error:
                cancellation = error
                self.interrupt()
        serving.result()
        if failure := self._error or cancellation:
            raise failure

    def interrupt(self) -> None:
        if self._was_interrupted:
            self._stop_jobs()
        elif self._attempts:
            log.warning("finishing the running jobs; interrupt again to stop them")
        self._was_interrupted = True
        self._drain()

    def abort(self) -> None:
        self._has_ended.set()

    def _check_functions(self) -> None:
        if not (functions := self._registry.functions):
            name = self._channel.queue.name
            raise ValueError(f"queue {name} has no functions; import them first")
        for function in functions.values():
            # A bad annotation must not fail a whole backlog.
            _ = function._signature.arguments, function._signature.result

    def _create_attempt(self, delivery: Delivery) -> Attempt:
        return Attempt(delivery)

    async def _serve(self) -> None:
        try:
            self._spawn(self._start())
            await self._has_ended.wait()
        finally:
            self._is_draining = True
            for attempt in self._attempts.values():
                attempt.stop("shutdown")
                attempt.delivery.end()
            for task in self._tasks:
                task.cancel()
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=1)
            self._threads.close()
            await self._session.close()

    async def _open(self, patience: float) -> None:
        await self._channel.repeat(self._channel.declare, patience)
        self._spawn(self._session.hold(self._on_event))
        await self._session.ready.wait()

    async def _start(self) -> None:
        await self._open(math.inf)
        # Python shows only warnings until an application configures its logging.
        level = logging.INFO if log.hasHandlers() else logging.WARNING
        log.log(level, "worker %s works on queue %s", self._session.name, self._channel.queue.name)
        for schedule in self._registry.schedules.values():
            self._spawn(schedule.keep_planned(self._channel))
        for _ in range(min(math.ceil(self._concurrency / RECEIVE_JOBS), RECEIVERS_MAX)):
            self._spawn(self._receive())

    async def _receive(self) -> None:
        while not self._is_draining:
            if not (count := min(self._free, RECEIVE_JOBS)):
                self._has_room.clear()
                await self._has_room.wait()
                continue
            self._free -= count
            # A drain lets this poll end: the jobs of an aborted one would stay with the session.
            messages = await self._channel.receive(self._session.name, count, POLL_S)
            self._release(count - len(messages))
            for message in messages:
                self._spawn(self._work_on(self._admit(message)))

    def _admit(self, message: Fields) -> Attempt:
        attempt = self._create_attempt(Delivery(self._channel, message))
        self._attempts[message["delivery"]] = attempt
        attempt.job.stopping = self._early_stops.pop(message["delivery"], None)
        return attempt

    async def _work_on(self, attempt: Attempt) -> None:
        try:
            if self._is_draining:
                await attempt.report("nack", nack_for(Snooze(0)))
            elif outcome := await attempt.run(self._registry, self._threads):
                await self._report(attempt, outcome)
        finally:
            if self._attempts.get(name := attempt.delivery.message["delivery"]) is attempt:
                del self._attempts[name]
            self._end_if_drained()

    async def _report(self, attempt: Attempt, outcome: Outcome) -> None:
        """Sends an outcome at once, and frees the job's slot at the latest with the response."""
        slots, timer = 1, None

        def release() -> None:
            nonlocal slots
            self._release(slots)
            slots = 0

        if outcome[0] == "ack" and self._unanswered < self._concurrency:
            # The next receive need not wait for the disk. The ack is still written first.
            self.loop.call_soon(release)
        elif self._unanswered < self._concurrency + SLOW_OUTCOMES_MAX:
            # The server should know of a failure before it gives this worker another job, but a
            # broker that is down must not keep the worker from the jobs of the others.
            timer = self.loop.call_later(SLOW_OUTCOME_S, release)
        self._unanswered += 1
        try:
            await attempt.report(*outcome)
            release()
        finally:
            self._unanswered -= 1
            if timer:
                timer.cancel()

    def _release(self, count: int) -> None:
        if count:
            self._free += count
            self._has_room.set()

    def _on_event(self, event: str, data: Fields) -> None:
        if event == "stop" and (attempt := self._attempts.get(data["delivery"])):
            attempt.stop(data["reason"])
            self.loop.call_later(STOP_GRACE_S, self._check_stopped, attempt)
        elif event == "stop":
            # After a job has blocked the interpreter, a stop can overtake its delivery.
            self._early_stops[data["delivery"]] = data["reason"]
            if len(self._early_stops) > EARLY_STOPS_MAX:
                del self._early_stops[next(iter(self._early_stops))]
        elif event == "drain":
            self._on_pod_deleted()
        elif event == "ending":
            self.loop.call_later(data["inMs"] / 1000 - BEFORE_END_S, self._stop_jobs)
        elif event == "rejected":
            self._fail(Rejected(data["message"], data["code"]))

    def _on_pod_deleted(self) -> None:
        """The worker may have had its SIGTERM too, so this is no interrupt."""
        self._drain()

    def _drain(self) -> None:
        if not self._is_draining and self._drain_timeout is not None:
            self.loop.call_later(self._drain_timeout, self._stop_jobs)
        self._is_draining = True
        self._end_if_drained()

    def _end_if_drained(self) -> None:
        if self._is_draining and all(it.is_hung for it in self._attempts.values()):
            self._has_ended.set()

    def _check_stopped(self, attempt: Attempt) -> None:
        if not (attempt.delivery.is_over or attempt.is_hung):
            attempt.is_hung = True
            log.warning(
                "%s ignores its stop (%s), and counts towards the concurrency until it returns; "
                "let it read job.stopping, or restart this worker",
                attempt,
                attempt.job.stopping,
            )
            self._end_if_drained()

    def _stop_jobs(self) -> None:
        self._drain()
        for attempt in self._attempts.values():
            attempt.stop("shutdown")
        self.loop.call_later(STOP_GRACE_S, self.abort)

    def _fail(self, error: BaseException) -> None:
        if not self._error and self._attempts:
            log.error("the worker finishes its jobs and ends: %s", error)
        self._error = self._error or error
        self._drain()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._reap)

    def _reap(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            self._fail(error)


class Drainer(Worker):
    """Runs one job at a time until none is ready, and notes their `ids`.

    It ends the snoozes of `parents`, which outlast it: their children may have another queue.
    """

    def __init__(
        self, channel: Channel, code: Registry, threads: Threads, ids: set[str], parents: set[str]
    ) -> None:
        super().__init__(channel, code, threads)
        self._ids, self._parents = ids, parents

    async def _start(self) -> None:
        channel, parents, has_news = self._channel, self._parents, True
        await self._open(channel.timeout)
        while not self._is_draining:
            if messages := await channel.receive(self._session.name, 1, 0):
                await self._work_on(attempt := self._admit(messages[0]))
                self._ids.add(attempt.job.id)
                if attempt.awaits_children:
                    parents.add(attempt.job.id)
                else:
                    parents.discard(attempt.job.id)
                    has_news = True
            elif parents and has_news:
                has_news, path = False, f"{channel.path}/retry"
                for id in parents:
                    await channel.transport.call("POST", path, encode({"id": id}))
            else:
                self._drain()


class Runnable(Protocol):
    """One worker, or several."""

    loop: asyncio.AbstractEventLoop

    async def run(self) -> None: ...
    def interrupt(self) -> None: ...
    def abort(self) -> None: ...


def run_blocking(
    create: Callable[[Threads], Runnable], uses_caller: bool, has_signals: bool
) -> None:
    """Runs a worker's loop on another thread, so that the calling one is free for a job."""
    threads, started, ended = Threads(uses_caller), Future[Runnable](), Future[None]()
    signals = _signals.Signals(threads)
    if has_green_threads():
        log.warning("under gevent, jobs look asynchronous to Django; run workers without its patch")

    async def work() -> None:
        started.set_result(worker := create(threads))
        try:
            await worker.run()
        finally:
            signals.end_job()

    def run_loop() -> None:
        try:
            asyncio.run(work())
            ended.set_result(None)
        except BaseException as error:
            (ended if started.done() else started).set_exception(error)

    threading.Thread(target=run_loop, name="waybill-worker", daemon=True).start()
    worker = started.result()
    has_signals &= threading.current_thread() is threading.main_thread()
    try:
        if has_signals:
            signals.install(functools.partial(notify, worker.loop, worker.interrupt))
        if uses_caller:
            threads.serve()
        ended.result()
    finally:
        if has_signals:
            _signals.restore()
        notify(worker.loop, worker.abort)
        ended.exception()
