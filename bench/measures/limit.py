"""Waybill against the limits of its stack and its disk, and against NATS JetStream."""

import contextlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from measures import against, leases
from rig import load, paths, peers
import servers
from rig import usage
from rig.effort import Effort, say
from rig.rows import Bar, Row

Report = dict[str, Any]
Reports = dict[str, list[Report]]
Stage = tuple[list[Row], Any]

BATCHES = {"enableBatchAck": True}
SINGLY = {"enableBatchAck": False}
NATS = paths.ROOT / ".cache" / "bench" / "nats"
# Messages of a backlog, per second of `Effort.receive_s`.
BACKLOG = 10_000


class Bare:
    """A server without RocketMQ's administration."""

    def __init__(self, name: str, endpoint: str, pid: int) -> None:
        self.name, self.endpoint, self.pids = name, endpoint, {name: pid}


@contextlib.contextmanager
def bare(name: str, endpoint: str, command: list[str]) -> Iterator[Bare]:
    """Runs a server that prints a line once it listens."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            usage.go_first(process.pid)
            if not process.stdout or not process.stdout.readline():
                raise servers.ServerError(f"{name} ended before it was ready")
            yield Bare(name, endpoint, process.pid)
            process.terminate()
            process.wait(servers.STOP_LIMIT_S)
        finally:
            process.kill()


@contextlib.contextmanager
def empty_call() -> Iterator[Bare]:
    """Runs bench/empty-call."""
    endpoint = f"127.0.0.1:{servers.free_ports(1)[0]}"
    with bare("empty", endpoint, [str(paths.RELEASE / "empty-call"), endpoint]) as server:
        yield server


@contextlib.contextmanager
def nats(flush: str) -> Iterator[Bare]:
    """Builds and runs NATS JetStream. Its endpoint is a port."""
    subprocess.run(["go", "build", "-o", NATS, "."], cwd=paths.HERE / "nats", check=True)
    port = str(servers.free_ports(1)[0])
    with tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder:
        options = ["-port", port, "-store", folder, f"-sync={flush == 'sync'}"]
        with bare("NATS", port, [str(NATS), "serve", *options]) as server:
            yield server


def load_nats(server: Bare, *options: str | int) -> Report:
    """Returns a report like that of `load.run`."""
    pid = server.pids["NATS"]
    machine, ours = usage.Machine.now(), load.accounted(server)
    command = [NATS, *options, "-port", server.endpoint, "-pid", pid]
    code, out, errors = usage.run_first(command, load.SPARE_S)
    if code:
        raise load.LoadError(f"the load of NATS ended with {code}:\n{errors}")
    report: Report = json.loads(out)
    report["server"]["residentBytesAfter"] = usage.resident_mib(pid) * 2**20
    others = machine.cores_since(load.accounted(server) - ours)
    return report | {"peer": "NATS", "latenciesMs": {}, "errors": {}, "others": others}


def flawless(report: Report) -> Report:
    """Rejects a report with errors, because a refusal is cheaper than the work."""
    if report["errors"]:
        raise load.LoadError(f"{report['peer']} answered with errors: {report['errors']}")
    return report


def send(server: Any, seconds: int, *options: str | int, topic: str = "bench-send") -> Report:
    """Sends 1 KiB with 64 in flight."""
    if server.name == "NATS":
        return load_nats(server, "send", "-seconds", seconds)
    return flawless(load.run(server, "send", seconds, "--topic", topic, "--warmup", "1s", *options))


def receive(server: Any, messages: int, topic: str = "bench-receive") -> Report:
    """Receives a backlog with 16 × 32 in flight, and has each ack confirmed."""
    if server.name == "NATS":
        return load_nats(server, "receive", "-messages", messages)
    options = ["--topic", topic, "--in-flight", 16, "--messages", messages]
    return flawless(load.run(server, "receive-ack", 120, *options))


def prepared(server: Any, name: str) -> Any:
    """Names a Waybill server and creates its topics."""
    server.name = name
    server.create("bench-send")
    server.create("bench-receive", load.GROUP)
    return server


def cpu(name: str, ours: list[Report], theirs: list[Report], most: float | None = None) -> Row:
    """Compares the server CPU per message."""
    bar = Bar(most, of_ratio=True) if most else None
    return Row(name, "µs", [*map(against.micros, ours)], [*map(against.micros, theirs)], bar)


def rate(name: str, ours: list[Report], theirs: list[Report], least: float | None = None) -> Row:
    """Compares the throughput."""
    bar = Bar(least, at_most=False, of_ratio=True) if least else None
    return Row(name, "messages/s", [*map(against.rate, ours)], [*map(against.rate, theirs)], bar)


def cost(effort: Effort) -> Stage:
    """Measures two processes, `standalone`, the empty call and NATS, with async flush."""
    with contextlib.ExitStack() as stack:
        two = prepared(stack.enter_context(peers.waybill("async", BATCHES)), "Waybill")
        one = prepared(stack.enter_context(peers.standalone("async", BATCHES)), "one")
        plain = prepared(stack.enter_context(peers.waybill("async")), "unbatched")
        singly = stack.enter_context(peers.standalone("async", SINGLY))
        plain_one = prepared(singly, "one unbatched")
        empty, peer = stack.enter_context(empty_call()), stack.enter_context(nats("async"))
        sent: Reports = against.alternate(
            effort.rounds, [two, empty, peer, one], lambda server: send(server, effort.send_s // 2)
        )
        backlog = BACKLOG * effort.receive_s
        receivers = [two, peer, one, plain, plain_one]
        got: Reports = against.alternate(
            effort.rounds, receivers, lambda server: receive(server, backlog)
        )
    calls, ack = sent["empty"], "cost: receive and ack"
    rows = [
        cpu("cost: send, CPU against an empty call", sent["Waybill"], calls, 1.4),
        cpu(f"{ack}, CPU against an empty call", got["Waybill"], calls, 1.4),
        cpu(f"{ack} without enableBatchAck, the same", got["unbatched"], calls),
        rate("cost: send, against NATS", sent["Waybill"], sent["NATS"], 1),
        rate("cost: empty calls, against sends to NATS", calls, sent["NATS"]),
        rate(f"{ack}, against NATS", got["Waybill"], got["NATS"], 1),
        cpu("cost: send, CPU against NATS", sent["Waybill"], sent["NATS"]),
        cpu(f"{ack}, CPU against NATS", got["Waybill"], got["NATS"]),
        cpu("cost: send, CPU of standalone against two", sent["one"], sent["Waybill"], 0.8),
        cpu(f"{ack}, CPU of standalone against two", got["one"], got["Waybill"], 0.8),
        cpu(
            f"{ack} without enableBatchAck, standalone against two",
            got["one unbatched"],
            got["unbatched"],
        ),
    ]
    return rows, {"send": sent, "receive": got}


def durable(effort: Effort) -> Stage:
    """Measures synced sends against NATS, and batches of lease changes against a plain file."""
    with peers.waybill("sync") as server, nats("sync") as peer:
        both = [prepared(server, "Waybill"), peer]
        sent: Reports = against.alternate(
            effort.rounds, both, lambda server: send(server, effort.send_s // 2)
        )
    ours, plain = [], []
    with peers.broker("Waybill", "sync") as broker:
        broker.create(leases.TOPIC, load.GROUP)
        for _ in range(effort.rounds):
            batches = (leases.C_FOUR, leases.BAR_N, effort.lease_s)
            report = against.undisturbed(leases.extend, broker, *batches)
            counters = report["counters"]
            written, syncs = counters["waybill_store_bytes_total"], counters[leases.SYNCS]
            ours.append(written / report["seconds"] / 1e6)
            plain.append(append(int(written / syncs), int(syncs)))
            say(f"  lease changes {ours[-1]:.1f} MB/s, a plain file {plain[-1]:.1f}")
    name = f"durable: lease changes in batches of {leases.BAR_N}, against a plain file"
    rows = [
        rate("durable: send, against NATS", sent["Waybill"], sent["NATS"], 3),
        Row(name, "MB/s", ours, plain, Bar(0.7, at_most=False, of_ratio=True)),
    ]
    return rows, sent


def append(size: int, count: int) -> float:
    """Returns the MB/s of `count` appends to a preallocated file, each with a sync."""
    with tempfile.TemporaryFile(prefix="waybill-bench-", buffering=0) as file:
        os.posix_fallocate(file.fileno(), 0, size * count)
        os.fsync(file.fileno())
        group, began = b"Z" * size, time.monotonic()
        for _ in range(count):
            file.write(group)
            os.fdatasync(file.fileno())
        return size * count / (time.monotonic() - began) / 1e6
