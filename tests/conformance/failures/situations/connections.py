"""Connections that die without notice, and a topic on several brokers."""

import signal
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path

from forwarder import Forwarder
from house import BRISK, PATIENCE_S, Client, Failed, House, address, clients, expect, wait_for
from rows import ON, Held, Seen, late_s, row, switch
from steps import Scene, encode

# Sends work within this time once the broker is reachable again.
BACK_WITHIN_S = 15
# Frame types, flags and an error code of HTTP/2.
HEADERS, RST_STREAM, SETTINGS, GOAWAY, END_STREAM_AND_HEADERS, CANCEL = 1, 3, 4, 7, 5, 8


def can_send(client: Client, topic: str) -> bool:
    try:
        client.call("send", name="p2", topic=topic, body=encode("job"))
    except (clients.OperationError, TimeoutError):
        return False
    return True


def hold_through(folder: Path, kind: str, fail: Callable[[House, Forwarder], None]) -> Seen:
    """Leases of 30 s are due for renewal after 15 s, which falls into the failure."""
    forwarded = address()
    with House(folder, sidecar=switch(ON, 30, 15) | BRISK, broker_behind=forwarded) as house:
        network = house.forwarder(house.broker_address, forwarded)
        a, b = house.sidecar("a"), house.sidecar("b")
        held = Held(house, kind, a.endpoint, b.endpoint)
        topic, _ = house.topic_and_group("sends")
        held.other.call("producer", name="p2", topics=[topic])
        held.until(9)
        fail(house, network)
        since = time.time()
        wait_for("a send works", 2 * PATIENCE_S, lambda: can_send(held.other, topic), every=0.2)
        back = time.time() - since
        expect(back <= BACK_WITHIN_S + late_s(), f"sends work again after {back:.1f} s")
        held.until(32)
        held.release()
        return Seen(note=f"sends work again after {back:.1f} s")


@row("a relay loses its connections to the broker", seconds=50, modes=(ON,), soak=("node",))
def far_side_lost(folder: Path, kind: str, mode: str) -> Seen:
    return hold_through(folder, kind, lambda _, network: network.lose())


@row("a poll on a lost connection swallows no later message", seconds=20, modes=(ON,))
def orphaned_poll(folder: Path, kind: str, mode: str) -> Seen:
    forwarded = address()
    settings = switch(ON, 600) | {"grpcClientConsumerMaxLongPollingTimeoutMillis": 60_000}
    with House(folder, sidecar=settings, broker_behind=forwarded) as house:
        network = house.forwarder(house.broker_address, forwarded)
        scene = Scene(house, kind)
        scene.start_push()
        scene.send("before")
        scene.wait_for_runs(1)
        scene.wait_until_done()
        time.sleep(1)
        network.lose()
        wait_for("a close", PATIENCE_S, lambda: scene.sidecar.has_logged("stopped responding"))
        time.sleep(late_s(1))
        scene.send("after")
        scene.wait_for_runs(2)
        return Seen()


@row("the broker freezes for 11 s", seconds=50, modes=(ON,))
def frozen_broker(folder: Path, kind: str, mode: str) -> Seen:
    def freeze(house: House, _: Forwarder) -> None:
        house.broker.server.process.send_signal(signal.SIGSTOP)
        time.sleep(11)
        house.broker.server.process.send_signal(signal.SIGCONT)

    return hold_through(folder, kind, freeze)


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


@row("100 calls are cancelled while the sidecar is frozen", ("raw",), 5, (ON,))
def frozen_sidecar(folder: Path, kind: str, mode: str) -> Seen:
    """Uses bare frames, because a client would reconnect and hide the loss of its connection."""
    # POST, http and /, as indexes of HPACK's static table.
    request, last = bytes([0x83, 0x86, 0x84]), 201
    with House(folder) as house:
        sidecar = house.sidecar("a")
        host, port = sidecar.endpoint.split(":")
        link = socket.create_connection((host, port), PATIENCE_S)
        with link, link.makefile("rb") as wire:

            def read_until(wanted: int, stream: int) -> None:
                while len(head := wire.read(9)) == 9:
                    payload = wire.read(int.from_bytes(head[:3], "big"))
                    expect(head[3] != GOAWAY, f"the sidecar sent GOAWAY: {payload!r}")
                    if struct.unpack(">3xBxI", head) == (wanted, stream):
                        return
                raise Failed("the sidecar closed the connection")

            link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0))
            read_until(SETTINGS, 0)
            cancelled = b"".join(
                frame(HEADERS, END_STREAM_AND_HEADERS, stream, request)
                + frame(RST_STREAM, 0, stream, struct.pack(">I", CANCEL))
                for stream in range(1, last, 2)
            )
            sidecar.server.process.send_signal(signal.SIGSTOP)
            link.sendall(cancelled + frame(HEADERS, END_STREAM_AND_HEADERS, last, request))
            sidecar.server.process.send_signal(signal.SIGCONT)
            read_until(HEADERS, last)
        return Seen()


@row("no connection of a busy client is silent for 60 s", (), 90, (ON,), soak=("python", "node"))
def behind_ingress(folder: Path, kind: str, mode: str) -> Seen:
    """An ingress would cut it. The frozen client sends nothing, so the sidecar has to."""
    with House(folder) as house:
        scene = Scene(house, "python")
        ingress = house.forwarder(scene.sidecar.endpoint)
        client = house.client(kind, ingress.address)
        scene.start_simple(client)
        scene.send("job")
        scene.receive(1, 600, client)
        client.process.send_signal(signal.SIGSTOP)
        for _ in range(75):
            time.sleep(1)
            silent_s = time.monotonic() - ingress.last_traffic
            expect(silent_s < 60, "the connection was silent for a minute")
        return Seen()


@row("a waiting consumer and three brokers", ("python", "java"), 25, (ON,), soak=("node", "rust"))
def any_broker(folder: Path, kind: str, mode: str) -> Seen:
    """Each round has two receives and three messages, so the two rotations drift apart."""
    with House(folder) as house:
        house.add_brokers(2)
        scene = Scene(house, "python")
        client = house.client(kind, scene.sidecar.endpoint)
        scene.start_simple(client, tags="wanted")
        delays = []
        for _ in range(6):
            scene.send("filtered", tag="other")
            scene.send("ready", tag="wanted")
            client.call("ack", name="c", ref=scene.receive(1, 600, client)[0]["ref"])
            answer = client.start("receive", name="c", max=16, invisible_s=600)
            time.sleep(0.7)
            scene.send("awaited", tag="wanted")
            sent = time.time()
            messages = answer(PATIENCE_S)["messages"] or scene.receive(1, 600, client)
            delays.append(time.time() - sent)
            client.call("ack", name="c", ref=messages[0]["ref"])
        expect(max(delays) <= late_s(1), f"delays in seconds: {delays}")
        return Seen(note=f"{len(delays)} messages, each within {max(delays):.2f} s")
