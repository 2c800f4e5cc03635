"""What Waybill costs with many consumers, topics, groups and messages."""

import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from measures import against, limit
from measures.limit import Report, Stage
from rig import load, peers, usage
from rig.effort import Effort, say
from rig.rows import Bar, Row

import remoting
import servers

PIPELINE = 500


def exchange_all(address: str, requests: Iterable[bytes]) -> None:
    """Sends requests to a broker, many at a time. Fails unless all succeed."""
    frames = list(requests)
    with remoting.Connection(*address.split(":"), 60) as connection:
        for start in range(0, len(frames), PIPELINE):
            part = frames[start : start + PIPELINE]
            connection.sock.sendall(b"".join(part))
            for _ in part:
                if (response := connection.receive()).code != remoting.SUCCESS:
                    raise load.LoadError(f"the broker rejects a request: {response}")


def create_groups(address: str, names: Sequence[str]) -> None:
    """Creates consumer groups."""
    code = remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
    exchange_all(address, (remoting.encode_json(code, {}, remoting.group_body(n)) for n in names))


def waiting(effort: Effort) -> Stage:
    """Measures a sidecar whose consumers each have a connection, a session and a long poll."""
    with peers.waybill("async") as server:
        server.create("bench-waiting", load.GROUP)
        kib, share, report = wait(effort, server, server.pids["sidecar"])
    with limit.empty_call() as empty:
        empty_kib, empty_share, empty_report = wait(effort, empty, empty.pids["empty"])
    limit.flawless(empty_report)
    name = f"waiting: {effort.consumers:,} consumers"
    rows = [
        Row(f"{name}, memory each, against the empty server", "KiB", [kib], [empty_kib]),
        Row(f"{name}, CPU, the same", "% of a core", [share], [empty_share], Bar(3)),
        Row(f"{name}, errors", "", [sum(report["errors"].values())], None, Bar(0)),
    ]
    return rows, report


def wait(effort: Effort, server: Any, pid: int) -> tuple[float, float, Report]:
    """Returns a process's KiB per waiting consumer and its percent of a core, and the report."""
    count, before = effort.consumers, usage.resident_mib(pid)
    options = ["--topic", "bench-waiting", "--in-flight", count, "--receivers", count]
    options += ["--warmup", f"{effort.settle_s}s"]
    report = load.run(server, "idle", effort.idle_s, *options, connections=count)
    [process] = [one for one in report["server"]["processes"] if one["pid"] == pid]
    kib = (process["residentBytesAfter"] / 1024 - before * 1024) / count
    return kib, 100 * process["cpuSeconds"] / report["seconds"], report


def catalog(effort: Effort) -> Stage:
    """Measures a broker with many topics and groups against one with a single topic."""
    topics, groups = 10 * effort.consumers, effort.consumers
    with tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder:
        at, admin = (f"127.0.0.1:{port}" for port in servers.free_ports(2))
        with servers.stopping(broker := peers.start_broker(folder, "async", at, admin)):
            broker.wait_ready(admin)
            # Two more are created for the load, which reaches the broker's limit.
            headers = (remoting.topic_header(f"topic-{n}", queues=8) for n in range(topics - 2))
            code = remoting.UPDATE_AND_CREATE_TOPIC
            exchange_all(at, (remoting.encode_json(code, header) for header in headers))
            create_groups(at, [f"group-{n}" for n in range(groups)])
        began = time.monotonic()
        with peers.start_pair(folder, "async") as pair:
            many = pair.ready()
            start_s = time.monotonic() - began
            say(f"  started after {start_s:.2f} s")
            with peers.waybill("async") as one:
                both = [limit.prepared(many, "many"), limit.prepared(one, "one")]
                sent = limit.sends(effort, both)
            memory = sum(map(usage.resident_mib, many.pids.values()))
    p99 = [[report["latenciesMs"]["send"]["p99"] for report in sent[n]] for n in ("many", "one")]
    name = f"catalog: {topics:,} topics, {groups:,} groups"
    rows = [
        Row(f"{name}, start", "s", [start_s], None, Bar(2)),
        Row(f"{name}, memory of broker and sidecar", "MiB", [memory], None, Bar(250)),
        Row(f"{name}, send p99 against one topic", "ms", p99[0], p99[1], Bar(1.2, of_ratio=True)),
    ]
    return rows, sent


def subscribe(server: peers.Peer, topic: str, count: int) -> None:
    """Creates a topic that so many groups have received from."""
    server.create(topic)
    names = [f"{topic}-{number}" for number in range(count - 1)]
    create_groups(server.admin.brokers[0], names)
    header = remoting.send_header(topic, "0" * 32)
    # `waybill bench` stops at a message from any other host.
    header["i"] += "__BORNHOST\x01waybill-bench\x02"
    remoting.call(server.admin.brokers[0], remoting.SEND_MESSAGE_V2, header, b"x")
    pop = {"topic": topic, "queueId": -1, "maxMsgNums": 1, "invisibleTime": 3_600_000}
    pop |= {"pollTime": 0, "bornTime": int(time.time() * 1000), "initMode": 0}
    pops = (remoting.encode_json(remoting.POP_MESSAGE, pop | {"consumerGroup": n}) for n in names)
    exchange_all(server.admin.brokers[0], pops)


def tenfold(effort: Effort) -> Stage:
    """Measures the CPU per message with ten times the load, the backlog and the groups."""
    seconds, backlog = effort.send_s // 2, limit.BACKLOG * effort.receive_s // 4
    seen: dict[tuple[str, int], list[Report]] = {}
    with peers.waybill("async") as server:
        limit.prepared(server, "Waybill")
        for factor in (1, 10):
            subscribe(server, f"sent-{factor}", 10 * factor)
            subscribe(server, f"received-{factor}", 10 * factor)
        loads: dict[str, Callable[[int], Report]] = {
            "send, 640 in flight against 64":
                lambda factor: limit.send(server, seconds, "--in-flight", 64 * factor),
            f"receive and ack, a backlog of {10 * backlog:,} against {backlog:,}":
                lambda factor: limit.receive(server, backlog * factor),
            "send, 100 groups against 10":
                lambda factor: limit.send(server, seconds, topic=f"sent-{factor}"),
            "receive and ack, 100 groups against 10":
                lambda factor: limit.receive(server, 2 * backlog, f"received-{factor}"),
        }
        # The two of a pair follow each other, in changing order: the speed of a machine drifts.
        for name, measure in loads.items():
            for number in range(effort.rounds):
                for factor in (10, 1) if number % 2 else (1, 10):
                    report = against.undisturbed(measure, factor)
                    say(f"  × {factor:2} {name}: {against.micros(report):.1f} µs")
                    seen.setdefault((name, factor), []).append(report)
    rows = [limit.cpu(f"tenfold: {name}", seen[name, 10], seen[name, 1], 1.1) for name in loads]
    return rows, list(seen.values())
