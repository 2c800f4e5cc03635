"""The transport for kombu, and the half of its channel that declares and publishes."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import contextlib
import functools
import math
import os
import time
import uuid
from collections.abc import Callable
from typing import Any

from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import ChannelError, OperationalError
from kombu.transport import base, virtual

from .._errors import Rejected, Unavailable
from .._outcomes import Stopped
from .._transport import block
from .._wire import Fields
from . import _current, _groups, _loop, _options, _successors
from ._consuming import ConsumingChannel
from ._envelope import CHECKPOINT, PREFIX, to_job
from ._mailbox import Mailbox, to_transient
from ._routes import BROADCASTS, REPLIES, UUID
from ._server import Server, server_of

FULL_TIMEOUT_S = 600
# kombu repeats a failed publish with the same properties, in which this one keeps the job's id.
FAILED_ID = "waybill_failed_id"


class Channel(ConsumingChannel):
    supports_fanout = True

    def exchange_declare(
        self, exchange: str | None = None, type: str = "direct", *args: Any, **options: Any
    ) -> None:
        super().exchange_declare(exchange, type, *args, **options)
        if exchange and not options.get("passive"):
            self.server.routes.exchange_types[exchange] = type

    def prepare_queue_arguments(self, arguments: Fields, **options: Any) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """The first send or receive creates the job queue, since a binding may yet rule it out."""
        queue, routes = queue or f"amq.gen-{uuid.uuid4()}", self.server.routes
        is_temporary = options.get("auto_delete") or options.get("exclusive")
        size: int | None = 0
        if mailbox := self._mailbox(queue):
            size = len(mailbox.unread)
        elif passive:
            if (size := self.server.size(queue)) is None and queue not in routes.arguments:
                raise ChannelError(f"NOT_FOUND - no queue {queue!r}", (50, 10), "declare", "404")
        elif queue.endswith(".pidbox"):
            pass
        elif is_temporary and UUID.search(queue):
            self.server.reply_queues[queue] = Mailbox(self.server.topics, REPLIES, queue)
        else:
            routes.arguments[queue] = options.get("arguments") or {}
            # A sender may lack the permission to count, and an outage is for its send to handle.
            with contextlib.suppress(Rejected, Unavailable):
                size = self.server.size(queue, is_patient=False)
        return queue_declare_ok_t(queue, size or 0, 0)

    def queue_bind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        exchange, mailboxes = exchange or "amq.direct", self._transport.mailboxes
        if not (topic := self.server.routes.topic_of(exchange)):
            self.server.routes.bind(exchange, routing_key, queue)
            return
        address = routing_key if topic == REPLIES else exchange
        if queue not in mailboxes:
            self.server.reply_queues.pop(queue, None)
            mailboxes[queue] = Mailbox(self.server.topics, topic, address)
        if mailboxes[queue].address != address:
            raise ChannelError(f"{queue} has a fanout exchange; use another queue for {exchange}")
        mailboxes[queue].patterns.add(routing_key)

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        self.server.routes.unbind(queue, exchange or "amq.direct", routing_key)

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any
    ) -> None:
        """Empties and unbinds a job queue. Only an administrator can delete it."""
        server = self.server
        if not (self._transport.mailboxes.pop(queue, None) or server.reply_queues.pop(queue, None)):
            if if_empty and server.size(queue):
                return
            self.queue_purge(queue)
        server.routes.unbind(queue)

    def queue_purge(self, queue: str, **_: Any) -> int:
        if mailbox := self._mailbox(queue):
            return sum(1 for _ in iter(mailbox.take, None))
        return self.server.purge(queue)

    def basic_publish(self, message: Fields, exchange: str, routing_key: str, **_: Any) -> None:
        properties, tag = message["properties"], os.urandom(16).hex()
        body, encoding = self.encode_body(message["body"], self.body_encoding)
        message["body"] = body
        properties.update(body_encoding=encoding, delivery_tag=tag)
        properties["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        if self.server.prefix:
            properties[PREFIX] = self.server.prefix
        failed_id = properties.pop(FAILED_ID, None)
        identity: Fields = {"messageId": failed_id or tag}
        if failed_id:
            identity["once"] = True
        try:
            self._publish(message, exchange, routing_key, identity)
        except Unavailable as error:
            # `once` needs all brokers. An exchange may have passed the message to another queue.
            if failed_id or exchange or not error._had_no_effect:
                properties[FAILED_ID] = identity["messageId"]
            raise

    def _persist[T](self, send: Callable[[], T]) -> T:
        full_since = time.monotonic()
        while True:
            try:
                return send()
            except Unavailable as error:
                # An error would fail a task that has done its work, and only sends the next.
                if not _current.is_in_task():
                    raise
                # Not every pool can interrupt a task, and a full queue may need this one's slot.
                if reason := _current.current().stopping:
                    raise Stopped(reason) from None
                if not error._is_full:
                    full_since = time.monotonic()
                elif time.monotonic() - full_since >= (limit := self._transport.full_timeout):
                    raise OperationalError(
                        f"the task gives up its slot after {limit:g} s without room for a send "
                        f"(full_timeout in broker_transport_options): {error}"
                    ) from error
            except Rejected as error:
                raise OperationalError(str(error)) from error

    def _publish(self, message: Fields, exchange: str, key: str, identity: Fields) -> None:
        routes, topics = self.server.routes, self.server.topics
        if (topic := exchange and routes.topic_of(exchange)) == BROADCASTS:
            return self._send_transient(BROADCASTS, to_transient(exchange, message) | identity)
        if topic:
            return topics.post(topic, key if topic == REPLIES else exchange, message)
        queues = self._persist(lambda: self._route(exchange, key))
        if not (queues or self.deadletter_queue):
            raise OperationalError(
                f"this process knows no queue for exchange {exchange!r} and routing key {key!r}; "
                "declare the queue in the sender too, as in task_queues"
            )
        for queue in queues or [str(self.deadletter_queue)]:
            if "task" not in message["headers"] and routes.is_reply_queue(queue):
                self._send_transient(REPLIES, to_transient(queue, message) | identity)
            else:
                self._send_job(queue, message, identity)

    def _route(self, exchange: str, key: str) -> set[str]:
        if not exchange:
            return {key}

        routes, shared = self.server.routes, self.server.shared

        async def look() -> set[str]:
            return routes.queues(exchange, key, shared.bindings())

        return block(self.server.channel("celery").repeat(look, self.server.patience()))

    def _send_transient(self, topic: str, fields: Fields) -> None:
        is_patient = self.server.patience() > 0
        self._persist(lambda: _loop.run(self.server.topics.send(topic, fields, is_patient)))

    def _send_job(self, queue: str, message: Fields, identity: Fields) -> None:
        channel = self.server.sender(queue)
        arguments = self.server.routes.arguments_of(queue)
        settings = channel._settings or self._persist(
            lambda: block(channel.repeat(channel.declare, channel.timeout))
        )
        if checkpoint := _current.checkpoint_for(message["headers"]):
            message["properties"][CHECKPOINT] = checkpoint
        job = to_job(message, arguments, self._transport.options, settings["ordered"])
        if _current.is_in_task():
            job["properties"] |= _current.inherited()
            identity = _successors.identify(message["headers"], channel) or identity
        job |= identity
        with _groups.whole() as group:
            is_stored = self._persist(lambda: group.send(channel, job, self._persist))
        if is_stored and "keys" in job:
            self.server.sightings[job["keys"]] = queue


class Transport(virtual.Transport):
    Channel = Channel
    driver_type = driver_name = "waybill"
    # Only connecting and publishing raise it: a consumer waits through an outage.
    connection_errors: Any = (*virtual.Transport.connection_errors, Unavailable)
    recoverable_connection_errors = connection_errors
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.mailboxes: dict[str, Mailbox] = {}
        self.options: Fields = client.transport_options
        self.full_timeout = float(self.options.get("full_timeout", FULL_TIMEOUT_S))
        self.is_draining = False
        self._hub: Any = None
        self._process = os.getpid()
        # kombu clears `client` at a close, and a forked child needs a server of its own.
        self._find_server = functools.cache(lambda _process: server_of(client))

    @property
    def server(self) -> Server:
        return self._find_server(os.getpid())

    @functools.cached_property
    def inbox(self) -> _loop.Inbox:
        return _loop.Inbox()

    @property
    def default_connection_params(self) -> Fields:
        """kombu's `localhost` would hide `WAYBILL_ENDPOINT`."""
        return {}

    def establish_connection(self) -> Any:
        _options.check(self.options)
        if not (self.server.has_worker or _current.is_in_task()):
            self.server.probe()
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        self.mailboxes.clear()
        if inbox := vars(self).pop("inbox", None):
            if self._hub and self._process == os.getpid():
                self._hub.remove(inbox.bell)
            inbox.close()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub, self.is_draining = loop, True
        loop.add_reader(self.inbox.bell, self.inbox.deliver)

    def on_delivery(self) -> None:
        self.is_draining = self._hub is not None

    def drain_events(self, connection: Any, timeout: float | None = None, **_: Any) -> None:
        inbox, deadline = self.inbox, time.monotonic() + (math.inf if timeout is None else timeout)
        self.is_draining = True
        for channel in self.channels or ():
            channel.on_drain()
        # A caller that has timed out still counts as waiting, or short waits would get nothing.
        while not inbox.deliver(min(max(deadline - time.monotonic(), 0), 60)):
            if time.monotonic() >= deadline:
                raise TimeoutError("timed out")
