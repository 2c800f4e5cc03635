"""What all of kombu's connections to one server share in a process."""

# mypy: allow-untyped-calls, disable-error-code="import-untyped"
import functools
import os
import sys
import threading
import time
from typing import Any
from urllib.parse import quote

from kombu.utils.url import parse_url
from msgspec.json import encode

from .._channel import BlockingChannel, Channel, QueueSpec
from .._client import Client, pod_queue
from .._errors import Rejected, Unavailable
from .._transport import block
from .._wire import Fields, log
from ._envelope import label_of, name_of
from ._mailbox import Mailbox, Topics
from ._options import warn_once
from ._routes import Routes
from ._shared import Shared
from ._sightings import Sightings

# The states of a job that is in its queue, as kombu sees it.
QUEUED = ("scheduled", "retrying", "waiting")


class Sender(BlockingChannel):
    """Each thread makes its own request. At Celery's pace, sharing one costs more than it saves."""

    _doubt = "the task may have been stored"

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
                await self.transport.pause(error, since, self.transport.endpoint.timeout)


@functools.lru_cache(maxsize=1024)
def sender_of(channel: Channel, patience: float) -> Sender:
    sender = Sender(channel.queue, channel.transport, channel._find)
    sender.timeout = patience
    return sender


class Server:
    def __init__(self, client: Client, is_patient: bool) -> None:
        self.client = client
        self.shared = Shared(client)
        self.routes = Routes(self._serves, self.shared)
        self.topics = Topics(client)
        # The back end rpc:// declares its queue on one connection, and reads it on others.
        self.reply_queues: dict[str, Mailbox] = {}
        self.sightings = Sightings()
        self.has_worker = False
        self._is_patient = is_patient

    def channel(self, queue: str, is_blocking: bool = True) -> Channel:
        return self.client._channel(QueueSpec(name_of(queue)), is_blocking)

    def patience(self, is_in_task: bool = False) -> float:
        """Outside a worker, Celery's retry policy decides how long a send waits in an outage."""
        return self.client._timeout if is_in_task or self.has_worker or self._is_patient else 0

    def sender(self, queue: str, is_in_task: bool = False) -> Channel:
        return sender_of(self.channel(queue), self.patience(is_in_task))

    def probe(self) -> None:
        """Raises `Unavailable` unless the server accepts connections."""
        block(self.channel("celery").transport._connect()).close()

    def size(self, queue: str, is_patient: bool = True) -> int | None:
        """Returns None if the queue does not exist."""
        response = self._call(queue, "GET", "counts", is_patient=is_patient)
        return sum(response["counts"][state] for state in QUEUED) if response else None

    def find_task(self, queue: str, id: str, is_patient: bool = True) -> Fields:
        """Returns the status of a task's newest job, or nothing."""
        path = f"keys/{quote(label_of(id), safe='')}"
        return self._call(queue, "GET", path, is_patient=is_patient)

    def cancel_task(self, queue: str, id: str) -> bool:
        is_queued = self.find_task(queue, id).get("state") in QUEUED
        return is_queued and self.cancel_queued(queue, key=label_of(id)) > 0

    def cancel_queued(self, queue: str, **selection: object) -> int:
        """Cancels the selected jobs that are not running, and returns their number."""
        count = 0
        for state in QUEUED:
            fields = {"state": state, **selection}
            while response := self._call(queue, "POST", "cancel", encode(fields)):
                if away := response.get("unavailable"):
                    raise Unavailable(f"not all brokers have cancelled; repeat the call: {away}")
                count += response["jobs"]
                if "next" not in response:
                    break
                fields["cursor"] = response["next"]
        return count

    def _serves(self, app: Any) -> bool:
        connection = app.connection_for_write()
        return is_waybill(connection) and server_of(connection) is self

    def _call(
        self, queue: str, method: str, path: str, body: bytes = b"", is_patient: bool = True
    ) -> Fields:
        channel = self.channel(queue)
        call = functools.partial(channel.transport.call, method, f"{channel.path}/{path}", body)
        try:
            return block(channel.repeat(call, self.patience()) if is_patient else call(timeout=2))
        except Rejected as error:
            if error.code.endswith("NOT_FOUND"):
                return {}
            raise


def server_of(connection: Any, heeds_prefix: bool = True) -> Server:
    """The parts that the URL of kombu's connection lacks come from the library's variables."""
    endpoint, tls, options = None, connection.ssl, connection.transport_options
    addresses = addresses_of(connection)
    if addresses:
        host, port = addresses[0]
        endpoint = f"{f'[{host}]' if ':' in host else host}:{port}"
    if tls:
        endpoint = endpoint or os.environ.get("WAYBILL_ENDPOINT") or "127.0.0.1:8081"
        endpoint = f"https://{endpoint.rpartition('://')[2]}"
    prefix = options.get("global_keyprefix") if heeds_prefix else None
    return shared_server(
        os.getpid(),
        tuple(addresses[1:]),
        "timeout" in options,
        endpoint=endpoint,
        access_key=connection.userid,
        secret_key=connection.password,
        tls_ca=(tls.get("ca_certs") or tls.get("ssl_ca_certs")) if isinstance(tls, dict) else None,
        namespace=namespace_of(connection.virtual_host.strip("/"), prefix),
        timeout=options.get("timeout", options.get("socket_timeout") or 30),
    )


def addresses_of(connection: Any) -> list[tuple[str, int]]:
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


def namespace_of(in_url: str, prefix: str | None) -> str | None:
    """Redis's `global_keyprefix` keeps applications apart, as a namespace does."""
    if not prefix:
        return in_url or None
    name = name_of(prefix.rstrip(":") or prefix)
    if in_url.isdecimal():  # The number of Redis's database.
        return f"{in_url}-{name}"
    of_pod = pod_queue()[0] if is_celery_program() else ""
    stated = in_url or os.environ.get("WAYBILL_NAMESPACE") or of_pod
    if stated and stated != name:
        warn_once(f"global_keyprefix has no effect, since the namespace {stated} takes its place")
    return stated or name


@functools.cache
def shared_server(
    _process: int, fallbacks: tuple[tuple[str, int], ...], is_patient: bool, **settings: Any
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
    if is_celery_program():
        client._follow_pod(pod_queue()[1])
    return Server(client, is_patient)


def is_celery_program() -> bool:
    """Returns whether this is a worker, or a `celery` command such as beat or a probe's ping.

    Another program in a labelled pod may send tasks that have nothing to do with the pod's queue.
    """
    return "celery.bin.celery" in sys.modules or "celery.apps.worker" in sys.modules


def is_waybill(connection: Any) -> bool:
    return bool(connection.transport.driver_type == "waybill")
