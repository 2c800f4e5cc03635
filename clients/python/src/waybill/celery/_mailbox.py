"""Broadcasts, replies and events. They are read without a group, so a listener leaves nothing."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import asyncio
import atexit
import concurrent.futures
import contextlib
import os
import time
from collections import deque
from collections.abc import Callable
from urllib.parse import quote, urlencode

from kombu.utils.json import dumps, loads
from msgspec.json import encode

from .._channel import POLL_S, AsyncChannel, QueueSpec
from .._client import Client
from .._errors import Error, Rejected, Unavailable, is_invalid, is_queue_missing
from .._transport import Transport
from .._wire import Fields, log, millis
from . import _loop
from ._envelope import label_of
from ._routes import EVENTS, matches

UNREAD_MAX, UNSENT_MAX = 1000, 10_000
FLUSH_S, REFUSED_PAUSE_S = 5, 60
# Celery's default for `control_queue_ttl`.
COMMAND_AGE_MAX_S = 300


class Topic(AsyncChannel):
    """A plain topic, which its first send creates."""

    async def declare(self) -> Fields:
        return {}

    async def send_as_is(self, message: Fields) -> None:
        """Makes one try."""
        await self._submit("send", encode(message))

    def _note_missing(self, error: Error) -> Error:
        return error


class Topics:
    """The plain topics of a server. Its coroutines run on the background loop."""

    def __init__(self, client: Client, patience: float) -> None:
        self._client, self._process = client, os.getpid()
        self._patience = patience
        self._topics: dict[tuple[Transport, str], Topic] = {}
        self._unsent: set[concurrent.futures.Future[None]] = set()
        self._warned: set[type] = set()
        self._refused_until: dict[str, float] = {}
        atexit.register(self.flush)

    def get(self, name: str) -> Topic:
        usual = self._client._channel(QueueSpec("celery"), is_blocking=False).transport
        if (usual, name) not in self._topics:
            self._topics[usual, name] = Topic(QueueSpec(quote(name)), usual, self._client._channel)
            self._topics[usual, name].timeout = self._patience
        return self._topics[usual, name]

    async def send(self, topic: str, fields: Fields, is_patient: bool = True) -> None:
        channel = self.get(topic)
        try:
            await (channel.send(fields) if is_patient else channel.send_as_is(fields))
        except Rejected as error:
            raise advise(error, topic) from None

    def post(self, topic: str, address: str, message: Fields) -> None:
        """Sends in the background, so that no event holds up a worker during an outage."""

        async def send() -> None:
            try:
                await self.send(topic, to_transient(address, message))
                self._warned.discard(Unavailable)
            except Error as error:
                self.warn(error)
                if isinstance(error, Rejected) and not is_invalid(error):
                    self._refused_until[topic] = time.monotonic() + REFUSED_PAUSE_S

        if time.monotonic() < self._refused_until.get(topic, 0):
            return  # The server would log each heartbeat that it refuses.
        if len(self._unsent) >= UNSENT_MAX:
            self.warn(Unavailable(f"{UNSENT_MAX} events wait for the server"))
        else:
            self._unsent.add(sending := _loop.start(send()))
            sending.add_done_callback(self._unsent.discard)

    def flush(self) -> None:
        if self._unsent and self._process == os.getpid():
            concurrent.futures.wait(self._unsent.copy(), FLUSH_S)

    def warn(self, error: Error) -> None:
        if type(error) not in self._warned:
            self._warned.add(type(error))
            log.warning("tasks run, but Celery's remote control or events do not work: %s", error)


def to_transient(address: str, message: Fields) -> Fields:
    return {"tag": label_of(address), "body": dumps(message)}


def advise(error: Rejected, topic: str) -> Rejected:
    if is_queue_missing(error):
        command = f"waybill topic create {topic} --queues 1 --retention 1h"
        return Rejected(f"{error}; run `{command}`", error.code)
    return error


class Mailbox:
    """A temporary queue, which gets the messages to one address from its creation on."""

    def __init__(self, topics: Topics, topic: str, address: str) -> None:
        self.unread: deque[Fields] = deque()
        self.patterns: set[str] = set()
        self.address = address
        self._topics, self._topic, self._cursor = topics, topic, "end"
        self._on_message: Callable[[], None] | None = None
        try:
            _loop.run(self.fetch())
        except Error as error:
            topics.warn(error)

    async def fetch(self, wait_s: float = 0) -> None:
        topic, cursor = self._topics.get(self._topic), self._cursor
        query = {"after": cursor, "filter": label_of(self.address), "waitMs": millis(wait_s)}
        path = f"topics/{topic.queue.name}/messages?{urlencode(query)}"
        try:
            response = await topic.repeat(
                lambda: topic.transport.call("GET", path, timeout=wait_s + topic.timeout),
                topic.timeout,
            )
        except Rejected as error:
            raise advise(error, self._topic) from None
        if self._cursor != cursor:
            return  # Another read has got these messages.
        self._cursor = response["cursor"]
        if response.get("missed"):
            log.warning("messages for %s may have expired before they were read", self.address)
        for stored in sorted(response["messages"], key=lambda it: it["storeTimestamp"]):
            try:
                self._admit(stored)
            except (ValueError, LookupError, TypeError) as error:
                log.warning("ignoring an invalid message in %s: %r", self._topic, error)

    async def catch_up(self) -> None:
        """Reads up to the next message or the end. One read examines only a part of the topic."""
        cursor, deadline = "", time.monotonic() + 1
        while not self.unread and cursor != self._cursor and time.monotonic() < deadline:
            cursor = self._cursor
            await self.fetch()

    async def listen(self, on_message: Callable[[], None]) -> None:
        self._on_message = on_message
        for _ in range(len(self.unread)):
            on_message()
        while True:
            try:
                await (self.fetch(POLL_S) if len(self.unread) < UNREAD_MAX else asyncio.sleep(0.05))
            except Unavailable:
                continue
            except Error as error:
                self._topics.warn(error)
                await asyncio.sleep(REFUSED_PAUSE_S)

    def take(self) -> Fields | None:
        with contextlib.suppress(IndexError):
            return self.unread.popleft()
        return None

    def put_back(self, message: Fields) -> None:
        self.unread.appendleft(message)
        if self._on_message:
            self._on_message()

    def _admit(self, stored: Fields) -> None:
        message = loads(stored["body"])
        key = message["properties"]["delivery_info"]["routing_key"]
        if self._topic == EVENTS and not any(matches(it, key) for it in list(self.patterns)):
            return
        age_s = time.time() - stored["storeTimestamp"] / 1000
        if self.address.endswith(".pidbox") and age_s > COMMAND_AGE_MAX_S:
            log.warning("ignoring a remote command that is %d s old", age_s)
            return
        self.unread.append(message)
        if self._on_message:
            self._on_message()
