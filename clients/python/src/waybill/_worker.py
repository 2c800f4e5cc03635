"""Runs the jobs of its queues, and stops cleanly. All of it runs on one event loop."""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, cast

from ._attempt import Attempt, Outcome
from ._board import TOLD, Board
from ._delivery import Delivery
from ._errors import Error, Rejected
from ._feed import RECEIVE_JOBS, Feed, Receiver
from ._job import StopReason
from ._keeper_wire import Event
from ._message import Message
from ._next_jobs import NEXT_JOBS, Intake, NextJobs
from ._outcomes import STUCK, Snooze, nack_for
from ._schedule import keep_declared
from ._session import Keeper, Session
from ._wire import log

RECEIVERS_MAX = 8
FIRST_LIST_S = 1
STOP_GRACE_S, BEFORE_END_S = 10, 15
EARLY_STOPS_MAX = 1000
SLOW_OUTCOME_S, SLOW_OUTCOMES_MAX = 1, 1000

# The names of a session and of a delivery. Two servers may give their deliveries the same name.
Key = tuple[str, str]


@dataclass(frozen=True, kw_only=True)
class Limits:
    """When a worker ends. Times are seconds."""

    drain_timeout: float | None = None
    stop_timeout: float | None = None
    max_jobs: int | None = None
    max_idle: float | None = None
    # Whether the process is the worker's, which may then exit if a job blocks it.
    owns_process: bool = False


class Stuck(Error):
    """The worker has no slot left in which a job could run."""


