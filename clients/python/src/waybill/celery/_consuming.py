"""The half of kombu's channel that consumes and acknowledges."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import asyncio
import atexit
import concurrent.futures
import functools
import os
from collections.abc import Callable
from typing import Any, Protocol

from kombu.transport import virtual

from .._attempt import Outcome
from .._errors import Unavailable
from .._outcomes import Fail, nack_for
from .._wire import Fields, log
from . import _loop
from ._envelope import CHECKPOINT, to_message
from ._intake import ACK, RELEASE, Intake, Lane, Lease
from ._mailbox import Mailbox
from ._server import Server

Callback = Callable[[Any], object]


class Owner(Protocol):
    """A Celery worker, as the channel of its tasks sees it."""

    def capacity(self) -> int: ...
    def patience(self) -> float: ...
    def on_consume(self, queue: str, settings: Fields) -> None: ...
    def on_pod_deleted(self) -> None: ...


class Message(virtual.Message):
    lease: Lease | None = None
    mailbox: Mailbox | None = None


class ConsumingChannel(virtual.Channel):
    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self.owner: Owner | None = None
        self._transport, self._process = connection, os.getpid()
        self._prefetch, self._intake = 0, Intake(self._limit, self._on_pod_deleted)
        self._unacked: dict[str, Message] = {}
        self._cancellers: dict[str, Callable[[], object]] = {}
        self._getters: dict[str, Lane] = {}

    @property
    def server(self) -> Server:
        server: Server = self._transport.server
        return server

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        # Celery asks for more than it can run, as for each task with an `eta`.
        self._prefetch = self.owner.capacity() if self.owner else prefetch_count
        _loop.soon(self._intake.changed.set)

    def on_drain(self) -> None:
        if self._intake.lanes and not self._prefetch:
            _loop.soon(self._intake.changed.set)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callback, consumer_tag: str, **_: Any
    ) -> None:
        inbox, is_cancelled = self._transport.inbox, False

        def deliver(source: Lease | Mailbox) -> bool:
            if is_cancelled or not (message := self._open(source, queue, no_ack)):
                return False
            callback(message)
            return True

        def post(source: Lease | Mailbox) -> None:
            if not is_cancelled:
                inbox.post(functools.partial(deliver, source))

        stop: Callable[[], object]
        if mailbox := self._mailbox(queue):
            stop = _loop.start(mailbox.listen(functools.partial(post, mailbox))).cancel
        else:
            lane, settings = self._add_lane(queue, post)
            stop = functools.partial(_loop.soon, lane.leave)
            if self.owner:
                self.owner.on_consume(queue, settings)

        def cancel() -> None:
            nonlocal is_cancelled
            is_cancelled = True
            stop()

        self._cancellers[consumer_tag] = cancel

    def basic_cancel(self, consumer_tag: str, **_: Any) -> None:
        if (cancel := self._cancellers.pop(consumer_tag, None)) and self._process == os.getpid():
            cancel()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Message | None:
        if mailbox := self._mailbox(queue):
            _loop.run(mailbox.catch_up())
            return self._open(mailbox, queue, no_ack)
        if queue not in self._getters:
            self._getters[queue] = self._add_lane(queue, None)[0]
        timeout = self.server.client._timeout
        try:
            while lease := _loop.run(asyncio.wait_for(self._getters[queue].get(), timeout)):
                if message := self._open(lease, queue, no_ack):
                    return message
        except asyncio.TimeoutError:
            # The session may have a job whose response was lost.
            _loop.soon(self._getters.pop(queue).leave)
            raise Unavailable(f"no response for queue {queue}; check the server") from None
        return None

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        tags = list(self._unacked) if multiple and delivery_tag in self._unacked else [delivery_tag]
        for tag in tags[: tags.index(delivery_tag) + 1]:
            self.settle(tag, ACK)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        failure = nack_for(Fail("its consumer has rejected it"))
        again = failure | {"retry": True, "delayMs": 0}
        self.settle(delivery_tag, ("nack", again if requeue else failure), requeue)

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._unacked):
            self.settle(tag, RELEASE, requeue=True)

    def settle(self, delivery_tag: str, outcome: Outcome, requeue: bool = False) -> None:
        message = self._unacked.pop(delivery_tag, None)
        if message and message.lease:
            message.lease.settle(outcome)
            if not self.owner:  # Its next call may rely on the outcome.
                concurrent.futures.wait([message.lease.reported], self.server.client._timeout)
        elif message and message.mailbox and requeue:
            message.mailbox.put_back(message._raw)

    def close(self) -> None:
        for tag in list(self._cancellers):
            self.basic_cancel(tag)
        # A forked child must leave its parent's jobs alone.
        if self._intake.lanes and self._process == os.getpid():
            patience = self.owner.patience() if self.owner else self.server.client._timeout
            _loop.run(self._intake.close(patience))
        atexit.unregister(self.close)
        self._unacked.clear()
        super().close()

    def _limit(self) -> int:
        """Without a prefetch count, a consumer gets one more message whenever it waits for one."""
        return self._prefetch or len(self._unacked) + int(self._transport.is_draining)

    def _on_pod_deleted(self) -> None:
        if self.owner:
            self.owner.on_pod_deleted()

    def _mailbox(self, queue: str) -> Mailbox | None:
        mailboxes: dict[str, Mailbox] = self._transport.mailboxes
        return mailboxes.get(queue) or self.server.reply_queues.get(queue)

    def _add_lane(
        self, queue: str, hand_over: Callable[[Lease], None] | None
    ) -> tuple[Lane, Fields]:
        inbox = self._transport.inbox

        def throw(error: Exception) -> bool:
            raise error

        async def add() -> tuple[Lane, Fields]:
            channel = self.server.channel(queue, is_blocking=False)
            lane = Lane(self.server.client, channel, self._intake, hand_over)
            self._intake.add(lane, lambda error: inbox.post(functools.partial(throw, error)))
            # The wait also keeps Celery from forking while the session's process starts.
            return lane, await lane.started()

        atexit.unregister(self.close)
        atexit.register(self.close)
        return _loop.run(add())

    def _open(self, source: Lease | Mailbox, queue: str, no_ack: bool) -> Message | None:
        message = None
        if isinstance(source, Lease):
            message = self._open_job(source, queue)
        elif raw := source.take():
            message = Message(raw, channel=self)
            message.mailbox = source
        if message:
            self._unacked[tag := str(message.delivery_tag)] = message
            self.on_drain()
            if no_ack:
                self.basic_ack(tag)
        return message

    def _open_job(self, lease: Lease, queue: str) -> Message | None:
        lease.is_delivered = True
        if lease.job.stopping:
            lease.settle_stopped()
        if lease.is_settled or lease.is_overflow:
            return None
        try:
            raw = to_message(lease.delivery.message.to_fields(), queue)
            raw["properties"]["delivery_tag"] = lease.handle
            if checkpoint := raw["properties"].pop(CHECKPOINT, None):
                lease.inherit(checkpoint)
            if lease.job.attempt > 1:
                raw["properties"]["delivery_info"]["redelivered"] = True
            message = Message(raw, channel=self)
        except Exception as error:
            log.error("%s is not a valid message: %r", lease, error)
            lease.settle(("nack", nack_for(Fail(f"it is not a valid message: {error!r}"))))
            return None
        message.lease = lease
        self._transport.on_delivery()
        return message
