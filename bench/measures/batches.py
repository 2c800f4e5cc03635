"""Batches over HTTP: against NATS JetStream at its best, and a job queue against a plain topic."""

import functools
import statistics
import subprocess
from collections.abc import Callable

from measures import against, limit
from measures.limit import Report, Reports, Stage
from rig import load, peers, usage
from rig.effort import Effort, say
from rig.rows import Bar, Row

# Calls in flight and the messages of each. Both make 512, and the libraries receive at most 32.
LARGE, SMALL = (4, 128), (16, 32)
# The ways of NATS, of which the faster counts.
NATS_SENDS = {"asynchronous publishing": ("async", *LARGE), "fast batches": ("ingest", *LARGE)}
NATS_RECEIVES = {"fetches of 32": ("batch", *SMALL), "fetches of 128": ("batch", *LARGE)}
# The load generator adds this share for its warm-up.
WARM_UP = 0.2
# The messages of a measurement, per second of `Effort.send_s`.
MESSAGES = 50_000


def run(
    server: peers.Peer, calls: str, messages: int, *options: str, receives: tuple[int, int] = SMALL
) -> Report:
    """Runs `waybill bench batches` on the topic that is named like the group."""
    connections, batch = LARGE if calls == "send" else receives
    shape = [calls, f"--topic={load.GROUP}", f"--batch={batch}", f"--messages={messages}", *options]
    report = limit.flawless(load.run(server, "batches", 120, *shape, connections=connections))
    if report["messages"] != messages:
        raise load.LoadError(f"only {report['messages']} of {messages} messages got through")
    return report


def create_queue(server: peers.Peer) -> None:
    """Creates a default job queue for `run`."""
    command = ["queue", "create", load.GROUP, f"--broker={server.admin.brokers[0]}"]
    subprocess.run([*server.generator, *command], check=True, stdout=subprocess.DEVNULL)


def in_turns(rounds: int, sides: dict[str, Callable[[], Report]]) -> Reports:
    """Measures each side once a round. Each has new servers, or their logs would fill the disk."""
    reports: Reports = {name: [] for name in sides}
    for number in range(rounds):
        for name in reversed(sides) if number % 2 else sides:
            reports[name].append(against.undisturbed(sides[name]))
            say(f"  {number + 1}/{rounds} {name}: {against.line(reports[name][-1])}")
    return reports


def against_nats(effort: Effort) -> Stage:
    """Measures broker and sidecar against the best way of NATS, which never syncs."""
    messages = MESSAGES * effort.send_s

    def ours(flush: str, calls: str, receives: tuple[int, int] = LARGE) -> Report:
        with peers.waybill(flush) as server:
            server.create(load.GROUP, load.GROUP)
            return run(server, calls, messages, receives=receives)

    def theirs(action: str, how: str, calls: int, batch: int) -> Report:
        shape = [f"-how={how}", f"-calls={calls}", f"-batch={batch}", f"-messages={messages}"]
        with limit.nats("async") as server:
            return limit.load_nats(server, action, *shape, f"-seconds={max(1, effort.send_s // 4)}")

    rows, raw = [], {}
    for action, calls, ways, bars in (
        ("send", "send", NATS_SENDS, {"async": 1.2, "sync": 0.8}),
        ("receive", "receive-ack", NATS_RECEIVES, {"async": 1.8, "sync": None}),
    ):
        sides: dict[str, Callable[[], Report]] = {
            **{flush: functools.partial(ours, flush, calls) for flush in bars},
            **{name: functools.partial(theirs, action, *way) for name, way in ways.items()},
        }
        if action == "receive":
            sides["small"] = functools.partial(ours, "async", calls, SMALL)
        reports = raw[action] = in_turns(effort.rounds, sides)
        rates = {name: [*map(against.rate, reports[name])] for name in ways}
        (_, slower), (_, faster) = sorted((statistics.median(rates[it]), it) for it in ways)
        title, best = f"batches: {calls.replace('-', ' and ')}", reports[faster]
        unsynced = limit.rate(title, reports["async"], best, bars["async"])
        unsynced.label = f"{action}s"
        synced = limit.rate(f"{title}, only Waybill syncs", reports["sync"], best, bars["sync"])
        rows += [
            unsynced,
            limit.cpu(f"{title}, server CPU", reports["async"], best),
            synced.without("theirs"),
            Row(f"{title}, NATS with {slower} instead", "messages/s", [], rates[slower]),
        ]
    small = [*map(against.rate, raw["receive"]["small"])]
    return [*rows, Row(f"{title}, Waybill with 32 a call instead", "messages/s", small, [])], raw


def queue(effort: Effort) -> Stage:
    """Measures the whole way of a job in a default job queue, and in a plain topic."""
    jobs = MESSAGES * effort.send_s // 2

    def measure(is_queue: bool) -> Report:
        with peers.waybill("sync") as server:
            if is_queue:
                create_queue(server)
            else:
                server.create(load.GROUP, load.GROUP)
            before = sum(map(usage.cpu_us, server.pids.values()))
            report = run(server, "receive-ack", jobs, *["--results"] * is_queue)
            spent = sum(map(usage.cpu_us, server.pids.values())) - before
        return report | {"jobUs": spent / (jobs * (1 + WARM_UP))}

    got = in_turns(effort.rounds, {"queue": lambda: measure(True), "topic": lambda: measure(False)})
    ours, plain = ([report["jobUs"] for report in reports] for reports in got.values())
    name = "queue: {}, against a plain topic"
    return [
        Row(name.format("server CPU for a job"), "µs", ours, plain, Bar(1.4, of_ratio=True)),
        limit.rate(name.format("receive and ack"), got["queue"], got["topic"]).without("theirs"),
    ], got
