"""Joins in a row against BullMQ, and the cost of parents that wait."""

import time

from measures.job_libraries import Rig, Side
from measures.job_queues import CLIENTS
from rig import usage
from rig.rows import Bar, Row

NODE = ("node", CLIENTS / "joins.js")
# The default limit of a broker's container.
MEMORY_MIB = 1024


def title(brokers: int) -> str:
    return "one broker" if brokers == 1 else f"{brokers} brokers"


def flows(rig: Rig, brokers: int, rounds: int, count: int) -> list[Row]:
    """Runs one parent at a time. The two systems take turns."""
    ours = Side(NODE, "waybill", count, 4, "standalone" if brokers == 1 else brokers)
    theirs = Side(NODE, "bullmq", count, 4, "redis")

    def run(side: Side, joins: int, work_ms: int) -> tuple[float, float]:
        load = {"action": "flow", "joins": joins, "work_ms": work_ms}
        sample, starts = rig.client(side, queue=next(rig.queues), **load)
        return sample.figure, float(starts)

    rows = []
    for work_ms, bar in ((50, Bar(2, of_ratio=True)), (0, None)):
        times: dict[Side, list[float]] = {ours: [], theirs: []}
        for number in range(rounds):
            for side in reversed(times) if number % 2 else times:
                times[side].append(run(side, 5, work_ms)[0])
        name = f"{title(brokers)}: five joins in a row, with children of {work_ms} ms"
        rows.append(Row(name, "ms, p50", times[ours], times[theirs], bar))
    name = f"{title(brokers)}: starts of a parent for one join"
    return [*rows, Row(name, "", [run(ours, 1, 50)[1]], bar=Bar(2))]


def waiting(rig: Rig, brokers: int, count: int, seconds: float) -> list[Row]:
    """Watches new servers on which parents wait for children that nobody runs."""
    rig.servers[brokers] = rig.start(brokers)
    side = Side(NODE, "waybill", count, 100, brokers)
    rig.client(side, queue=next(rig.queues), action="wait", joins=1, work_ms=0)
    # The last process is the sidecar.
    pids = rig.servers[brokers][1][:-1]
    before = [usage.cpu_us(pid) for pid in pids]
    time.sleep(seconds)
    spent = max(usage.cpu_us(pid) - start for pid, start in zip(pids, before, strict=True))
    name = f"{title(brokers)}: {count:,} waiting parents"
    memory = max(map(usage.resident_mib, pids))
    return [
        Row(name, "% of a core, busiest broker", [spent / seconds / 1e4], bar=Bar(1)),
        Row("… memory", "MiB", [memory], bar=Bar(MEMORY_MIB)),
    ]
