"""What a million lite topics cost a broker, and how fast they are beside Apache's."""

import functools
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


def speed(effort: Effort) -> Stage:
    """Measures sends and receives over gRPC, each message in another of a million lite topics."""
    names = ["--lite-topics", 100 * effort.consumers]
    loads = {
        "send": ["send", effort.send_s, "--in-flight", 64],
        "receive": ["receive-ack", effort.receive_s, "--in-flight", 16, "--messages", 50_000],
    }
    rows, raw = [], {}

    def measure(name: str, peer: Any) -> Any:
        return load.run(peer, *loads[name], "--topic", f"{PARENT}-{name}", *names)

    with (
        peers.waybill("async") as ours,
        peers.apache("async", "fs", broker_set=APACHE_LITE) as theirs,
    ):
        for peer in (ours, theirs):
            wildcard = {"lite.bind.topic": f"{PARENT}-receive", "lite.sub.wildcard": "*"}
            peer.create(f"{PARENT}-send", None, "LITE")
            peer.create(f"{PARENT}-receive", load.GROUP, "LITE", attributes=wildcard)
        for name in loads:
            one = functools.partial(measure, name)
            raw[name] = against.alternate(effort.rounds, [ours, theirs], one, effort.warm_s)
            rows += against.throughput(f"lite-speed: {name}", raw[name], True)
    return rows, raw
