"""Waybill against its first release, both with async flush and otherwise default settings."""

from measures import against, limit
from measures.limit import Reports, Stage
from rig import peers
from rig.effort import Effort
from rig.rows import Bar, Row

import first_release

PROGRAMS = first_release.TREE / "target" / "release"


def build() -> None:
    """Builds the broker and the sidecar of the first release."""
    first_release.build("--release", "-p", "waybill-broker", "-p", "waybill-sidecar")


def before(effort: Effort) -> Stage:
    """Measures the latency at a low rate, and the CPU per message under load."""
    with peers.waybill("async") as new, peers.waybill("async", programs=PROGRAMS) as old:
        both = [limit.prepared(new, "Waybill"), limit.prepared(old, "first")]
        timed: Reports = against.at_low_rate(effort, both)
        sent: Reports = against.alternate(
            effort.rounds, both, lambda server: limit.send(server, effort.send_s // 2)
        )
        backlog = limit.BACKLOG * effort.receive_s // 4
        got: Reports = against.alternate(
            effort.rounds, both, lambda server: limit.receive(server, backlog)
        )

    def latency(which: str, bar: Bar | None = None) -> Row:
        ours, theirs = ([against.delay(one, which) for one in timed[peer.name]] for peer in both)
        name = f"before: {which} at {against.E2E_RATE}/s, against 0.1.0"
        return Row(name, "ms", ours, theirs, bar)

    rows = [
        latency("p50"),
        latency("p99", Bar(1.2, of_ratio=True)),
        limit.cpu("before: send, CPU against 0.1.0", sent["Waybill"], sent["first"]),
        limit.cpu("before: receive and ack, CPU against 0.1.0", got["Waybill"], got["first"]),
    ]
    return rows, {"e2e": timed, "send": sent, "receive": got}
