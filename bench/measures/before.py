"""Waybill against its last release or other earlier programs, both with async flush."""

import pathlib

from measures import against, limit
from measures.limit import Reports, Stage
from rig import peers
from rig.effort import Effort
from rig.rows import Bar, Row

import last_release

PROGRAMS = last_release.TREE / "target" / "release"
# The bars mean no loss, and allow this much for the noise of a shared host.
NOISE = 0.05


def build() -> None:
    """Builds the broker and the sidecar of the last release."""
    packages = ("-p", "waybill-broker", "-p", "waybill-sidecar")
    last_release.build("--release", *packages)


def before(effort: Effort) -> Stage:
    """Measures the latency at a low rate, and the loads of `nats`."""
    programs = pathlib.Path(effort.earlier) if effort.earlier else PROGRAMS
    other = "an earlier build" if effort.earlier else "the last release"
    with peers.waybill("async") as new, peers.waybill("async", programs=programs) as old:
        both = [limit.prepared(new, "Waybill"), limit.prepared(old, "earlier")]
        timed: Reports = against.at_low_rate(effort, both)
        loads = {"send": limit.sends(effort, both), "receive and ack": limit.receives(effort, both)}

    def latency(which: str, bar: Bar | None = None) -> Row:
        ours, theirs = ([against.delay(one, which) for one in timed[peer.name]] for peer in both)
        name = f"before: {which} at {against.E2E_RATE}/s, against {other}"
        row: Row = Row(name, "ms", ours, theirs, bar).without("ours")
        return row

    rows = [latency("p50"), latency("p99", Bar(1.2, of_ratio=True))]
    for what, reports in loads.items():
        name = f"before: {what}, against {other}"
        sides = reports["Waybill"], reports["earlier"]
        rows.append(limit.rate(name, *sides, 1 - NOISE).without("ours"))
        rows.append(limit.cpu(f"{name}, server CPU", *sides, 1 + NOISE).without("ours"))
    return rows, {"latency": timed, **loads}
