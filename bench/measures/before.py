"""Waybill against its first release or other earlier programs, both with async flush."""

import pathlib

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
    """Measures the latency at a low rate. The first release had no batches by default."""
    programs = pathlib.Path(effort.earlier) if effort.earlier else PROGRAMS
    settings, other = (peers.PROXY, "an earlier build") if effort.earlier else ({}, "0.1.0")
    with peers.waybill("async") as new, peers.waybill("async", settings, programs) as old:
        both = [limit.prepared(new, "Waybill"), limit.prepared(old, "earlier")]
        timed: Reports = against.at_low_rate(effort, both)

    def latency(which: str, bar: Bar | None = None) -> Row:
        ours, theirs = ([against.delay(one, which) for one in timed[peer.name]] for peer in both)
        name = f"before: {which} at {against.E2E_RATE}/s, against {other}"
        row: Row = Row(name, "ms", ours, theirs, bar).without("ours")
        return row

    return [latency("p50"), latency("p99", Bar(1.2, of_ratio=True))], timed
