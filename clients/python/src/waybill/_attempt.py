"""Runs one delivery, and decides its outcome."""

import asyncio
import contextlib
import functools
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from types import CoroutineType
from typing import Any

from msgspec.json import decode

from . import _capture, _depth, _hooks, _join, _trace
from ._board import HAS_LOOP, NO_THREAD
from ._call import Definition
from ._channel import Channel, Report
from ._delivery import Delivery
from ._errors import Error, Rejected, is_invalid
from ._interrupts import Interruptible
from ._job import Job, StopReason
from ._outcomes import Fail, RetryAfter, Snooze, Stopped, meaning_of, nack_for
from ._registry import Registry
from ._schedule import OLD_TICK_TAG, TICK_PROPERTY, declare, read_time
from ._signature import UnknownArgument
from ._threads import Threads
from ._wire import Fields, log, printable

ROLLOUT_S, UNKNOWN_SNOOZE_S = 600, 10
UNKNOWN_LOGGED_MAX = 100
UNTAGGED = "function '' (the job has no tag, and the tag names the function)"
# The server hangs up on a far larger request, which would look like an outage.
RESULT_BYTES = 4 << 20

Outcome = tuple[Report, Fields]
# What a `def` leaves: the fields of its ack, or more work if a decorator has hidden an `async def`.
Rest = Fields | Coroutine[Any, Any, Fields]


