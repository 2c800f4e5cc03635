"""What all of kombu's connections to one server share in a process."""

# mypy: allow-untyped-calls, disable-error-code="import-untyped"
import functools
import os
import threading
import time
from collections.abc import MutableMapping
from typing import Any
from urllib.parse import quote

from kombu.utils.functional import LRUCache
from kombu.utils.url import parse_url

from .. import _manage
from .._channel import BlockingChannel, Channel, QueueSpec
from .._client import Client
from .._errors import Rejected, Unavailable
from .._transport import block
from .._wire import Duration, Fields, log, seconds
from ._envelope import label_of, name_of, prefix_of
from ._mailbox import Mailbox, Topics
from ._options import policy_check, warn_once
from ._routes import Routes
from ._shared import Shared, are_apart, list_all

Address = tuple[str, int]

# The states of a job that is in its queue, as kombu sees it.
QUEUED = ("scheduled", "retrying", "waiting")
TIMEOUT_S = 30
REMEMBERED_MAX = 10_000


class Sender(BlockingChannel):
    """Each thread makes its own request. At Celery's pace, sharing one costs more than it saves."""

    _doubt = "the task may have been stored"

    def __init__(self, channel: Channel, server: Server) -> None:
        super().__init__(channel.queue, channel.transport, channel._find)
        self._server = server

    @property
    def timeout(self) -> float:
        return self._server.patience()

    def _begin(self, operation: str) -> threading.Lock:
        (lock := threading.Lock()).acquire()
        return lock

    async def send(self, message: Fields, waits_for_room: bool = True) -> str:
        """Even a sender without patience for an outage waits for room in a full queue."""
        since = time.monotonic()
        while True:
            try:
                return await super().send(message, waits_for_room=False)
            except Unavailable as error:
                if not (waits_for_room and error._is_full):
                    raise
                await self.transport.pause(error, since, self._server._patience)


sender_of = functools.lru_cache(maxsize=1024)(Sender)


class Server:
    def __init__(self, client: Client, patience: Duration, prefix: str) -> None:
        self.client = client
        self.prefix = prefix
        self._patience = seconds(patience)
        self.shared = Shared(client, prefix)
        self.routes = Routes(self._serves, self.shared)
        self.topics = Topics(client, self._patience)
        # The back end rpc:// declares its queue on one connection, and reads it on others.
        self.reply_queues: MutableMapping[str, Mailbox] = LRUCache(REMEMBERED_MAX)
        # By a task's key, the queue in which it was seen unfinished. Only such a task can be
        # missed: any other may not be sent yet, or be on another broker.
        self.sightings: MutableMapping[str, str] = LRUCache(REMEMBERED_MAX)
        self.has_worker = False

    def channel(self, queue: str, is_blocking: bool = True) -> Channel:
        return self.client._channel(QueueSpec(name_of(queue)), is_blocking)

    def patience(self) -> float:
        """Returns how long a call waits in an outage before Celery sees an error."""
        follows_policy = policy_check.get()
        return 0 if not self.has_worker and follows_policy() else self._patience

    def sender(self, queue: str) -> Channel:
        return sender_of(self.channel(queue), self)

    def probe(self) -> None:
        """Raises `Unavailable` unless the server accepts connections."""
        block(self.channel("celery").transport._connect()).close()

    def size(self, queue: str, is_patient: bool = True) -> int | None:
        """Returns None if the queue does not exist."""
        response = self._read(queue, "counts", is_patient)
        return sum(response["counts"][state] for state in QUEUED) if response else None

    def find_task(self, queue: str, id: str, is_patient: bool = True) -> Fields:
        """Returns the status of a task's newest job, or nothing."""
        return self._read(queue, f"keys/{quote(label_of(id), safe='')}", is_patient)

    def cancel_task(self, queue: str, id: str) -> bool:
        is_queued = self.find_task(queue, id).get("state") in QUEUED
        return is_queued and self.cancel_queued(queue, key=label_of(id)) > 0

    def purge(self, queue: str) -> int:
        """Leaves the tasks of other prefixes."""
        if self.size(queue) is None:
            return 0
        if not self.prefix:
            return self.cancel_queued(queue)
        channel, count = self.sender(queue), 0
        for state in QUEUED:
            query = {"state": state, "include": "message", "max": 200}
            for job in list_all(channel, f"{channel.path}/jobs", "jobs", query):
                id = job["messageId"]
                if "message" not in job:  # A page has only so much room for messages.
                    record = block(_manage.read_record(channel, id))
                    job.update(record or {})
                if not are_apart(self.prefix, prefix_of(job.get("message", {}))):
                    count += block(channel.cancel_unfinished(id))
        return count

    def cancel_queued(self, queue: str, **selection: object) -> int:
        """Cancels the selected jobs that are not running, and returns their number."""
        channel = self.sender(queue)
        selections = ({"state": state, **selection} for state in QUEUED)
        return sum(block(_manage.change(channel, "cancel", fields)) for fields in selections)

    def _serves(self, app: Any) -> bool:
        connection = app.connection_for_write()
        return is_waybill(connection) and server_of(connection) is self

    def _read(self, queue: str, path: str, is_patient: bool) -> Fields:
        channel = self.channel(queue)
        call = functools.partial(channel.transport.call, "GET", f"{channel.path}/{path}")
        try:
            return block(channel.repeat(call, self.patience()) if is_patient else call(timeout=2))
        except Rejected as error:
            if error.code.endswith("NOT_FOUND"):
                return {}
            raise


