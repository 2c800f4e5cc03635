"""Limits, deletions and mistakes are reported instead of passing silently."""

import socket
import time
from pathlib import Path

from house import PATIENCE_S, House, Processes, expect, wait_for
from rows import BOTH, Seen, row
from servers import standalone
from steps import Scene, bodies, encode, rejection, waybill


@row("a full in-flight limit and a deleted topic are reported", seconds=10, modes=(BOTH,))
def full_and_deleted(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder, {"popInflightMessageThreshold": 2}) as house:
        scene = Scene(house, kind)
        for n in range(5):
            scene.send(str(n))
        scene.start_simple()
        expect(len(scene.receive(32, 600)) == 2, "the limit does not apply")
        counts = waybill(house.broker_address, "group", "describe", scene.group)["topics"][0]
        expect((counts["ready"], counts["limited"]) == (0, 3), f"described as {counts}")
        expect(scene.total("waybill_consumer_inflight_limit_reached_total"), "no metric")
        waybill(house.broker_address, "topic", "delete", scene.topic)
        for text in ("in-flight limit", "had leased messages"):
            wait_for(text, PATIENCE_S, lambda text=text: house.broker.has_logged(text, scene.topic))
        samples = house.broker.metrics()
        expect(samples["waybill_broker_leases_of_deleted_topics_total"] == 2, "not counted")
        left = [name for name in samples if f'"{scene.topic}"' in name]
        expect(not left, f"series of the deleted topic: {left}")
        return Seen()


@row("a repeated or late recall fails with a known code", seconds=10, modes=(BOTH,))
def failed_recalls(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        scene = Scene(house, kind, "DELAY")
        now = int(time.time())
        soon, later = (scene.send("job", deliver_at_s=now + s)["recall"] for s in (5, 3600))
        names = {"name": "p", "topic": scene.topic}
        scene.client.call("recall", handle=later, **names)
        gauge = f'rocketmq_timing_messages{{topic="{scene.topic}"}}'
        wait_for("a gauge of 0", PATIENCE_S, lambda: house.broker.metrics().get(gauge) == 0, 0.3)
        codes = [rejection(scene.client, "recall", handle=it, **names).code for it in (later, soon)]
        expect(codes == [40400, 40000], f"codes {codes}")
        return Seen()


@row("a load balancer sends the PROXY protocol", seconds=10, modes=(BOTH,))
def proxy_protocol(folder: Path, kind: str, mode: str) -> Seen:
    addresses = socket.inet_aton("127.0.0.1") * 2 + bytes([0, 1, 0, 2])
    headers = (
        b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + addresses,
    )
    with House(folder) as house:
        sidecar = house.sidecar("a")
        topic, _ = house.topic_and_group("t")
        for header in headers:
            balancer = house.forwarder(sidecar.endpoint)
            balancer.header = header
            client = house.client(kind, balancer.address)
            client.call("producer", name="p", topics=[topic])
            client.call("send", name="p", topic=topic, body=encode("job"))
        return Seen()


@row("standalone creates a topic at the first send", seconds=20, modes=(BOTH,))
def auto_creation(folder: Path, kind: str, mode: str) -> Seen:
    subscription = {"name": "c", "group": "workers", "topic": "jobs", "filter": "*", "await_s": 1}
    with standalone() as server, Processes(folder / "both") as house:
        client = house.client(kind, server["endpoint"])
        client.call("consumer", **subscription)
        expect(not client.receive("c", max=1, invisible_s=60), "a message from nowhere")
        expect("jobs" not in str(waybill(server["broker"], "topic", "list")), "a receive made it")
        client.call("producer", name="p", topics=["jobs"])
        client.call("send", name="p", topic="jobs", body=encode("job"))
        got = wait_for("it arrives", PATIENCE_S, lambda: client.receive("c", max=1, invisible_s=60))
        expect(bodies(got) == ["job"], f"received {got}")
    with standalone("--no-auto-create-topics") as server, Processes(folder / "groups") as house:
        client = house.client(kind, server["endpoint"])
        client.call("producer", name="p", topics=[])
        rejection(client, "send", name="p", topic="misspelt", body=encode("job"))
        waybill(server["broker"], "topic", "create", "jobs")
        client.call("send", name="p", topic="jobs", body=encode("job"))
        client.call("consumer", **subscription)
        wait_for("it arrives", PATIENCE_S, lambda: client.receive("c", max=1, invisible_s=60))
    return Seen()
