"""An HTTP proxy between one broker and the object store, which injects faults and counts puts."""

import contextlib
import dataclasses
import http.client
import http.server
import random
import ssl
import threading
import time
from urllib.parse import unquote

from minio import LIMIT_S
from stores import Store

ERROR_CODES = {403: "AccessDenied", 429: "TooManyRequests", 503: "SlowDown"}


@dataclasses.dataclass(frozen=True)
class Faults:
    """The delay applies to every put, the other faults to a random `share` of the requests."""

    put_delay_s: float = 0
    # Of the log-normal delay. With 0.3, its 99th percentile is twice its median.
    sigma: float = 0.3
    share: float = 1
    # Responds with this status instead of forwarding.
    status: int = 0
    # Closes the connection instead of forwarding.
    disconnect: bool = False
    # Forwards, then closes the connection instead of responding.
    lose_response: bool = False
    # Forwards only once the faults have changed, even if the broker has given up by then.
    stall: bool = False
    # Turns conditional puts into plain ones.
    drop_condition: bool = False
    # After a rejected put, fails the connection's next request, as MinIO does behind a TCP relay.
    close_late: bool = False
    # Rejects the removal of chunks, so that a check can read them all.
    keep_chunks: bool = False


NONE = Faults()
LIKE_S3 = Faults(put_delay_s=0.03)


class StoreProxy(http.server.ThreadingHTTPServer):
    """Listens on a free loopback port. Assign to `faults` at any time."""

    request_queue_size = 512

    def __init__(self, store: Store, faults: Faults) -> None:
        super().__init__(("127.0.0.1", 0), Relay)
        self.bucket, self.condition, self.faults = store.bucket, store.condition, faults
        self.tls: ssl.SSLContext | None = None
        self.address = f"127.0.0.1:{self.server_port}"
        self.endpoint = store.endpoint(self.address)
        # Paths of all puts, and of those without a condition.
        self.puts: list[str] = []
        self.unconditional: list[str] = []
        # A relay outlives its connection until it has forwarded its last request.
        self.relays: set[Relay] = set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.faults = Faults(disconnect=True)
        self.shutdown()
        self.server_close()


class Relay(http.server.BaseHTTPRequestHandler):
    """Serves one connection of the broker over one connection to the S3 server."""

    server: StoreProxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    # Shorter than MinIO's limit for idle connections.
    timeout = 25

    def setup(self) -> None:
        if tls := self.server.tls:
            self.request = tls.wrap_socket(self.request, True, do_handshake_on_connect=False)
        super().setup()

    def handle(self) -> None:
        self.upstream = http.client.HTTPConnection(self.server.bucket.address, timeout=LIMIT_S)
        self.server.relays.add(self)
        # Brokers are killed in the middle of requests.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()
        self.upstream.close()
        self.server.relays.remove(self)

    def log_message(self, *_: object) -> None:
        pass

    def relay(self) -> None:
        length = int(self.headers.get("content-length", 0))
        body, faults = self.rfile.read(length), self.server.faults
        if len(body) < length:
            raise ConnectionAbortedError
        if self.command == "PUT":
            self.server.puts.append(unquote(self.path))
            if self.headers.get(self.server.condition[0]) != self.server.condition[1]:
                self.server.unconditional.append(self.path)
            time.sleep(faults.put_delay_s * random.lognormvariate(0, faults.sigma))
        if random.random() >= faults.share:
            faults = NONE
        while faults.stall and self.server.faults is faults:
            time.sleep(0.05)
        if faults.disconnect:
            raise ConnectionAbortedError
        removes_chunk = self.command == "DELETE" and "/log/" in unquote(self.path)
        if faults.status or (faults.keep_chunks and removes_chunk):
            status = faults.status or 503
            error = f"<Error><Code>{ERROR_CODES[status]}</Code></Error>".encode()
            self.respond(status, [], error)
        else:
            self.forward(body, faults)

    do_GET = do_PUT = do_POST = do_DELETE = relay

    def forward(self, body: bytes, faults: Faults) -> None:
        headers = dict(self.headers)
        if faults.drop_condition and self.command == "PUT":
            # The broker's signature covers the condition.
            headers = self.server.bucket.sign("PUT", self.path, "")
        self.upstream.request(self.command, self.path, body or None, headers)
        response = self.upstream.getresponse()
        content = response.read()
        if response.status >= 400 and not faults.close_late:
            # MinIO closes the connection without saying so.
            self.upstream.close()
        if faults.lose_response:
            raise ConnectionAbortedError
        del response.headers["transfer-encoding"], response.headers["content-length"]
        self.respond(response.status, response.getheaders(), content)

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in [*headers, ("Content-Length", str(len(body)))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)