class Worker:
    """Works, then drains, then stops its jobs, and then closes its sessions."""

    def __init__(self, feeds: list[Feed], limits: Limits) -> None:
        self.loop = asyncio.get_running_loop()
        self._feeds, self._receiver = feeds, Receiver(feeds, self._begin)
        self._sessions = list(self._receiver.slots_by_session)
        self._limits = limits
        intake = Intake(reserve=self._reserve_next, fill=self._fill_next, spawn=self._spawn)
        self._next_jobs = {feed: NextJobs(feed, intake) for feed in feeds}
        self._concurrency = sum(slots.size for slots in {feed.slots for feed in feeds})
        self._board: Board | None = None
        self._unanswered = self._begun = 0
        self._busy_at = -math.inf
        self._empty_at = dict.fromkeys(self._sessions, -math.inf)
        self._attempts: dict[Key, Attempt] = {}
        self._feed_of: dict[Key, Feed] = {}
        self._early_stops: dict[Key, StopReason] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_draining = self._was_interrupted = False
        self._has_closed_feeds = asyncio.Event()
        self._has_news = {feed: asyncio.Event() for feed in feeds}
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

    def hang_up(self) -> None:
        """This is no interrupt, since SIGHUP may come twice, or together with SIGTERM."""
        if self._attempts and not self._is_draining:
            log.warning("finishing the running jobs after SIGHUP")
        self._drain()

    def abort(self) -> None:
        self._has_ended.set()

    def show_running_task(self) -> None:
        """Answers the keeper, which asks who blocks the loop. This runs in a signal's handler."""
        running = asyncio.current_task(self.loop)
        for attempt in list(self._attempts.values()):
            attempt.show_if_running(running)

    def _create_attempt(self, delivery: Delivery) -> Attempt:
        return Attempt(delivery)

    async def _serve(self) -> None:
        try:
            self._spawn(self._start())
            await self._has_ended.wait()
        finally:
            self._close_feeds()
            for attempt in self._attempts.values():
                attempt.stop("shutdown")
                attempt.delivery.end()
            for task in self._tasks:
                task.cancel()
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=1)
            await self._unload()
            await asyncio.gather(*(session.close() for session in self._sessions))
            if self._board:
                self._board.close()

    async def _load(self) -> None:
        """Makes ready what runs the functions."""
        for feed in self._feeds:
            await feed.registry.start(feed.threads)

    async def _unload(self) -> None:
        for feed in self._feeds:
            feed.threads.close()

    async def _open(self, patience: float) -> None:
        for feed in self._feeds:
            await feed.channel.repeat(feed.channel.declare, patience)
        blocked_s = STOP_GRACE_S if self._limits.owns_process else None
        keeper = Keeper(self._sessions, self._board, blocked_s)
        self._spawn(keeper.hold(self._on_event))
        for session in self._sessions:
            await session.ready.wait()

    async def _start(self) -> None:
        try:
            self._board = Board.create(self._concurrency)
        except OSError as error:
            log.warning("a blocked job cannot report progress, without shared memory: %s", error)
        await self._load()
        await self._open(math.inf)
        # Python shows only warnings until an application configures its logging.
        level = logging.INFO if log.hasHandlers() else logging.WARNING
        first_lists: list[asyncio.Event] = []
        for feed in self._feeds:
            log.log(
                level, "worker %s works on queue %s", feed.session.name, feed.channel.queue.name
            )
            schedules = feed.registry.schedules
            tried = asyncio.Event()
            first_lists.append(tried)
            name = feed.session.name
            closed = self._has_closed_feeds
            news = self._has_news[feed]
            self._spawn(keep_declared(feed.channel, schedules, name, closed, tried, news))
        # The first list cancels the waiting jobs of schedules that the code has lost or changed.
        with contextlib.suppress(TimeoutError):
            for tried in first_lists:
                await asyncio.wait_for(tried.wait(), FIRST_LIST_S)
        for session, slots in self._receiver.slots_by_session.items():
            for _ in range(min(math.ceil(slots.size / RECEIVE_JOBS), RECEIVERS_MAX)):
                self._spawn(self._receiver.run(session))
        if self._limits.max_idle == 0:
            self._receiver.on_empty = self._drain_if_empty
        elif self._limits.max_idle is not None:
            self._spawn(self._drain_when_idle(self._limits.max_idle))

    async def _drain_when_idle(self, max_idle: float) -> None:
        self._busy_at = time.monotonic()
        while (rest := max_idle if self._attempts else self._idle_rest(max_idle)) > 0:
            await asyncio.sleep(rest)
        log.info("the worker ends after %g s without a job", max_idle)
        self._drain()

    def _idle_rest(self, max_idle: float) -> float:
        return self._busy_at + max_idle - time.monotonic()

    def _drain_if_empty(self, session: Session, began_at: float) -> None:
        """Only polls that began after the last job count, since that may have sent another."""
        self._empty_at[session] = began_at
        if not self._attempts and min(self._empty_at.values()) > self._busy_at:
            log.info("the worker ends, because its queues have no job for it")
            self._drain()

    def _begin(self, feed: Feed, message: Message) -> None:
        self._begun += 1
        self._spawn(self._work_on(feed, self._admit(feed, message)))

    def _admit(self, feed: Feed, message: Message) -> Attempt:
        attempt = self._create_attempt(Delivery(feed.channel, message))
        if self._board:
            grace_s = self._grace_s(attempt.delivery)
            attempt.delivery.cell = self._board.occupy(feed.session.name, message.delivery, grace_s)
        key = feed.session.name, message.delivery
        self._attempts[key], self._feed_of[key] = attempt, feed
        attempt.job._stopping = self._early_stops.pop(key, None)
        return attempt

    async def _work_on(self, feed: Feed, attempt: Attempt) -> None:
        try:
            if self._is_draining:
                attempt.delivery.end()
                await attempt.report("nack", nack_for(Snooze(0)))
            elif outcome := await attempt.run(feed.registry, feed.threads):
                await self._report(feed, attempt, outcome)
        finally:
            attempt.delivery.waits.is_reported = True
            key = feed.session.name, attempt.delivery.message.delivery
            if self._attempts.get(key) is attempt:
                del self._attempts[key], self._feed_of[key]
            if not self._attempts:
                self._busy_at = time.monotonic()
                if self._begun == self._limits.max_jobs:
                    self._drain()
            self._end_if_drained()

    async def _report(self, feed: Feed, attempt: Attempt, outcome: Outcome) -> None:
        """Sends an outcome at once, and frees the job's slot at the latest with the response."""
        has_slot, timer, first_try = True, None, None

        def release() -> None:
            nonlocal has_slot
            if has_slot:
                has_slot = False
                self._free_slot(feed)

        # The outcome of a job with output first waits for the last text.
        is_prompt_ack = outcome[0] == "ack" and not attempt.delivery.output
        if is_prompt_ack and self._asks_for_next(feed):
            has_slot, first_try = False, self._next_jobs[feed]
        elif is_prompt_ack and self._unanswered < self._concurrency:
            # The next receive need not wait for the disk. The ack is still written first.
            self.loop.call_soon(release)
        elif self._unanswered < self._concurrency + SLOW_OUTCOMES_MAX:
            # The server should know of a failure before it gives this worker another job, but a
            # broker that is down must not keep the worker from the jobs of the others.
            timer = self.loop.call_later(SLOW_OUTCOME_S, release)
        self._unanswered += 1
        try:
            await attempt.report(*outcome, first_try)
            release()
        except asyncio.CancelledError:
            log.warning(
                "%s has ended, but the server has not confirmed its outcome, "
                "so it may run again or fail",
                attempt,
            )
            raise
        finally:
            self._unanswered -= 1
            if timer:
                timer.cancel()

    def _free_slot(self, feed: Feed) -> None:
        feed.slots.release()

    def _asks_for_next(self, feed: Feed) -> bool:
        # A worker whose outcomes are not stored must not take job after job.
        is_behind = self._unanswered >= 2 * self._concurrency
        # Sessions that take turns at the same slots must not keep them.
        return not (is_behind or self._receiver.takes_turns or self._next_jobs[feed].is_refused())

    def _reserve_next(self, feed: Feed, finished: int) -> int:
        return feed.slots.exchange(finished, 0 if self._is_draining else NEXT_JOBS)

    def _fill_next(self, feed: Feed, count: int, messages: list[Message]) -> None:
        feed.slots.put_back(count - len(messages))
        # After the worker's end, the close of its session releases the jobs.
        if not self._has_ended.is_set():
            self._receiver.pass_on(feed.session, messages)

    def _on_event(self, event: Event) -> None:
        if event.kind == "stop":
            self._on_stop(event)
        elif event.kind == "reopened":
            for feed in self._feeds:
                if feed.session.name == event.session:
                    self._has_news[feed].set()
        elif event.kind == "drain":
            self._on_pod_deleted()
        elif event.kind == "ending":
            self.loop.call_later(event.in_ms / 1000 - BEFORE_END_S, self._stop_jobs)
        elif event.kind == "rejected":
            self._fail(Rejected(event.message, event.code))

    def _on_stop(self, event: Event) -> None:
        key, reason = (event.session, event.delivery), cast(StopReason, event.reason)
        if attempt := self._attempts.get(key):
            if attempt.is_hung:
                return  # Each new stream repeats the stop.
            if cell := attempt.delivery.cell:
                cell.board.mark(cell.index, TOLD)
            attempt.stop(reason)
            feed = self._feed_of[key]
            delay_s = min(STOP_GRACE_S, self._grace_s(attempt.delivery))
            self.loop.call_later(delay_s, self._check_stopped, feed, attempt)
        else:
            # After a job has blocked the interpreter, a stop can overtake its delivery.
            self._early_stops[key] = reason
            if len(self._early_stops) > EARLY_STOPS_MAX:
                del self._early_stops[next(iter(self._early_stops))]

    def _on_pod_deleted(self) -> None:
        """The worker may have had its SIGTERM too, so this is no interrupt."""
        self._drain()

    def _drain(self) -> None:
        if not self._is_draining and self._limits.drain_timeout is not None:
            self.loop.call_later(self._limits.drain_timeout, self._stop_jobs)
        self._close_feeds()
        self._end_if_drained()

    def _close_feeds(self) -> None:
        self._is_draining = True
        self._receiver.is_open = False
        self._has_closed_feeds.set()
        for news in self._has_news.values():
            news.set()

    def _end_if_drained(self) -> None:
        if self._is_draining and all(attempt.is_hung for attempt in self._attempts.values()):
            self._has_ended.set()

    def _check_stopped(self, feed: Feed, attempt: Attempt) -> None:
        if not (attempt.delivery.is_over or attempt.is_hung):
            attempt.is_hung = True
            self._on_hung(feed, attempt)
            self._end_if_drained()

    def _grace_s(self, delivery: Delivery) -> float:
        """Returns the time from a job's stop to its interrupt.

        Many sound functions never look at their stop. They may still succeed late, or clean up.
        """
        stated = self._limits.stop_timeout
        return max(delivery.job_timeout_s(), STOP_GRACE_S) if stated is None else stated

    def _grace_after_warning_s(self, attempt: Attempt) -> float:
        return max(self._grace_s(attempt.delivery) - STOP_GRACE_S, 0)

    def _on_hung(self, feed: Feed, attempt: Attempt) -> None:
        rest_s = self._grace_after_warning_s(attempt)
        log.warning(
            "%s ignores its stop (%s), and counts towards the concurrency until it returns; "
            "it is interrupted %s",
            attempt,
            attempt.job._stopping,
            f"in {rest_s:g} s, or sooner with stop_timeout" if rest_s else "now",
        )
        self.loop.call_later(rest_s, attempt.interrupt)
        self.loop.call_later(rest_s + STOP_GRACE_S, self._check_interrupted, feed, attempt)

    def _check_interrupted(self, feed: Feed, attempt: Attempt) -> None:
        if not attempt.delivery.is_over:
            self._spawn(self._give_up(feed, attempt))

    async def _give_up(self, feed: Feed, attempt: Attempt) -> None:
        """The server hears of a stuck job first, since the worker may have to end for it."""
        channel, message = feed.channel, attempt.delivery.message
        if cell := attempt.delivery.cell:
            cell.board.mark_stuck(cell)
        with contextlib.suppress(Error):
            await channel.repeat(
                lambda: channel.report("nack", message.receipt_handle, message.delivery, STUCK),
                STOP_GRACE_S,
            )
        if attempt.delivery.is_over:
            return
        attempt.is_stuck = True
        stuck = sum(
            other.is_stuck and self._feed_of[key].slots is feed.slots
            for key, other in self._attempts.items()
        )
        log.error(
            "%s is stuck where Python cannot interrupt it, so the worker has lost %d of %d slots; "
            "with processes=, a worker can end any job",
            attempt,
            stuck,
            feed.slots.size,
        )
        if self._is_draining:
            return
        if stuck == feed.slots.size or (
            self._begun == self._limits.max_jobs and stuck == len(self._attempts)
        ):
            self._fail(Stuck(f"all jobs of the worker are stuck, such as {attempt}; restart it"))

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
