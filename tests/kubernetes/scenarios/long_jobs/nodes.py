"""The workers' node is cordoned, drained, reclaimed or maintained. The checks share one lane."""

import contextlib
import functools
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from house import STATE

from .setup import SPARE
from .studio import LEASE_S, MARKS, Studio, numbered, scenario

ON_SPARE = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [SPARE]}]}
PREFERENCES = [{"weight": 100, "preference": ON_SPARE}]
INVITATION = {
    "tolerations": [{"key": "spare", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": PREFERENCES}},
}
node_scenario = functools.partial(scenario, lane=SPARE, needs="spare-node")


@contextlib.contextmanager
def busy_on_spare(studio: Studio, jobs: int = 1) -> Iterator[list[str]]:
    """Yields the pods of running jobs, and restores the node afterwards."""
    studio.pod["spec"] |= INVITATION
    studio.start()
    pods = studio.begin(*numbered(jobs))
    nodes = {studio.get("pods", pod)["spec"]["nodeName"] for pod in pods}
    studio.expect(f"the workers are on {SPARE}", nodes == {SPARE})
    try:
        yield pods
    finally:
        usual = {"unschedulable": False, "taints": [{"key": "spare", "effect": "NoSchedule"}]}
        studio.api.patch("nodes", None, SPARE, {"spec": usual})


def leave_node(studio: Studio, *command: str) -> None:
    studio.specs["ScaledObject"]["maxReplicaCount"] = 1
    with busy_on_spare(studio) as (old,):
        studio.send("next", "last")
        studio.wait("the marks", lambda: MARKS.items() <= studio.marks(old).items(), 60)
        studio.kubectl(*command)
        studio.stays("the busy pod stays", lambda: old in studio.pods(), 15)
        studio.finish("all")
        studio.wait("no marks", lambda: not MARKS.keys() & studio.marks(old).keys(), 60)
        studio.wait("a warning", lambda: "NodeLeaving" in studio.warnings(), 120)
        studio.change("scaledobjects", maxReplicaCount=2)
        studio.finish_each_once(3)
        later = {event.pod for event in studio.events("started")[1:]}
        studio.expect("the backlog runs elsewhere", old not in later)
        studio.wait("the node is free", lambda: not studio.get("pods", old))


@node_scenario("busy-cordon")
def cordon(studio: Studio) -> None:
    """A worker on a cordoned node finishes its job, and its backlog goes to a further replica"""
    leave_node(studio, "cordon", SPARE)


@node_scenario("keda-node-removal", shared=True)
def node_removal(studio: Studio) -> None:
    """The same with Karpenter's taint, behind a shared Proxy"""
    leave_node(studio, "taint", "node", SPARE, "karpenter.sh/disrupted:NoSchedule")


@node_scenario("busy-spot-notice")
def spot_notice(studio: Studio) -> None:
    """A spot node's taint gives 30 s: the job saves a checkpoint, and loses no attempt"""
    with busy_on_spare(studio):
        taint = "cloud.google.com/impending-node-termination:NoSchedule"
        studio.kubectl("taint", "node", SPARE, taint)
        studio.expect_resumed(30)


@node_scenario("busy-spot-taint")
def spot_taint(studio: Studio) -> None:
    """With moveOnTaints, Karpenter's taint moves a job, with its checkpoint and its attempt"""
    taint = "karpenter.sh/disrupted"
    studio.specs["ConsumerGroup"]["workload"]["moveOnTaints"] = [taint]
    with busy_on_spare(studio):
        studio.kubectl("taint", "node", SPARE, f"{taint}:NoSchedule")
        studio.expect_resumed(60)


@node_scenario("keda-drain-shared", shared=True)
@node_scenario("keda-drain")
def drain(studio: Studio) -> None:
    """kubectl drain of the only proxy and busy workers waits for the jobs, while new ones run"""
    studio.specs["Proxy"]["pod"] = INVITATION
    with busy_on_spare(studio, 2):
        (proxy,) = studio.api.list("pods", studio.name, "app.kubernetes.io/name=waybill-proxy")
        studio.expect(f"the proxy is on {SPARE}", proxy["spec"]["nodeName"] == SPARE)
        with subprocess.Popen(["kubectl", "drain", SPARE], stdout=subprocess.DEVNULL) as kubectl:
            try:
                studio.stays("the drain waits", lambda: kubectl.poll() is None, LEASE_S)
                studio.begin("late")
                studio.finish_each_once(3)
                studio.wait("the drain ends", lambda: kubectl.poll() == 0)
            finally:
                kubectl.kill()


def agents(pid: str, program: str) -> Iterator[int]:
    """Yields the processes of this program among the descendants of `pid`."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:2]
        if program in (Path(word).name for word in words):
            yield int(pid)
        else:
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                yield from agents(child, program)


@node_scenario("busy-node-agents")
def node_agents(studio: Studio) -> None:
    """The kubelet and containerd restart under a terminating worker, whose job goes on"""
    node = (STATE / SPARE / "node.pid").read_text().strip()
    with busy_on_spare(studio) as (pod,):
        studio.evict(pod)
        studio.wait("SIGTERM", lambda: "draining" in studio.log(pod))
        for program in ("kubelet", "containerd"):
            (agent,) = agents(node, program)
            os.kill(agent, signal.SIGTERM)
            studio.stays(f"the job outlasts {program}", studio.undisturbed, 30)
        studio.finish_each_once(1)
