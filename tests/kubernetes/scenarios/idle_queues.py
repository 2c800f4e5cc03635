"""What job queues cost while they have neither jobs nor pods."""

import contextlib
import os
import time
from pathlib import Path

from house import ROOT, Cluster, check, expect, wait_for

from .admission import BY_MAIN, manifest
from .measures import DEVELOPMENT_IMAGE_MIB, MANIFEST, operators
from .shop import OPERATORS, RELEASE, make_namespace

CALM = "it measures what operators cost"
IDLE_S = 60
# Of one core, for 100 queues and optimised programs.
SHARE = 0.01
PROGRAMS = ("waybill-operato", "waybill-broker", "coredns")


def processor_seconds() -> float:
    """Returns the CPU time of the cluster's operators, brokers and DNS."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_counted = (process / "comm").read_text().strip() in PROGRAMS
            if is_counted and "waybill-e2e" in (process / "cgroup").read_text():
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def idle_share() -> float:
    before = processor_seconds()
    time.sleep(IDLE_S)
    return (processor_seconds() - before) / IDLE_S


def measure(cluster: Cluster, namespace: str, count: int) -> tuple[float, str]:
    """Returns the share of a core that the queues add, and a note with all figures."""
    api = cluster.api
    make_namespace(cluster, namespace)
    cluster.apply(MANIFEST, namespace)
    cluster.wait_ready("brokers", namespace, "main")
    without = idle_share()
    for name in (f"queue-{number}" for number in range(count)):
        labels = {"waybill.dev/queue": name}
        pod = {"containers": [{"name": "worker", "image": "none"}]}
        template = {"metadata": {"labels": labels}, "spec": pod}
        spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
        api.create("deployments", namespace, {"metadata": {"name": name}, "spec": spec})
        queue = BY_MAIN | {"workers": {"replicas": {"max": 2}}}
        api.create("jobqueues", namespace, manifest("JobQueue", name, queue))

    def versions() -> list[str]:
        kinds = ("jobqueues", "consumergroups", "topics", "deployments")
        objects = [one for kind in kinds for one in api.list(kind, namespace)]
        return [one["metadata"]["resourceVersion"] for one in objects]

    def is_settled() -> bool:
        statuses = [
            one["status"] for one in api.list("consumergroups", namespace) if "status" in one
        ]
        if sum("pool" in status and "waiting" in status for status in statuses) < count:
            return False
        before = versions()
        time.sleep(10)
        return versions() == before

    wait_for("all queues are reported and counted", 600, is_settled, 5)
    written = versions()
    share = idle_share() - without
    resident, _ = operators(cluster)
    note = f"{count} queues: {share:.2%} of a core, and an operator of {resident / 2**20:.0f} MiB"
    expect(versions() == written, f"something was written while nothing changed; {note}")
    pods = cluster.wait_pods(RELEASE, OPERATORS, 2)
    states = [pod["status"]["containerStatuses"][0] for pod in pods]
    expect(not any(state["restartCount"] for state in states), f"an operator has died; {note}")
    cluster.kubectl("delete", "namespace", namespace, "--wait=false")
    return share, note


@check("idle-hundred", needs=["install"], calm=CALM, soak=True)
def hundred(cluster: Cluster) -> str:
    """A hundred idle JobQueues cost operator, broker and DNS at most 1 % of a core"""
    share, note = measure(cluster, "idle-hundred", 100)
    image_mib = (ROOT / ".cache/images/waybill-operator.tar").stat().st_size / 2**20
    expect(share <= SHARE or image_mib > DEVELOPMENT_IMAGE_MIB, note)
    return note


@check("idle-thousand", needs=["install"], calm=CALM, soak=True)
def thousand(cluster: Cluster) -> str:
    """A thousand idle JobQueues fit into the operator's default memory, and cause no write"""
    return measure(cluster, "idle-thousand", 1000)[1]
