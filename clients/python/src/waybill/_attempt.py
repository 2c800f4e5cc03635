"""Runs one delivery, and decides its outcome."""

import asyncio
import inspect
import time
from dataclasses import dataclass, field
from typing import Any

from msgspec.json import decode

from . import _depth, _join, _saved_ends, _trace
from ._channel import Report
from ._delivery import Delivery
from ._errors import Rejected, is_invalid
from ._function import Function
from ._job import Job, StopReason
from ._outcomes import Fail, RetryAfter, Snooze, Stopped, nack_for
from ._schedule import TICK_PROPERTY, TICK_TAG, Schedule, read_time
from ._threads import Threads
from ._wire import Fields, log, printable

ROLLOUT_S, UNKNOWN_SNOOZE_S = 600, 10
UNTAGGED = "function '' (the job has no tag, and the tag names the function)"
PARENT_CHECK_S = 5
# The server hangs up on a far larger request, which would look like an outage.
RESULT_BYTES = 4 << 20

Outcome = tuple[Report, Fields]


@dataclass
class Registry:
    """What the code has defined for one queue."""

    functions: dict[str, Function[..., Any]] = field(default_factory=dict)
    schedules: dict[str, Schedule] = field(default_factory=dict)


class Attempt:
    def __init__(self, delivery: Delivery) -> None:
        self.delivery, self._message = delivery, delivery.message
        self.job = Job(
            id=self._message["messageId"],
            attempt=self._message["deliveryAttempt"],
            tenant=self._message["properties"].get("tenant"),
        )
        self.job._delivery, self.job._checkpoint = delivery, delivery.checkpoint
        self.awaits_children = self.is_hung = False
        self._tag = self._message.get("tag", "")
        self._cancellable: asyncio.Task[Any] | None = None
        self._parent_watch: asyncio.Task[None] | None = None

    def __str__(self) -> str:
        return f"job {self.job.id} ({self._tag}, attempt {self.job.attempt})"

    def stop(self, reason: StopReason) -> None:
        if not self.job.stopping:
            self.job.stopping = reason
            if self._cancellable:
                self._cancellable.cancel()

    async def run(self, registry: Registry, threads: Threads) -> Outcome | None:
        """Returns None for a job that the end of the session will release."""
        try:
            if self._tag == TICK_TAG:
                return await self._tick(registry)
            if self._tag == _saved_ends.TAG:
                await _saved_ends.keep(self.delivery.channel, self._message)
                return "ack", {}
            if not (function := registry.functions.get(self._tag)):
                return self._unknown(f"function {self._tag!r}" if self._tag else UNTAGGED)
            return await self._call(function, threads)
        except GeneratorExit:
            raise
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) and not self.job.stopping:
                await asyncio.sleep(0)  # If the whole loop ends, the worker now says so.
            return self._outcome_of(error)
        finally:
            self.is_hung = False
            self.delivery.end()
            if self._parent_watch:
                self._parent_watch.cancel()

    async def report(self, kind: Report, fields: Fields) -> None:
        """Repeats an outcome until it is answered. One that cannot be stored fails the job."""
        channel, message = self.delivery.channel, self._message
        try:
            counts = await channel.repeat(lambda: channel.report(kind, message, fields))
        except Rejected as error:
            if not is_invalid(error):
                raise
            failure = Fail(f"the {'result' if kind == 'ack' else 'outcome'} is rejected: {error}")
            log.error("%s has failed: %s", self, failure)
            nack = nack_for(failure)
            counts = await channel.repeat(lambda: channel.report("nack", message, nack))
        if not counts and not self.job.stopping:
            log.warning("%s was cancelled or has lost its lease, so its outcome is void", self)

    async def _call(self, function: Function[..., Any], threads: Threads) -> Outcome:
        job, properties = self.job, self._message["properties"]
        if _join.PARENT in properties:
            await self._check_parent()
            self._parent_watch = asyncio.create_task(self._watch_parent())
        if job.stopping:
            raise Stopped(job.stopping)
        if TICK_PROPERTY in properties:
            job.tick = read_time(properties[TICK_PROPERTY])
        call = function._bind(job, self._message.get("body", ""))
        _depth.enter(self._message)
        with _trace.span(self._message):
            result, failure = (call(), None) if function._is_async else await threads.run(call)
            if failure is not None:
                raise failure
            if inspect.iscoroutine(result):
                self._cancellable = asyncio.current_task()
                try:
                    result = await result
                finally:
                    self._cancellable = None
        log.debug("%s has returned", self)
        return "ack", {} if result is None else {"result": dump_result(function, result)}

    async def _check_parent(self) -> None:
        """A parent that a command cancels never runs again, so it cannot tell its children."""
        if await _join.cancel_orphan(self.delivery.channel, self._message):
            self.stop("cancelled")

    async def _watch_parent(self) -> None:
        while not self.job.stopping:
            await asyncio.sleep(PARENT_CHECK_S)
            await self._check_parent()

    async def _tick(self, registry: Registry) -> Outcome:
        tick = decode(self._message["body"])
        schedule, at = registry.schedules.get(tick["schedule"]), read_time(tick["at"])
        if not (schedule and schedule.has(at)):
            return self._unknown(f"schedule {tick['schedule']!r} at {tick['at']}")
        await schedule.fire(self.delivery.channel, at)
        return "ack", {}

    def _unknown(self, what: str) -> Outcome:
        """Leaves a job to the newer workers of a rollout, for a while."""
        checkpoint, now = self.delivery.checkpoint, round(time.time() * 1000)
        if not (since := self.delivery.unknown_since):
            log.warning("this worker has no %s, and leaves job %s to others", what, self.job.id)
        if not since or now - since < ROLLOUT_S * 1000:
            checkpoint.state["unknownSince"] = since or now
            reason = printable(f"a worker of {self.delivery.channel.queue.name} has no {what}")
            snooze = nack_for(Snooze(UNKNOWN_SNOOZE_S))
            return "nack", snooze | {"error": reason, "checkpoint": checkpoint.text()}
        log.warning("no worker has %s, so job %s ends", what, self.job.id)
        if self._tag == TICK_TAG:
            return "ack", {}
        failure = Fail(f"no worker has {what}; deploy one that defines it, and redrive the job")
        return "nack", nack_for(failure) | {"checkpoint": checkpoint.text()}

    def _outcome_of(self, error: BaseException) -> Outcome | None:
        self.awaits_children = isinstance(error, _join.Waiting)
        if reason := self.job.stopping:
            # A timeout fails the attempt, so it shows in a log with the default level.
            say = log.warning if reason == "timeout" else log.info
            say("%s has stopped: %s", self, reason)
            return None if reason == "shutdown" else ("nack", {})
        if isinstance(error, Fail | RetryAfter):
            log.warning("%s has failed: %r", self, error)
        elif not isinstance(error, Snooze):
            log.error("%s has failed", self, exc_info=error)
        return "nack", nack_for(error)


def dump_result(function: Function[..., Any], result: object) -> str:
    try:
        text = function._signature.result.dump(result)
    except Exception as error:
        raise Fail(f"the result cannot be stored: {error}") from error
    if len(text.encode()) > RESULT_BYTES:
        raise Fail("the result has over 4 MiB; store it elsewhere, and return its address")
    return text
