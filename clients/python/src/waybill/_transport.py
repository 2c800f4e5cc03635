"""Calls and event streams over a pool of connections.

Everything above this module is written once, as coroutines. On a blocking transport they never
suspend, so `block` runs them without an event loop.
"""

import asyncio
import functools
import math
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable
from typing import NamedTuple, cast

import msgspec
import sseclient

from ._connection import AsyncConnection, BlockingConnection, Connection
from ._errors import Error, Unavailable, read_error
from ._sockets import SharedSockets, reset_at_close
from ._wire import Fields, log

IDLE_CONNECTIONS_MAX = 32
CONNECT_TIMEOUT_S = 5
# The server writes a comment at least every 30 s.
STREAM_SILENCE_S = 35
# With these a proxy refuses one request for its size, and would do so again.
TOO_LARGE = (413, 414, 431)

decode = msgspec.json.Decoder(Fields).decode
inherited: list[Connection] = []


def block[T](call: Awaitable[T]) -> T:
    """Runs a coroutine that uses only a blocking transport."""
    try:
        call.__await__().send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking call was suspended")


class Endpoint(NamedTuple):
    host: str
    port: int
    prefix: str
    headers: str
    has_tls: bool
    tls_ca: str | None
    timeout: float
    ca_setting: str  # The name under which the user knows `tls_ca`.
    # The hosts and ports that stand in while this one accepts no connection.
    fallbacks: tuple[tuple[str, int], ...] = ()

    def __repr__(self) -> str:
        return f"{self.host}:{self.port}"  # The headers have the secret key.


# The endpoints at which Waybill has served this process, on any of its transports.
proven: set[Endpoint] = set()


