"""What a million lite topics cost a broker, and how fast they are beside Apache's."""

import json
import tempfile
import time
from typing import Any

from measures import against
from rig import load, peers
import servers
from rig import usage
from rig.effort import Effort, say
from measures.limit import Stage
from rig.rows import Bar, Row
from measures.scale import exchange_all

import remoting

PARENT, GROUP = "bench-lite", "bench-lite-readers"
GET_PARENT_TOPIC_INFO = 200075
# Requests that are encoded at a time.
CHUNK = 10_000
# Its default store maps a file for each lite topic, and fails at some tens of thousands.
APACHE_LITE = {"enableLmq": "true", "enableMultiDispatch": "true", "storeType": "defaultRocksDB"}
# By default it queues 100 ready names for a client, and then idles for seconds.
APACHE_LITE |= {"maxClientEventCount": "1000000"}
MEASURE_S = 4
# A backlog has the messages that the server takes in this time, within these bounds.
BACKLOG_S, BACKLOG_MIN, BACKLOG_MAX = 2, 1_000, 50_000


def send_request(number: int) -> bytes:
    """Returns the request that creates one lite topic."""
    header = remoting.send_header(PARENT, f"{number:032X}")
    header["i"] += f"__LITE_TOPIC\x01session-{number}\x02"
    request: bytes = remoting.encode_json(remoting.SEND_MESSAGE_V2, header, b"x" * 100)
    return request


def many(effort: Effort) -> Stage:
    """Measures the memory and the start of a broker whose lite topics have one message each."""
    count = 100 * effort.consumers
    with tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder:
        at, admin = (f"127.0.0.1:{port}" for port in servers.free_ports(2))
        with servers.stopping(broker := peers.start_broker(folder, "async", at, admin)):
            broker.wait_ready(admin)
            remoting.Admin(at).create_topic(PARENT, "LITE")
            remoting.Admin(at).create_group(GROUP, attributes={"lite.bind.topic": PARENT})
            for first in range(0, count, CHUNK):
                exchange_all(at, map(send_request, range(first, min(first + CHUNK, count))))
            filled_mib = usage.resident_mib(broker.process.pid)
        began = time.monotonic()
        with servers.stopping(broker := peers.start_broker(folder, "async", at, admin)):
            broker.wait_ready(admin)
            start_s = time.monotonic() - began
            info = json.loads(remoting.call(at, GET_PARENT_TOPIC_INFO, {"topic": PARENT}).body)
            started_mib = usage.resident_mib(broker.process.pid)
    say(f"  {filled_mib:.0f} MiB, started after {start_s:.2f} s")
    name = f"lite: {count:,} lite topics"
    rows = [
        Row(f"{name}, memory after their creation", "MiB", [filled_mib], None, Bar(250)),
        Row(f"{name}, memory after a start", "MiB", [started_mib], None, Bar(250)),
        Row(f"{name}, start", "s", [start_s], None, Bar(3)),
        Row(f"{name}, missing after it", "", [count - info["liteTopicCount"]], None, Bar(0)),
    ]
    return rows, info


class Loads:
    """The two loads over gRPC, each message in another lite topic. Each takes seconds."""

    def __init__(self, effort: Effort) -> None:
        self.names = ["--lite-topics", 100 * effort.consumers]
        self.seconds = min(effort.send_s, MEASURE_S)
        self.backlogs: dict[str, int] = {}

    def send(self, peer: Any) -> Any:
        """Measures sends."""
        options = ["--topic", f"{PARENT}-send", "--in-flight", 64, "--warmup", "1s"]
        report = load.run(peer, "send", self.seconds, *options, *self.names)
        # Sending a backlog is not limited in time, so each server gets one that suits it.
        backlog = int(against.rate(report) * BACKLOG_S)
        self.backlogs[peer.name] = min(max(backlog, BACKLOG_MIN), BACKLOG_MAX)
        return report

    def receive(self, peer: Any) -> Any:
        """Measures receives with their acks, after `send`."""
        options = ["--topic", f"{PARENT}-receive", "--in-flight", 16]
        options += ["--messages", self.backlogs[peer.name]]
        return load.run(peer, "receive-ack", self.seconds, *options, *self.names)


def speed(effort: Effort) -> Stage:
    """Measures sends and receives beside Apache, which is first warmed with each."""
    loads = Loads(effort)
    rows, raw = [], {}
    with (
        peers.waybill("async") as ours,
        peers.apache("async", "fs", broker_set=APACHE_LITE | peers.PATIENT) as theirs,
    ):
        for peer in (ours, theirs):
            wildcard = {"lite.bind.topic": f"{PARENT}-receive", "lite.sub.wildcard": "*"}
            peer.create(f"{PARENT}-send", None, "LITE")
            peer.create(f"{PARENT}-receive", load.GROUP, "LITE", attributes=wildcard)
        for name, measure in (("send", loads.send), ("receive", loads.receive)):
            raw[name] = against.alternate(effort.rounds, [ours, theirs], measure, effort.warm_s)
            rows += against.throughput(f"lite-speed: {name}", raw[name], True)
    return rows, raw
