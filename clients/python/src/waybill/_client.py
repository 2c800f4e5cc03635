"""The address of a server, and the connections of each process and event loop."""

import asyncio
import base64
import os
import re
import weakref
from collections.abc import AsyncGenerator
from urllib.parse import quote, urlsplit

from ._channel import AsyncChannel, BlockingChannel, Channel, QueueSpec
from ._outbox import Outbox
from ._transport import Endpoint, Transport, block
from ._wire import Duration, seconds


class Client:
    """How to reach a server. It connects at its first call, and needs no closing.

    An argument that is absent then comes from its variable, such as `WAYBILL_ENDPOINT`. A call is
    repeated for up to `timeout`.
    """

    _test_endpoint: str | None = None
    _ca_setting = "tls_ca"
    _fallbacks: tuple[tuple[str, int], ...] = ()

    def __init__(
        self,
        endpoint: str | None = None,
        *,
        access_key: str | None = None,
        secret_key: str | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        timeout: Duration = 30,
        outbox_schema: str | None = None,
    ) -> None:
        self._settings = {
            "ENDPOINT": endpoint,
            "ACCESS_KEY": access_key,
            "SECRET_KEY": secret_key,
            "TLS_CA": None if tls_ca is None else os.fspath(tls_ca),
            "NAMESPACE": namespace,
            "OUTBOX_SCHEMA": outbox_schema,
        }
        self._timeout = seconds(timeout)
        if not self._timeout:
            raise ValueError("timeout must be above 0")
        self._pools: dict[asyncio.AbstractEventLoop | None, Pool] = {}
        clients.add(self)

    def _channel(self, queue: QueueSpec, is_blocking: bool) -> Channel:
        loop = None if is_blocking else asyncio.get_running_loop()
        if not (pool := self._pools.get(loop)):
            for other in list(self._pools):
                if other and other.is_closed():
                    self._pools.pop(other, None)
            pool = self._pools.setdefault(loop, Pool(Transport(self._endpoint(), is_blocking)))
        if not (channel := pool.channels.get(queue)):
            kind = BlockingChannel if is_blocking else AsyncChannel
            channel = pool.channels.setdefault(queue, kind(queue, pool.transport, self._channel))
        return channel

    def _setting(self, name: str) -> str:
        given = self._settings.get(name)
        if given is not None:
            return given
        # A pod of `staging%videos` must not reach production's queues.
        usual = pod_queue()[0] if name == "NAMESPACE" else ""
        return os.environ.get(f"WAYBILL_{name}") or usual

    def _outbox(self) -> Outbox:
        schema = self._setting("OUTBOX_SCHEMA") or "waybill"
        if not re.fullmatch(r"[a-z0-9_]{1,63}", schema):
            raise ValueError("the outbox's schema must be 1 to 63 lower-case letters, digits or _")
        return Outbox(schema, self._setting("NAMESPACE"))

    def _endpoint(self) -> Endpoint:
        def setting(name: str) -> str:
            if self._test_endpoint and name != "NAMESPACE":
                return self._test_endpoint if name == "ENDPOINT" else ""
            return self._setting(name)

        address = setting("ENDPOINT") or "127.0.0.1"
        url = urlsplit(address if "://" in address else f"//{address}")
        ports = {"": 8081, "http": 80, "https": 443}
        if url.scheme not in ports or not url.hostname or re.search(r"[@?#\s]", address):
            raise ValueError("the endpoint must be HOST:PORT, or an http or https URL without keys")
        headers = f"host: {url.netloc}\r\ncontent-type: application/json\r\n"
        if access_key := setting("ACCESS_KEY"):
            keys = base64.b64encode(f"{access_key}:{setting('SECRET_KEY')}".encode()).decode()
            headers += f"authorization: Basic {keys}\r\n"
        if namespace := setting("NAMESPACE"):
            headers += f"x-mq-namespace: {quote(namespace)}\r\n"
        tls_ca = setting("TLS_CA") or None
        wants_tls = setting("TLS").lower() not in ("", "false", "0", "no", "off")
        has_tls = url.scheme == "https" or bool(tls_ca) or wants_tls
        port, prefix = url.port or ports[url.scheme], url.path.rstrip("/")
        return Endpoint(
            url.hostname, port, prefix, headers, has_tls, tls_ca, self._timeout, self._ca_setting
        )._replace(fallbacks=() if self._test_endpoint else self._fallbacks)


class Pool:
    """A transport and its channels. It closes when it is collected, or its event loop ends."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.channels: dict[QueueSpec, Channel] = {}
        if transport.is_blocking:
            weakref.finalize(self, transport.close)
        else:
            # A loop has no hook for its end, but it closes the generators that are left.
            self._closer = close_at_end(transport)
            block(anext(self._closer))


async def close_at_end(transport: Transport) -> AsyncGenerator[None]:
    try:
        yield
    finally:
        transport.close()


def pod_queue() -> tuple[str, str]:
    """Returns the namespace and the name in `WAYBILL_QUEUE`. Either may be empty."""
    namespace, _, name = os.environ.get("WAYBILL_QUEUE", "").rpartition("%")
    return namespace, name


def redirect(endpoint: str | None) -> None:
    """Points every client at a test's server, or with None back at its own."""
    Client._test_endpoint = endpoint
    for client in list(clients):
        client._pools = {}


def leave_parents_connections() -> None:
    for client in list(clients):
        for pool in client._pools.values():
            pool.transport.disown()
        client._pools = {}


clients: weakref.WeakSet[Client] = weakref.WeakSet()
default = Client()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=leave_parents_connections)