def server_of(connection: Any) -> Server:
    """The parts that the URL of kombu's connection lacks come from the library's variables."""
    endpoint, tls, options = None, connection.ssl, connection.transport_options
    addresses = addresses_of(connection)
    if addresses:
        host, port = addresses[0]
        endpoint = f"{f'[{host}]' if ':' in host else host}:{port}"
    if tls:
        endpoint = endpoint or os.environ.get("WAYBILL_ENDPOINT") or "127.0.0.1:8081"
        endpoint = f"https://{endpoint.rpartition('://')[2]}"
    return shared_server(
        os.getpid(),
        tuple(addresses[1:]),
        options.get("timeout", TIMEOUT_S),
        str(options.get("global_keyprefix") or ""),
        endpoint=endpoint,
        access_key=connection.userid,
        secret_key=connection.password,
        tls_ca=(tls.get("ca_certs") or tls.get("ssl_ca_certs")) if isinstance(tls, dict) else None,
        namespace=connection.virtual_host.strip("/") or None,
        timeout=options.get("timeout", options.get("socket_timeout") or TIMEOUT_S),
    )


def addresses_of(connection: Any) -> list[Address]:
    """The library fails over below Celery, which would drop a worker's tasks to reconnect."""
    if not connection.hostname:
        return []
    own = ("waybill", connection.userid, connection.password, connection.virtual_host.strip("/"))
    addresses = []
    for url in map(parse_url, filter(lambda text: "://" in text, connection.alt)):
        other = (url["transport"], url["userid"], url["password"], url["virtual_host"] or "")
        if url["hostname"] and other == own:
            addresses.append((url["hostname"], url["port"] or 8081))
    if len(addresses) < len(connection.alt):
        warn_once("a running worker fails over only to URLs that differ in host and port alone")
    address = connection.hostname, connection.port or 8081
    return addresses if address in addresses else [address, *addresses]


@functools.cache
def shared_server(
    _process: int, fallbacks: tuple[Address, ...], patience: Duration, prefix: str, **settings: Any
) -> Server:
    if (namespace := settings["namespace"] or "").isdecimal():
        log.warning(
            "the /%s in the broker's URL selects a namespace, which has queues of its own; "
            "if it is left from Redis, remove it in senders and workers",
            namespace,
        )
    client = Client(**settings)
    client._ca_setting = 'broker_use_ssl["ca_certs"]'
    client._fallbacks = fallbacks
    return Server(client, patience, prefix)


def is_waybill(connection: Any) -> bool:
    return bool(connection.transport.driver_type == "waybill")
