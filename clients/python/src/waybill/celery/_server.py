"""What all of kombu's connections to one server share in a process."""

import functools
import os
import sys
import threading
from typing import Any
from urllib.parse import quote

from msgspec.json import encode

from .._channel import BlockingChannel, Channel, QueueSpec
from .._client import Client, pod_queue
from .._errors import Rejected, Unavailable
from .._transport import block
from .._wire import Fields, log
from ._envelope import label_of, name_of
from ._mailbox import Mailbox, Topics
from ._routes import Routes
from ._sightings import Sightings

# The states of a job that is in its queue, as kombu sees it.
QUEUED = ("scheduled", "retrying", "waiting")


class Sender(BlockingChannel):
    """Each thread makes its own request. At Celery's pace, sharing one costs more than it saves."""

    _doubt = "the task may have been stored"

    def _begin(self, operation: str) -> threading.Lock:
        (lock := threading.Lock()).acquire()
        return lock


@functools.lru_cache(maxsize=1024)
def sender_of(channel: Channel) -> Sender:
    return Sender(channel.queue, channel.transport, channel._find)


class Server:
    def __init__(self, client: Client) -> None:
        self.client, self.routes, self.topics = client, Routes(self._serves), Topics(client)
        # The back end rpc:// declares its queue on one connection, and reads it on others.
        self.reply_queues: dict[str, Mailbox] = {}
        self.sightings = Sightings()
        self.has_worker = False

    def channel(self, queue: str, is_blocking: bool = True) -> Channel:
        return self.client._channel(QueueSpec(name_of(queue)), is_blocking)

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
            return block(channel.repeat(call, channel.timeout) if is_patient else call(timeout=2))
        except Rejected as error:
            if error.code.endswith("NOT_FOUND"):
                return {}
            raise


def server_of(connection: Any) -> Server:
    """The parts that the URL of kombu's connection lacks come from the library's variables."""
    endpoint, host, tls = None, connection.hostname, connection.ssl
    if host:
        endpoint = f"{f'[{host}]' if ':' in host else host}:{connection.port or 8081}"
    if tls:
        endpoint = endpoint or os.environ.get("WAYBILL_ENDPOINT") or "127.0.0.1:8081"
        endpoint = f"https://{endpoint.rpartition('://')[2]}"
    return shared_server(
        os.getpid(),
        endpoint=endpoint,
        access_key=connection.userid,
        secret_key=connection.password,
        tls_ca=(tls.get("ca_certs") or tls.get("ssl_ca_certs")) if isinstance(tls, dict) else None,
        namespace=connection.virtual_host.strip("/") or None,
        timeout=connection.transport_options.get("timeout", 30),
    )


@functools.cache
def shared_server(_process: int, **settings: Any) -> Server:
    if (namespace := settings["namespace"] or "").isdecimal():
        log.warning(
            "the /%s in the broker's URL selects a namespace, which has queues of its own; "
            "if it is left from Redis, remove it in senders and workers",
            namespace,
        )
    client = Client(**settings)
    client._ca_setting = 'broker_use_ssl["ca_certs"]'
    if is_celery_program():
        client._follow_pod(pod_queue()[1])
    return Server(client)


def is_celery_program() -> bool:
    """Returns whether this is a worker, or a `celery` command such as beat or a probe's ping.

    Another program in a labelled pod may send tasks that have nothing to do with the pod's queue.
    """
    return "celery.bin.celery" in sys.modules or "celery.apps.worker" in sys.modules


def is_waybill(connection: Any) -> bool:
    return bool(connection.transport.driver_type == "waybill")
