"""What large messages, more brokers, limits, and access control with TLS cost."""

from typing import Any

from measures import against, jobs, limit
from measures.limit import Report, Reports, Stage
from rig import load, peers
from rig.cluster import cluster
from rig.effort import Effort, say
from rig.rows import Row

LARGE = 64 * 1024
# Large messages of a backlog, per second of `Effort.receive_s`.
LARGE_BACKLOG = 1_000
# The topic that bench/empty-call delivers.
STREAM = "stream"
# Workers, the threads of each, and their jobs per second of `Effort.receive_s`.
WORKERS, THREADS, JOBS_BACKLOG = 4, 20, 2_000


def large(effort: Effort) -> Stage:
    """Measures receives of 64 KiB from the page cache against a plain stream of the same bytes."""
    with peers.waybill("async") as ours, limit.empty_call() as plain:
        ours.create(STREAM, load.GROUP)

        def measure(server: Any) -> Report:
            ack = ["--ack", "batch" if server is plain else "each"]
            messages = LARGE_BACKLOG * effort.receive_s
            return limit.flawless(load.receive(server, STREAM, messages, 120, *ack, size=LARGE))

        got: Reports = against.alternate(effort.rounds, [ours, plain], measure)
    speeds = [[against.rate(report) * LARGE / 1e6 for report in one] for one in got.values()]
    name = "large: receive and ack of 64 KiB, against a plain gRPC stream"
    return [Row(name, "MB/s", speeds[0], speeds[1])], got


def compare(effort: Effort, name: str, both: list[Any], most: float) -> Stage:
    """Compares the server CPU per message of the first set-up with that of the second."""
    both = [limit.prepared(both[0], "changed"), limit.prepared(both[1], "usual")]
    sent, got = limit.sends(effort, both), limit.receives(effort, both)
    rows = [
        limit.cpu(name.format(what), reports["changed"], reports["usual"], most).without("theirs")
        for what, reports in (("send", sent), ("receive and ack", got))
    ]
    return rows, {"send": sent, "receive": got}


def brokers(effort: Effort) -> Stage:
    """Measures three brokers with 32 queues each against one with 8."""
    with cluster("async", brokers=3) as three, cluster("async") as one:
        three.queues = 32
        name = "brokers: CPU per {}, 3 with 32 queues each against 1 with 8"
        return compare(effort, name, [three, one], 1.15)


def empty_jobs(effort: Effort, slots: str, max_leases: int) -> Report:
    """Measures a group on three new brokers. A `max_leases` of 0 is no limit."""
    options = [f"--threads={THREADS}", f"--messages={JOBS_BACKLOG * effort.receive_s}"]
    options += ["--shortest=0ms", "--longest=0ms", "--warmup=0ms"]
    attributes = {"waybill.max.leases": str(max_leases)} if max_leases else {}
    with cluster("async", brokers=3) as server:
        server.create("jobs", load.GROUP, slots=slots, attributes=attributes)
        report: Report = jobs.jobs(server, 60, WORKERS, *options, size=load.SIZE)
    say(f"  slots {slots}, limit {max_leases}: {against.line(report)}")
    return report


def limited(effort: Effort) -> Stage:
    """Measures groups with a limit on their leases against the same without one."""
    rows, raw = [], {}
    for slots, most in ((str(THREADS), WORKERS * THREADS // 2), ("auto", 10_000)):
        ours, free = [], []
        for _ in range(effort.rounds):
            ours.append(empty_jobs(effort, slots, most))
            free.append(empty_jobs(effort, slots, 0))
        name = f"limited: slots `{slots}`, at most {most:,} leases, against no limit"
        rows.append(limit.rate(name, ours, free, 0.5))
        raw[slots] = [ours, free]
    return rows, raw


def secure(effort: Effort) -> Stage:
    """Measures access control and TLS, at sidecar and broker, against neither."""
    with cluster("async", is_guarded=True) as guarded, cluster("async") as plain:
        name = "secure: CPU per {}, access control and TLS against neither"
        return compare(effort, name, [guarded, plain], 1.25)
