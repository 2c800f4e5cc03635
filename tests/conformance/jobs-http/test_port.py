"""The port: its protocols, its refusals, and callers that stall or hang up."""

import contextlib
import select
import time

from caller import Cluster, Queue
from harness import needs
from harness.command import run
from harness.waiting import until


def head(path: str, length: int, more: str = "") -> str:
    return f"POST /v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{more}\r\n"


def test_protocols(cluster: Cluster) -> None:
    """Both versions with and without TLS, chunks, 100-continue, PROXY, and a clean stop."""
    needs.programs("curl")
    queue, sidecar = Queue(cluster, "protocols"), cluster.add_sidecar(tlsTestModeEnable="true")
    curl = ["curl", "-fsSk", "--noproxy", "*", "-w", "%{http_version}", "-d", '{"body": "x"}']
    for scheme, option, version in (
        ("http", "--http2-prior-knowledge", "2"),
        ("http", "--http2", "1.1"),
        ("http", "--haproxy-protocol", "1.1"),
        ("http", "-HTransfer-Encoding: chunked", "1.1"),
        ("https", "--http2", "2"),
        ("https", "--http1.1", "1.1"),
    ):
        answer = run(*curl, option, f"{scheme}://{sidecar.address}/v1/{queue.messages}")
        assert "messageId" in answer and answer.endswith(f"\n{version}"), (option, answer)
    with sidecar.begin(head(f"{queue.messages}/raw", 1, "Expect: 100-continue\r\n")) as idle:
        assert idle.recv(999).startswith(b"HTTP/1.1 100")
        idle.sendall(b"x")
        assert idle.recv(999).startswith(b"HTTP/1.1 200")
        sidecar.server.process.terminate()
        assert sidecar.server.process.wait(60) == 0


def test_refusals(cluster: Cluster) -> None:
    """A bad request is told what is wrong, and stores nothing."""
    queue = Queue(cluster, "refusals")
    send, receive = queue.messages, f"{queue.group}/receive"
    for path, body, status, text in (
        (send, {"body": "x", "delayMS": 1}, 400, "did you mean `delayMs`"),
        (send, {"body": {"a": 1}, "delayMs": -1}, 400, "delayMs is not a whole number"),
        (send, {"body": "x", "deliverAt": 1_800_000_000}, 400, "milliseconds"),
        (send, {"body": "x", "delayMs": 2**63 - 1}, 400, "delay"),
        (send, {"body": "x", "expireAfterMs": 2**63}, 400, "too large"),
        (send, {"body": "x", "properties": ["a", "b"]}, 400, "not an object"),
        (send, {"body": "x", "properties": {"a": "x" * 40_000}}, 413, "too large"),
        (send, b"body=x", 400, "JSON object"),
        (send, b'{"body": "\xff"}', 400, "column"),
        (send, b" " * (17 << 20), 413, "bytes"),
        (send, iter([b" " * (1 << 20)] * 17), 413, "bytes"),
        (send, None, 405, "POST"),
        (f"{send}?delayMs=1", {"body": "x"}, 400, "no query"),
        (f"{send}/raw?key=1", b"x", 400, "keys"),
        (f"{send}/batch", {"messages": [{"body": "x"}, {"bodyBase64": "?"}]}, 400, "messages[1]"),
        (f"{send}/batch", {"messages": [{"body": "x"}] * 4097}, 400, "4096"),
        (f"{send}/batch", {"messages": [{}] * 100_000}, 413, "values"),
        (f"{send}/batch", {"messages": [{"body": [{}] * 20}] * 800}, 413, "16384 may be objects"),
        (f"{send}/batch", {"messages": [{}, {"body": "\ud800"}]}, 400, "escape, in messages[1]"),
        (f"{send}/batch", {"messages": [{"once": "yes"}]}, 400, "once is not true or false"),
        (f"{send}/batch", {"messages": [{"delayMS": 1}]}, 400, "did you mean `delayMs`"),
        ("topics/%DLQ%g/messages", b"", 400, "%25"),
        ("topics/missing/messages", {"body": "x"}, 404, "missing"),
        (receive, {"invisibleMs": 1}, 400, "too small"),
        (receive, {"worker": "a/b"}, 400, "worker"),
        ("leases/bad/ack", b"", 400, "malformed"),
        ("nothing", None, 404, "openapi.json"),
    ):
        error = queue.sidecar.call(path, body, status)["error"]
        assert text in error["message"] and not error["retryable"], (path, error)
    with queue.sidecar.begin(head(send, 0, f"Long: {'x' * 200_000}\r\n")) as connection:
        assert connection.recv(999).startswith(b"HTTP/1.1 431")
    with queue.sidecar.begin(head(send, 17 << 20)) as connection:
        assert b"\r\nconnection: close\r\n" in connection.recv(999)
    cluster.add_sidecar(httpEnable="false").call(send, {"body": "x"}, 501)
    assert not queue.receive(waitMs=0)


