"""The library's workers, one for each queue, which hand their jobs to kombu and share its slots.

Everything here runs on the background loop, except `Lease.settle`.
"""

import asyncio
import concurrent.futures
import contextlib
import json
import os
from collections.abc import Callable

from .._attempt import Attempt, Outcome
from .._channel import POLL_S, Channel
from .._client import Client
from .._delivery import Delivery
from .._errors import Error
from .._feed import RECEIVE_JOBS, Feed
from .._job import StopReason
from .._message import Message
from .._outcomes import Snooze, nack_for
from .._registry import Registry
from .._session import Session, new_name
from .._slots import Slots
from .._threads import Threads
from .._wire import Fields, log
from .._worker import Limits, Worker
from . import _loop, _overflow

ACK: Outcome = ("ack", {})
RELEASE: Outcome = ("nack", nack_for(Snooze(0)))
# Beside other queues, a poll may outlast the free slot for which it began, so it is short.
SHARED_POLL_S = 2
SLOT_WAIT_S = 1

# By process id and receipt handle.
leases: dict[tuple[int, str], "Lease"] = {}


class Lease(Attempt):
    """An attempt whose outcome comes from a consumer of kombu."""

    def __init__(self, delivery: Delivery, hand_over: Callable[["Lease"], None]) -> None:
        super().__init__(delivery)
        self.handle: str = delivery.message.receipt_handle
        self.is_delivered = self.is_settled = self.is_revoked = False
        self.is_overflow = self._tag == _overflow.TAG
        self.on_stop: Callable[[], None] | None = None
        self.reported = concurrent.futures.Future[None]()
        self._hand_over, self._outcome, self._has_outcome = hand_over, RELEASE, asyncio.Event()

    def inherit(self, checkpoint: str) -> None:
        """Begins with the checkpoint of an earlier job, unless this job has saved its own."""
        if not self._message.checkpoint:
            self.delivery.checkpoint.set(json.loads(checkpoint))
            # A child process of the pool gets only the message.
            self._message.checkpoint = self.delivery.checkpoint.text()

    def settle(self, outcome: Outcome) -> None:
        """The first outcome stands."""
        if not self.is_settled:
            self.is_settled, self._outcome, self.on_stop = True, outcome, None
            _loop.soon(self._has_outcome.set)

    def settle_stopped(self) -> None:
        self.settle(RELEASE if self.job.stopping == "shutdown" else ("nack", {}))

    def stop(self, reason: StopReason) -> None:
        if not self.job.stopping:
            super().stop(reason)
            if on_stop := self.on_stop:
                on_stop()

    async def run(self, registry: Registry, threads: Threads) -> Outcome:
        leases[key := (os.getpid(), self.handle)] = self
        try:
            if self.is_overflow:
                return await _overflow.forward(self.delivery)
            self._hand_over(self)
            await self._has_outcome.wait()
            if self.is_revoked:
                self.job.stopping = "cancelled"
                await self.delivery.channel.repeat(
                    lambda: self.delivery.channel.cancel(self.job.id)
                )
            return self._outcome
        finally:
            self.is_settled, self.is_hung = True, False
            leases.pop(key, None)
            self.delivery.end()


class Intake:
    """The lanes of one of kombu's channels. They take turns at its slots."""

    def __init__(self, limit: Callable[[], int], on_pod_deleted: Callable[[], None]) -> None:
        self.limit, self.on_pod_deleted = limit, on_pod_deleted
        self.lanes: dict[Lane, asyncio.Task[None]] = {}
        self.changed, self._turn = asyncio.Event(), asyncio.Lock()

    def free(self) -> int:
        return self.limit() - sum(lane.slots for lane in self.lanes)

    async def wait_for_slots(self) -> int:
        """Returns the number of free slots, which holds until the caller's next `await`."""
        async with self._turn:
            while (free := self.free()) <= 0:
                self.changed.clear()
                await self.changed.wait()
            return free

    def add(self, lane: "Lane", on_error: Callable[[Exception], None]) -> None:
        async def run() -> None:
            try:
                await lane.run()
            except Exception as error:
                on_error(error)
            finally:
                del self.lanes[lane]
                self.changed.set()

        self.lanes[lane] = asyncio.create_task(run())

    async def close(self, patience: float) -> None:
        """Waits until the outcomes are stored. Closing the sessions releases the other jobs."""
        if self.lanes:
            for lane in self.lanes:
                lane.leave(keeps_delivered=False)
            await asyncio.wait(self.lanes.values(), timeout=patience)
        if self.lanes:
            for lane in self.lanes:
                lane.abort()
            await asyncio.wait(self.lanes.values())