class Transport:
    """The connections of all blocking calls, or those of one event loop."""

    def __init__(self, endpoint: Endpoint, is_blocking: bool) -> None:
        self.endpoint, self.is_blocking = endpoint, is_blocking
        self._addresses = [(endpoint.host, endpoint.port), *endpoint.fallbacks]
        self._idle: list[Connection] = []
        self._warned_at = -math.inf
        self._has_responded = False

    @property
    def is_proven(self) -> bool:
        return self.endpoint in proven

    def note_success(self) -> None:
        """The endpoint is right, so from now on a response that is not Waybill's is an outage."""
        proven.add(self.endpoint)

    async def call(self, method: str, path: str, body: bytes = b"", timeout: float = 0) -> Fields:
        """Makes one try of a call."""
        connection = self._take() or await self._connect()
        try:
            connection.write(self._request(method, path, body), timeout or self.endpoint.timeout)
            while not connection.is_complete:
                await connection.read()
            return self._response(connection)
        except OSError as error:
            raise self._broken(error) from error
        finally:
            connection.body.clear()
            is_sound = connection.is_complete and connection.keeps_alive
            if is_sound and len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append(connection)
            else:
                connection.close()

    async def events(
        self, method: str, path: str, body: bytes = b"", connection: Connection | None = None
    ) -> AsyncGenerator[tuple[str, Fields]]:
        """Yields the name and data of each Server-Sent Event, until the server ends the stream."""
        connection = connection or await self._connect()
        try:
            connection.write(self._request(method, path, body), STREAM_SILENCE_S)
            while True:
                # The parser cannot wait for the rest of an event.
                while connection.status == 200 and b"\n\n" in connection.body:
                    self._has_responded = True
                    whole, end, connection.body = connection.body.rpartition(b"\n\n")
                    for event in sseclient.SSEClient([bytes(whole + end)]).events():
                        data = decode(event.data)
                        self.note_success()
                        yield event.event, data
                if connection.is_complete:
                    break
                await connection.read()
            if connection.status != 200:
                self._response(connection)
        except OSError as error:
            raise self._broken(error) from error
        finally:
            connection.close()

    async def session_events(
        self, path: str, fields: Fields, shared: SharedSockets
    ) -> AsyncGenerator[tuple[str, Fields]]:
        """Like `events`, on a connection whose plain close means the worker's death."""
        connection = cast(AsyncConnection, await self._connect())
        try:
            own = connection.copy_socket()
        except OSError as error:
            connection.close()
            raise self._broken(error) from error
        with own, shared.share(own) as ends:
            body = msgspec.json.encode(fields | ends)
            try:
                async for event in self.events("POST", path, body, connection):
                    yield event
            finally:
                if not connection.is_complete:
                    reset_at_close(own)

    async def pause(
        self,
        error: Unavailable,
        since: float,
        patience: float = math.inf,
        final: Error | None = None,
    ) -> None:
        """Waits before the next try of a call, or raises `final` or the error if its time is up."""
        now = time.monotonic()
        if now - since >= patience:
            raise final or error
        if now - since > 1 and now - self._warned_at > 10:
            self._warned_at = now
            log.warning("%s; retrying", error)
        delay = min(max(now - since, 0.05), 1, since + patience - now)
        if self.is_blocking:
            time.sleep(delay)
        else:
            await asyncio.sleep(delay)

    def close(self) -> None:
        """Closes the idle connections."""
        while connection := self._take():
            connection.close()

    def disown(self) -> None:
        """After a fork, leaves the connections alone: even closing one can disturb the parent."""
        inherited.extend(self._idle)
        self._idle = []

    def _take(self) -> Connection | None:
        try:
            while not (connection := self._idle.pop()).reuse():
                connection.close()
        except IndexError:
            return None
        return connection

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext | None:
        file, setting = self.endpoint.tls_ca, self.endpoint.ca_setting
        try:
            return ssl.create_default_context(cafile=file) if self.endpoint.has_tls else None
        except OSError as error:
            raise Error(f"cannot read {file}: {error}; {setting} must be a PEM file") from error

    async def _connect(self) -> Connection:
        """Stays with the first address that accepts."""
        addresses = self._addresses
        for index, (host, port) in enumerate(addresses):
            try:
                connection = await self._connect_to(self.endpoint._replace(host=host, port=port))
                break
            except Unavailable:
                if index == len(addresses) - 1:
                    raise
        self._addresses = addresses[index:] + addresses[:index]
        return connection

    async def _connect_to(self, to: Endpoint) -> Connection:
        connection = BlockingConnection() if self.is_blocking else AsyncConnection()
        try:
            await connection.open(to.host, to.port, self._tls, min(to.timeout, CONNECT_TIMEOUT_S))
        except ssl.SSLCertVerificationError as error:
            advice = f"name its authority in {to.ca_setting} or WAYBILL_TLS_CA"
            raise Error(f"cannot verify {to}: {error.verify_message}; {advice}") from error
        except OSError as error:
            advice = "start `waybill standalone`, or set WAYBILL_ENDPOINT"
            unavailable = Unavailable(f"cannot connect to {to}: {error}; {advice}")
            unavailable._had_no_effect = True
            raise unavailable from error
        return connection

    def _request(self, method: str, path: str, body: bytes) -> bytes:
        head = f"{method} {self.endpoint.prefix}/v1/{path} HTTP/1.1\r\n{self.endpoint.headers}"
        return f"{head}content-length: {len(body)}\r\n\r\n".encode() + body

    def _response(self, connection: Connection) -> Fields:
        self._has_responded = True
        try:
            response = decode(connection.body)
            if connection.status == 200:
                self.note_success()
                return response
            error = read_error(response["error"], connection.status)
        except msgspec.DecodeError, LookupError, TypeError:
            message = (
                f"status {connection.status} from {self.endpoint} is not from Waybill's job API; "
                "check the endpoint, whose port is 8081 by default, and any proxy: "
                f"{bytes(connection.body[:200])!r}"
            )
            is_outage = self.is_proven and connection.status not in TOO_LARGE
            detail = {"code": "", "message": message, "status": connection.status}
            error = read_error(detail | {"retryable": is_outage})
        raise error

    def _broken(self, error: OSError) -> Unavailable:
        self.close()  # The idle connections have probably broken too.
        advice = "" if self._has_responded else "; check TLS and the port, which is 8081 by default"
        return Unavailable(f"no response from {self.endpoint}: {error}{advice}")
