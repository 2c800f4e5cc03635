"""Releases of a pool of the Python library: beside long jobs, broken, at zero, on one GPU."""

import contextlib
import time
from collections.abc import Iterator

from house import Cluster, check, is_ready

from .pool import CALM, COMMANDS, PYTHON, Json, Pool, Shape, opened

CRASH = [str(PYTHON), "-c", "import time; time.sleep(10); raise SystemExit('no model')"]


def release(pool: Pool, **container: object) -> None:
    spec = pool.pod()
    spec["containers"][0] |= container
    annotations = {"example.com/release": str(time.time()), "waybill.dev/wait-for-worker": "true"}
    patch = {"spec": {"template": {"metadata": {"annotations": annotations}, "spec": spec}}}
    pool.api.patch("deployments", pool.namespace, pool.name, patch)


def change(pool: Pool, **workers: object) -> None:
    pool.api.patch("jobqueues", pool.namespace, pool.name, {"spec": {"workers": workers}})


def status(pool: Pool, kind: str = "jobqueues") -> Json:
    return dict(pool.api.get(kind, pool.namespace, pool.name)["status"])


def await_reason(pool: Pool, reason: str) -> None:
    def has_reason() -> bool:
        found = pool.cluster.condition("jobqueues", pool.namespace, pool.name, "WorkersAvailable")
        return bool(found[1] == reason)

    pool.wait(f"the reason is {reason}", has_reason, 1)


@contextlib.contextmanager
def one_device(cluster: Cluster, name: str) -> Iterator[Json]:
    """Gives the node one unit of a new resource, and yields the resources that ask for it."""
    node, resource = cluster.api.list("nodes", None)[0]["metadata"]["name"], f"example.com/{name}"

    def set_capacity(value: str) -> None:
        patch = f'{{"status": {{"capacity": {{"{resource}": {value}}}}}}}'
        cluster.kubectl("patch", "node", node, "--subresource=status", "--type=merge", "-p", patch)

    set_capacity('"1"')
    try:
        yield {"limits": {resource: "1"}}
    finally:
        set_capacity("null")


@check("releases-crash", needs=["install"], calm=CALM, soak=True, lane="releases-crash")
def crash(cluster: Cluster) -> str:
    """A crashing release leaves all three workers, and a good one runs jobs beside long ones"""
    with opened(cluster, "releases-crash", [Shape("operator", 4, 3, "python")]) as (pool,):
        change(pool, replicas={"min": 3})
        jobs = pool.begin(12)
        long_jobs = {pod: job for job, pod in jobs.items()}
        pool.finish(jobs.keys() - set(long_jobs.values()))

        release(pool, command=CRASH)

        def has_crashed() -> bool:
            states = [pod["status"].get("containerStatuses", []) for pod in pool.pods().values()]
            return any(state["restartCount"] for containers in states for state in containers)

        pool.wait("the new worker has crashed", has_crashed, 2)
        ready = {name for name, pod in pool.pods().items() if is_ready(pod)}
        pool.expect("only the old pods are ready, and stay", ready == long_jobs.keys())
        pool.expect("none terminates", pool.staying() >= ready)

        release(pool)
        pool.wait("the old pods terminate", lambda: not pool.staying() & long_jobs.keys())
        began = time.monotonic()
        pool.begin(1)
        waited_s = time.monotonic() - began
        pool.expect("the long jobs go on", pool.running().keys() >= set(long_jobs.values()))
        pool.account()
    return f"beside three long jobs, a new one waited {waited_s:.1f} s"


@check("releases-zero", needs=["install"], calm=CALM, soak=True, lane="releases-zero")
def at_zero(cluster: Cluster) -> None:
    """A pool at zero tries each release, and a missing image makes its JobQueue Degraded"""
    with opened(cluster, "releases-zero", [Shape("operator", 1, 2, "python", 2)]) as (pool,):
        await_reason(pool, "ScaledToZero")
        release(pool, image="missing:2", imagePullPolicy="Never")
        await_reason(pool, "WorkersFailing")
        holding = {one["type"] for one in status(pool)["conditions"] if one["status"] == "True"}
        pool.expect(f"{holding} are Ready and Degraded", holding == {"Ready", "Degraded"})
        release(pool)
        await_reason(pool, "ScaledToZero")


@check("releases-scarce", needs=["install"], calm=CALM, soak=True, lane="releases-scarce")
def scarce(cluster: Cluster) -> str:
    """On a single GPU the worker stays until the named remedy, and a preempted job moves at once"""
    name, shape = "releases-scarce", Shape("operator", 1, 1, "python")
    with one_device(cluster, name) as gpu, opened(cluster, name, [shape]) as (pool,):
        release(pool, resources=gpu)
        change(pool, replicas={"min": 1}, moveOnPreemption=True)
        await_reason(pool, "WorkersConnected")
        (old,) = pool.staying()
        # This job stops when it is told to, unlike the pool's usual one.
        stoppable = [*map(str, COMMANDS["python"]), "--stoppable"]
        release(pool, resources=gpu, command=stoppable)
        pool.wait("the remedy", lambda: "maxSurge: 0" in str(status(pool, "consumergroups")), 2)
        # The operator would delete a pod within a few rounds of that warning.
        time.sleep(10)
        pool.expect("the only worker stays", old in pool.staying())
        strategy = {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
        pool.api.patch("deployments", name, pool.name, {"spec": {"strategy": strategy}})

        def has_rolled_out() -> bool:
            seen = status(pool, "deployments")
            counts = [seen.get(key) for key in ("replicas", "updatedReplicas", "readyReplicas")]
            return old not in pool.pods() and counts == [1, 1, 1]

        pool.wait("the rollout ends", has_rolled_out, 2)
        (job,) = pool.begin(1)
        cluster.kubectl("create", "priorityclass", name, "--value=1000")
        urgent = pool.pod() | {"priorityClassName": name, "terminationGracePeriodSeconds": 1}
        urgent["containers"][0] |= {"resources": gpu, "command": ["sleep", "600"]}
        pool.api.create("pods", name, {"metadata": {"name": "urgent"}, "spec": urgent})
        began = time.monotonic()
        pool.wait("a node", lambda: pool.api.get("pods", name, "urgent")["spec"].get("nodeName"))
        waited_s = time.monotonic() - began
        pool.api.delete("pods", name, "urgent")
        cluster.kubectl("delete", "priorityclass", name)
        pool.wait("the job begins again", lambda: len(pool.events("started")) == 2)
        pool.account(moved=[job])
    return f"the urgent pod had its node after {waited_s:.0f} s"
