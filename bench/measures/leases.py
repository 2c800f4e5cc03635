"""Extending leases: Apache's broker one by one, Waybill's one by one and in batches. And what a client leaves behind.

Apache keeps its leases in RocksDB (popConsumerKVServiceInit, popConsumerKVServiceEnable), which syncs every write, whatever the
flush mode of messages is; so Waybill is held against it with SYNC_FLUSH, its default.
"""

import contextlib
import dataclasses
import math
import tempfile

from measures import against
from rig import load, peers, syncs, warmup
from rig.effort import say
from rig.rows import Bar, Row

TOPIC = "bench-leases"
BAR_N = 256
CPU_N = 1024
LEFT_BEHIND = 10_000
ENTRIES_MAX = 1024
CHANGE, BATCH_CHANGE = 200053, 200153
SYNCS = "waybill_store_syncs_total"
MEMORY = "/dev/shm"


@dataclasses.dataclass(frozen=True)
class Kind:
    """A way to extend messages at a server."""

    server: str
    how: str
    in_flight: int

    def under_way(self, n):
        """Requests in flight when n messages are extended: no message is in two of them."""
        return self.in_flight if self.how == "batch" else min(self.in_flight, n)

    def name(self, n):
        """As the tables say it."""
        if self.how == "batch":
            return f"batches of {n}, {self.in_flight} in flight"
        return "one by one, serial" if self.in_flight == 1 else f"one by one, {self.under_way(n)} in flight"


A_SERIAL, A_MANY = Kind("Apache", "each", 1), Kind("Apache", "each", 128)
B_SERIAL, B_MANY = Kind("Waybill", "each", 1), Kind("Waybill", "each", 128)
C_FOUR = Kind("Waybill", "batch", 4)
KINDS = (A_SERIAL, B_SERIAL, A_MANY, B_MANY, C_FOUR)


def leases(effort, alone):
    """All of it; rows and raw values."""
    with contextlib.ExitStack() as stack:
        say("  starting brokers, which takes a while")
        servers = [stack.enter_context(peers.broker("Waybill", "sync"))]
        if not alone:
            servers.append(stack.enter_context(peers.apache_broker()))
        servers = {server.name: server for server in servers}
        for server in servers.values():
            server.create(TOPIC, load.GROUP)
        seen = alternate(effort, servers)
        synced = watched(effort, servers)
    cpu = without_disk(effort)
    gone = left_behind(effort)
    rows = [*throughput(seen), *synced_rows(seen, synced),
            Row(f"leases: extended per CPU-second of the broker, batches of {CPU_N}, no disk", "messages",
                [against.per_cpu(report) for report in cpu], None, Bar(300_000, at_most=False)), *gone_rows(gone)]
    raw = {f"{kind.server} {kind.name(BAR_N)}": reports for kind, reports in seen.items()}
    return rows, {**raw, "no disk": cpu, "left behind": gone}


def alternate(effort, servers):
    """{kind: reports of all rounds}. In a round each kind has its turn, and the other server is paused."""
    seen = {}
    if "Apache" in servers:
        with against.paused([server for server in servers.values() if not server.is_apache]):
            warmup.until_steady(effort.warm_s, lambda: extend(servers["Apache"], A_MANY, BAR_N, effort.lease_s))
    for number in range(effort.rounds + 1):
        for kind in (kind for kind in KINDS if kind.server in servers):
            with against.paused([server for name, server in servers.items() if name != kind.server]):
                report = against.undisturbed(extend, servers[kind.server], kind, BAR_N, effort.lease_s)
            if number > 0:
                seen.setdefault(kind, []).append(report)
            say(f"  {f'{number}/{effort.rounds}' if number else 'warm'} {kind.name(BAR_N):28} {against.line(report)}")
    return seen


def extend(server, kind, n, seconds):
    """One measurement; its report."""
    under_way = kind.under_way(n)
    options = ["--topic", TOPIC, "--how", kind.how, "--messages", n, "--in-flight", under_way, "--warmup", "500ms",
               *(["--admin", server.metrics] if server.metrics else [])]
    return load.run(server, "leases", seconds, *options, at=["--namesrv", server.endpoint],
                    connections=min(load.CONNECTIONS, under_way))


def watched(effort, servers):
    """{kind of Apache: syncs per message}, by strace; empty without strace or Apache."""
    if "Apache" not in servers or not syncs.available():
        return {}
    seen, apache = {}, servers["Apache"]
    with against.paused([server for server in servers.values() if server is not apache]), \
            syncs.watching(apache.pids["broker"]) as watch:
        for kind in (A_SERIAL, A_MANY):
            report = extend(apache, kind, BAR_N, effort.lease_s)
            seen[kind] = watch.during(report) / max(1, report["messages"])
            say(f"  strace {kind.name(BAR_N)}: {seen[kind]:.2f} syncs a message, {against.rate(report):,.0f}/s")
    return seen