class Attempt:
    def __init__(self, delivery: Delivery) -> None:
        self.delivery, self._message = delivery, delivery.message
        self.job = Job._receive(delivery)
        self.awaits_children = self.is_left_to_others = False
        # A hung job has ignored its stop, and a stuck one also its interrupt.
        self.is_hung = self.is_stuck = False
        # An error keeps the memory of its job, so only a test asks for it.
        self.on_error: Callable[[BaseException], None] | None = None
        self._tag = self._message.tag
        self._cancellable: asyncio.Task[Any] | None = None
        self._interruptible: Interruptible | None = None
        self._logged: BaseException | None = None

    def __str__(self) -> str:
        return f"job {self.job.id} ({self._tag}, attempt {self.job.attempt})"

    def stop(self, reason: StopReason) -> None:
        """Asks the function to stop."""
        if not self.job._stopping:
            self.job._stopping = reason
            if self._cancellable:
                self.job._knows_of_stop = True
                self._cancellable.cancel()

    def interrupt(self) -> None:
        """Ends a function that was asked to stop, as far as Python allows."""
        if self._cancellable:
            self._cancellable.cancel()
        elif self._interruptible:
            self._interruptible.interrupt(self.job._stopping or "")

    def show_if_running(self, running: asyncio.Task[Any] | None) -> None:
        """Tells the keeper whether this job is the task that has the event loop."""
        if task := self._cancellable:
            self.delivery.show_thread(HAS_LOOP if task is running else NO_THREAD)

    async def run(self, registry: Registry, threads: Threads) -> Outcome | None:
        """Returns None for a job that the end of the session will release."""
        _capture.enter(self.delivery.write if registry.captures_logs else None)
        outcome = await self._run(registry, threads)
        if not outcome:
            await self.finish_output()
        return outcome

    async def finish_output(self) -> None:
        if output := self.delivery.output:
            await output.finish()

    async def _run(self, registry: Registry, threads: Threads) -> Outcome | None:
        try:
            if self._tag == OLD_TICK_TAG:
                return await self._hand_over_tick(registry)
            if not (function := registry.functions.get(self._tag)):
                return self._unknown(f"function {self._tag!r}" if self._tag else UNTAGGED)
            return await self._call(function, threads)
        except GeneratorExit:
            raise
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) and not self.job._stopping:
                await asyncio.sleep(0)  # If the whole loop ends, the worker now says so.
            return self._outcome_of(error)
        finally:
            self.is_hung = self.is_stuck = False
            self._logged = None
            self.delivery.end()

    async def report(self, kind: Report, fields: Fields, first_try: Channel | None = None) -> None:
        """Repeats an outcome until it is answered. One that cannot be stored fails the job."""
        channel = self.delivery.channel
        handle, name = self._message.receipt_handle, self._message.delivery

        def call() -> Awaitable[StopReason | None]:
            nonlocal first_try
            chosen, first_try = first_try or channel, None
            return chosen.report(kind, handle, name, fields)

        if self.delivery.output:
            await self.finish_output()
        try:
            stop = await channel.repeat(call)
        except Rejected as error:
            if not is_invalid(error):
                raise
            failure = Fail(f"the {'result' if kind == 'ack' else 'outcome'} is rejected: {error}")
            log.error("%s has failed: %s", self, failure)
            nack = nack_for(failure)
            stop = await channel.repeat(lambda: channel.report("nack", handle, name, nack))
        if stop and not self.job._stopping:
            log.warning("%s was cancelled or has lost its lease, so its outcome is void", self)

    async def _call(self, function: Definition[Any], threads: Threads) -> Outcome | None:
        job, properties = self.job, self._message.properties
        if job._stopping:
            raise Stopped(job._stopping)
        if TICK_PROPERTY in properties:
            job.tick = read_time(properties[TICK_PROPERTY])
        try:
            call = function._bind(job, self._message.body or "")
        except UnknownArgument as error:
            return self._unknown(f"function {self._tag!r} with the parameter {error.name!r}")
        except Fail as error:
            call = functools.partial(fail, str(error))  # The hooks see this failure too.
        if self.delivery.checkpoint.state:
            _join.refuse_stranded(self.delivery)
        _depth.enter(self._message, self.delivery.waits)
        with _trace.span(self._message):
            if not function._is_async:
                fields = await self._call_on_thread(function, call, threads)
            elif hooks := function._hooks.around_job:
                awaiting = functools.partial(self._await, function, call)
                fields = await self._allow_cancel(_hooks.asurround(hooks, job, awaiting))
            else:
                fields = self._ack(function, await self._allow_cancel(call()))
        self.delivery.waits.raise_if_met()  # A hook may have met it.
        log.debug("%s has returned", self)
        return "ack", fields

    async def _call_on_thread(
        self, function: Definition[Any], call: Callable[[], Any], threads: Threads
    ) -> Fields:
        self._interruptible = Interruptible()
        fields, failure = await threads.run(
            functools.partial(self._interruptible.call, self._begin_on_thread, function, call)
        )
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # Its traceback has this frame, and the cycle would keep the job's.
        return fields if isinstance(fields, dict) else await fields

    def _begin_on_thread(self, function: Definition[Any], call: Callable[[], Any]) -> Rest:
        if self.job._stopping:
            raise Stopped(self.job._stopping)
        self.delivery.show_thread(threading.get_native_id())
        try:
            return self._call_in_hooks(function, call)
        finally:
            self.delivery.show_thread(NO_THREAD)

    def _call_in_hooks(self, function: Definition[Any], call: Callable[[], Any]) -> Rest:
        if not function._hooks.around_job:
            return self._call_and_dump(function, call)
        with contextlib.ExitStack() as stack:
            _hooks.enter(stack, function._hooks.around_job, self.job)
            if isinstance(rest := self._call_and_dump(function, call), dict):
                return rest
            # The hooks have begun on this thread, so they must end on it.
            return asyncio.run_coroutine_threadsafe(rest, self.delivery.loop).result()

    def _call_and_dump(self, function: Definition[Any], call: Callable[[], Any]) -> Rest:
        try:
            if not isinstance(result := call(), CoroutineType):
                return self._ack(function, result)
        except Exception as error:
            self.delivery.waits.raise_if_met()
            self._log_failure(error)
            raise
        return self._allow_cancel(self._await(function, functools.partial(identity, result)))

    async def _await(self, function: Definition[Any], call: Callable[[], Any]) -> Fields:
        try:
            return self._ack(function, await call())
        except Exception as error:
            self.delivery.waits.raise_if_met()
            self._log_failure(error)
            raise

    def _ack(self, function: Definition[Any], result: object) -> Fields:
        # A hook that holds a transaction must see the wait that the function has caught.
        self.delivery.waits.raise_if_met()
        return ack_for(function, result)

    async def _allow_cancel[T](self, work: Coroutine[Any, Any, T]) -> T:
        self._cancellable = asyncio.current_task()
        try:
            return await work
        finally:
            self._cancellable = None

    async def _hand_over_tick(self, registry: Registry) -> Outcome:
        """Lets the server send the jobs that a tick of 0.4.0 still stands for."""
        tick = decode(self._message.body or "")
        if tick["schedule"] not in registry.schedules:
            return self._unknown_tick(f"schedule {tick['schedule']!r} at {tick['at']}")
        try:
            await declare(self.delivery.channel, registry.schedules, tick=tick)
        except Error as error:
            log.warning("cannot send the job of schedule %s: %s; retrying", tick["schedule"], error)
            raise Snooze(UNKNOWN_SNOOZE_S) from error
        return "ack", {}

    def _unknown(self, what: str) -> Outcome:
        """Leaves a job to the newer workers of a rollout. The server decides for how long."""
        queue = self.delivery.channel.queue.name
        self.is_left_to_others = True
        warn_of_unknown(queue, what)
        return "nack", {"unknown": True, "error": printable(f"a worker of {queue} has no {what}")}

    def _unknown_tick(self, what: str) -> Outcome:
        """Unlike a job, the tick of a schedule that is gone ends without a failure."""
        checkpoint, now = self.delivery.checkpoint, round(time.time() * 1000)
        since = checkpoint.state["unknownSince"] = self.delivery.unknown_since or now
        self.is_left_to_others = True
        if now - since >= ROLLOUT_S * 1000:
            log.warning("no worker has %s, so job %s ends", what, self.job.id)
            return "ack", {}
        return "nack", nack_for(Snooze(UNKNOWN_SNOOZE_S)) | {"checkpoint": checkpoint.text()}

    def _log_failure(self, error: BaseException) -> None:
        """Logs once, if possible in the job's own context, where its hooks have yet to end."""
        if self.job._stopping or error is self._logged:
            return
        self._logged, meaning = error, meaning_of(error)
        if isinstance(meaning, Fail | RetryAfter):
            has_more = meaning.__cause__ is not None or meaning is not error
            log.warning("%s has failed: %r", self, meaning, exc_info=error if has_more else None)
        elif not isinstance(meaning, Snooze):
            log.error("%s has failed", self, exc_info=error)

    def _outcome_of(self, error: BaseException) -> Outcome | None:
        self.awaits_children = self.delivery.waits.is_met
        if self.awaits_children:
            error = self.delivery.waits.meet()
        meaning = meaning_of(error)
        if reason := self.job._stopping:
            # A timeout fails the attempt, so it shows in a log with the default level.
            say = log.warning if reason == "timeout" else log.info
            say("%s has stopped: %s", self, reason)
            return None if reason == "shutdown" else ("nack", {})
        self._log_failure(error)
        if self.on_error and not isinstance(meaning, Snooze):
            self.on_error(error)
        return "nack", nack_for(meaning)


@functools.lru_cache(UNKNOWN_LOGGED_MAX)  # Each such job comes back every ten seconds.
def warn_of_unknown(queue: str, what: str) -> None:
    log.warning("this worker has no %s, and leaves such jobs of %s to others", what, queue)


def identity[T](value: T) -> T:
    return value


def fail(message: str) -> None:
    raise Fail(message)


def ack_for(function: Definition[Any], result: object) -> Fields:
    try:
        text = function._signature.dump_result(result)
    except Exception as error:
        raise Fail(f"the result cannot be stored: {error}") from None
    if len(text.encode()) > RESULT_BYTES:
        raise Fail("the result has over 4 MiB; store it elsewhere, and return its address")
    return {} if result is None else {"result": text}