class Lane(Worker):
    """Works on one queue. Without `hand_over`, it receives only in `get`."""

    def __init__(
        self,
        client: Client,
        channel: Channel,
        intake: Intake,
        hand_over: Callable[[Lease], None] | None,
    ) -> None:
        concurrency = min(max(intake.limit(), 1), 65535)
        self._channel, self._session = channel, Session([channel], new_name(), concurrency)
        # The functions are Celery's, and the intake counts the slots, since their number changes.
        registry = Registry(client, channel.queue)
        self._feed = Feed(channel, registry, self._session, Slots(concurrency), Threads())
        super().__init__([self._feed], Limits())
        self.slots = 0
        self._intake, self._hand_over = intake, hand_over
        self._has_started = asyncio.Event()

    async def started(self) -> Fields:
        """Waits for the session, though not through an outage. Returns the queue's settings."""
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._has_started.wait(), self._channel.timeout)
        if self._error:
            raise self._error
        return self._channel._settings or {}

    async def get(self) -> Lease | None:
        if self._is_draining:
            raise self._error or Error("the session has ended; open another channel")
        for message in await self._session.receive(1, 0):
            self.slots += 1
            return self._lease(message)
        return None

    def leave(self, keeps_delivered: bool = True) -> None:
        for lease in self._attempts.values():
            if isinstance(lease, Lease) and not (keeps_delivered and lease.is_delivered):
                lease.settle(RELEASE)
        self._drain()

    def _on_hung(self, feed: Feed, attempt: Attempt) -> None:
        """Only Celery's pool can end a task."""
        log.warning(
            "%s ignores its stop (%s), and counts towards the concurrency until it returns; "
            "let it read job.stopping, or restart this worker",
            attempt,
            attempt.job.stopping,
        )

    def _free_slot(self, feed: Feed) -> None:
        self._release(1)

    def _on_pod_deleted(self) -> None:
        self._intake.on_pod_deleted()

    def _create_attempt(self, delivery: Delivery) -> Lease:
        return Lease(delivery, self._hand_over or (lambda _: None))

    async def _start(self) -> None:
        await self._open(float("inf"))
        self._has_started.set()
        if self._hand_over:
            await self._receive()

    async def _receive(self) -> None:
        while (free := await self._intake.wait_for_slots()) and not self._is_draining:
            count = min(free, RECEIVE_JOBS)
            if len(self._intake.lanes) == 1:
                await self._poll(count, POLL_S)
            elif not await self._take_ready(count):
                await self._poll(1, SHARED_POLL_S)

    async def _take_ready(self, count: int) -> bool:
        self.slots += count
        messages = await self._session.receive(count, 0)
        self._release(count - len(messages))
        for message in messages:
            self._lease(message)
        return bool(messages)

    async def _poll(self, count: int, wait_s: float) -> None:
        """Reserves no slot, which would be idle while another queue has jobs."""
        messages = await self._session.receive(count, wait_s)
        deadline = self.loop.time() + SLOT_WAIT_S
        for message in messages:
            if self._intake.free() > 0:
                self.slots += 1
            elif self._is_draining or not await self._take_slot(deadline - self.loop.time()):
                self._spawn(Attempt(Delivery(self._channel, message)).report(*RELEASE))
                continue
            self._lease(message)

    async def _take_slot(self, timeout: float) -> bool:
        async def take() -> None:
            await self._intake.wait_for_slots()
            self.slots += 1

        await asyncio.wait([taking := asyncio.create_task(take())], timeout=timeout)
        return not taking.cancel()

    def _lease(self, message: Message) -> Lease:
        lease = self._admit(self._feed, message)
        assert isinstance(lease, Lease)

        async def work() -> None:
            if self._is_draining:
                self._release(1)  # `_work_on` gives the job back, and other lanes need the slot.
            try:
                await self._work_on(self._feed, lease)
            finally:
                lease.reported.set_result(None)

        self._spawn(work())
        return lease

    def _release(self, count: int) -> None:
        if count:
            self.slots -= count
            self._intake.changed.set()

    def _fail(self, error: BaseException) -> None:
        super()._fail(error)
        self._has_started.set()