def throughput(seen):
    """Waybill's messages a second against Apache's, and its errors."""
    rows = []
    for ours, theirs, factor, repeated in ((B_SERIAL, A_SERIAL, None, ""), (B_MANY, A_MANY, 2, ""), (C_FOUR, A_MANY, 20, "theirs")):
        against_what = f"; Apache {theirs.name(BAR_N)}" if ours.how != theirs.how else ""
        rows.append(Row(f"leases: {BAR_N} messages, {ours.name(BAR_N)}{against_what}", "messages/s", rates(seen[ours]),
                        rates(seen.get(theirs, [])), factor and Bar(factor, at_most=False, of_ratio=True), repeated=repeated))
    serial = Row("", "", rates(seen[C_FOUR]), rates(seen.get(A_SERIAL, []))).ratios()
    rows.append(Row(f"leases: the same batches; Apache {A_SERIAL.name(BAR_N)}", "×", serial, None, Bar(150, at_most=False)))
    errors = [sum(sum(report["errors"].values()) for kind, reports in seen.items() if kind.server == server for report in reports)
              for server in ("Waybill", "Apache")]
    return [*rows, Row("leases: errors of all requests", "", errors[:1], errors[1:] if A_SERIAL in seen else None, Bar(0))]


def rates(reports):
    """Messages a second of each."""
    return [against.rate(report) for report in reports]


def synced_rows(seen, synced):
    """Syncs: of Waybill per batch and per message, by its own count; of Apache per message, by strace."""
    batch = [value for report in seen[C_FOUR] if (value := per_batch(report, C_FOUR)) is not None]
    rows = [Row("leases: syncs per batch, most of all runs", "syncs", [max(batch)] if batch else [], None, Bar(1))]
    for ours, theirs in ((B_SERIAL, A_SERIAL), (B_MANY, A_MANY)):
        rows.append(Row(f"leases: {BAR_N} messages, syncs per message, {ours.name(BAR_N)}", "syncs",
                        [per_message(report) for report in seen[ours]], [synced[theirs]] if theirs in synced else None))
    return rows


def per_batch(report, kind):
    """Syncs per batch. A batch that is under way when it is counted may have its sync and not its answer yet."""
    batches = asked(report, BATCH_CHANGE)
    return max(0, report["counters"].get(SYNCS, 0) - kind.in_flight) / batches if batches else None


def per_message(report):
    """Syncs per message."""
    return report["counters"].get(SYNCS, 0) / max(1, report["messages"])


def without_disk(effort):
    """Reports of large batches with the log in memory: what the broker's CPU alone can do."""
    with peers.broker("Waybill", "async", within=MEMORY) as server:
        server.create(TOPIC, load.GROUP)
        reports = [extend(server, C_FOUR, CPU_N, effort.lease_s) for _ in range(effort.rounds + 1)][1:]
    for report in reports:
        say(f"  no disk, batches of {CPU_N}: {against.per_cpu(report):,.0f} per CPU-second; {against.line(report)}")
    return reports


def left_behind(effort):
    """Reports of a client that leaves a sidecar, which batches, with many messages."""
    with tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder, peers.start_pair(folder, "sync") as pair:
        peer = pair.ready()
        peer.create(TOPIC, load.GROUP)
        reports = [load.run(peer, "disconnect", 1, "--topic", TOPIC, "--messages", LEFT_BEHIND, "--in-flight", 16,
                            "--admin", pair.admins[0]) for _ in range(effort.rounds)]
    for report in reports:
        say(f"  {LEFT_BEHIND:,} left behind: all visible after {all_visible(report):.2f} s, {requests(report)} requests")
    return reports


def gone_rows(reports):
    """What the bars ask of a client that left."""
    return [Row(f"leases: a client left {LEFT_BEHIND:,} messages, until another has all", "s", [all_visible(r) for r in reports], None, Bar(2)),
            Row(f"leases: a client left {LEFT_BEHIND:,} messages, requests to return them", "", [requests(r) for r in reports], None,
                Bar(math.ceil(LEFT_BEHIND / ENTRIES_MAX))),
            Row(f"leases: a client left {LEFT_BEHIND:,} messages, not seen again", "messages", [r["more"]["missing"] for r in reports], None, Bar(0))]


def all_visible(report):
    """Seconds from when the client said that it leaves."""
    return report["latenciesMs"]["visible"]["max"] / 1000


def requests(report):
    """Changes that the broker was asked for, single ones and batches."""
    return asked(report, CHANGE) + asked(report, BATCH_CHANGE)


def asked(report, code):
    """Requests with a code that the broker has counted, however it answered."""
    return sum(rise for name, rise in report["counters"].items()
               if name.startswith("waybill_broker_requests_total{") and f'request_code="{code}"' in name)