def test_spellings(cluster: Cluster) -> None:
    """Numbers and Base64 are read as Python and Ruby write them."""
    queue = Queue(cluster, "spellings")
    queue.send_list([{"bodyBase64": "aGVs\r\nbG8=\n", "expireAfterMs": 6e4}])
    assert queue.receive(max=1.0, invisibleMs=6e4)[0]["body"] == "hello"
    queue.sidecar.call(f"{queue.group}/receive", {"max": 1.5}, 400)


def test_web_pages(cluster: Cluster) -> None:
    """The headers of a form, an image and a name that points at loopback are refused."""
    queue, sidecar = Queue(cluster, "pages"), cluster.add_sidecar(httpAllowedHosts="queue.example")
    sidecar.call(queue.messages, {"body": "x"}, 403, Origin="null")
    sidecar.call("openapi.json", None, 403, **{"Sec-Fetch-Site": "cross-site"})
    for host in ("page.example:8081", "localhost.page.example", "127.0.0.1.page.example."):
        sidecar.call("openapi.json", None, 403, Host=host)
    for host in ("localhost:1", "[::1]:1", "main-proxy.shop.svc", "Queue.example:1"):
        assert not sidecar.call(f"{queue.group}/receive", {"waitMs": 0}, Host=host)["messages"]


def test_slow_callers(cluster: Cluster) -> None:
    """A head that trickles and a body that stops are cut off, but an idle connection stays."""
    sidecar, began, request = cluster.sidecar, time.monotonic(), head("nothing", 0)
    with (
        sidecar.begin(request) as idle,
        sidecar.begin(head("leases/ack", 9) + "{") as silent,
        sidecar.begin("POST /v1/leases/ack HTTP/1.1\r\nSlow: ") as slow,
    ):
        assert idle.recv(999).startswith(b"HTTP/1.1 404")
        with contextlib.suppress(ConnectionError):
            while not select.select([slow], [], [], 0.7)[0]:
                assert time.monotonic() - began < 40
                slow.sendall(b"x")
        assert silent.recv(999).startswith(b"HTTP/1.1 408")
        idle.sendall(request.encode())
        assert idle.recv(999).startswith(b"HTTP/1.1 404")


def test_memory(cluster: Cluster) -> None:
    """Unfinished bodies are refused beyond the bytes in flight, and free them as they end."""
    queue = Queue(cluster, "memory")
    sidecar = queue.sidecar
    queue.send()
    request = head(queue.messages, 16 << 20) + " " * (15 << 20)
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(sidecar.begin(request)) for _ in range(18)]
        refused = select.select(connections, [], [], 60)[0]
        assert any(connection.recv(999).startswith(b"HTTP/1.1 429") for connection in refused)
        queue.finish(1)
    until("they end", lambda: sidecar.server.metric("waybill_sidecar_connections ") == 0)
    sidecar.call(queue.messages, b'{"body": "x"}' + b" " * (15 << 20))


def test_hang_ups(cluster: Cluster) -> None:
    """Neither a poll nor a long answer that its caller leaves costs a job or an attempt."""
    queue = Queue(cluster, "hang-ups")
    sidecar = queue.sidecar
    request = head(f"{queue.group}/receive", 0)
    for _ in range(10):
        with contextlib.ExitStack() as polls:
            for _ in range(100):
                polls.enter_context(sidecar.begin(request))
            until("all wait", lambda: sidecar.server.metric("waybill_receives_waiting") == 100)
        until("none waits", lambda: sidecar.server.metric("waybill_receives_waiting") == 0)
        queue.send()
        (job,) = queue.receive()
        assert job["deliveryAttempt"] == 1
        queue.report("ack", job)
    # Escaped, this is more than the buffers of a socket take.
    sidecar.call(f"{queue.messages}/raw", b"\x03" * 2_000_000)
    for _ in range(3):
        with sidecar.begin(request) as connection:
            assert b"chunked" in connection.recv(999)
    (job,) = queue.receive()
    assert (job["deliveryAttempt"], len(job["body"])) == (1, 2_000_000)


def test_wait_by_key(cluster: Cluster) -> None:
    """A wait stays with its job when a later one gets the same key."""
    queue = Queue(cluster, "awaited")
    first = queue.send(keys=["k"])
    (job,) = queue.receive()
    path = f"/v1/{queue.group}/keys/k?waitMs=20000"
    with queue.sidecar.begin(f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n") as waiting:
        assert not select.select([waiting], [], [], 2)[0], "the job still runs"
        queue.send(keys=["k"])
        queue.report("ack", job)
        answer = waiting.makefile().read()
    assert first in answer and '"finished"' in answer, answer
