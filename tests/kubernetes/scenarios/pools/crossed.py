"""1 and 4 slots, 3 and 12 pods and both scalers, crossed with loads and with the end of a node."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from house import CLUSTER, Cluster, check, expect

from ..long_jobs.nodes import INVITATION
from ..long_jobs.setup import SPARE
from . import loads
from .pool import CALM, LABEL, SPOT_TAINT, Found, Pool, Shape, opened

# Each scaler has a lane, in which large and small pools take turns. With more pools at once, pods
# start so slowly on two cores that the pod-seconds measure the node instead of the scaler.
SHAPES = [
    Shape("operator", 1, 3, "python"),
    Shape("operator", 1, 12, "gunicorn"),
    Shape("operator", 4, 3, "node"),
    Shape("operator", 4, 12, "python"),
    Shape("keda", 1, 12, "node"),
    Shape("keda", 1, 3, "gunicorn"),
    Shape("keda", 4, 12, "gunicorn"),
    Shape("keda", 4, 3, "python"),
]
WAKE_S = 2
POD_SECONDS = 1.25
REPLACEMENT_S = 60


@check("pools-wake", needs=["install"], calm=CALM, soak=True)
def wake(cluster: Cluster) -> str:
    """A first job has a pod within 2 s, and a pool at rest causes no write"""
    with opened(cluster, "pools-wake", [Shape("operator", 4, 3, "node", idle_s=1)]) as (pool,):
        seconds = []
        for _ in range(3):
            seconds.append(round(loads.wake(pool), 1))
            loads.empty(pool)
        pool.expect(f"{seconds} s are at most {WAKE_S}", max(seconds) <= WAKE_S)

        def versions() -> list[str]:
            objects = [*cluster.api.list("deployments", pool.namespace), *pool.pods().values()]
            return [one["metadata"]["resourceVersion"] for one in objects]

        pool.begin(1)
        time.sleep(10)
        before = versions()
        time.sleep(10)
        pool.expect("no write", versions() == before)
        loads.empty(pool)
    return f"after {seconds} s"


def register(shape: Shape) -> None:
    name = f"pools-{shape.name}"
    needs = "keda" if shape.scaler == "keda" else "install"

    @check(name, needs=[needs], calm=CALM, soak=True, lane=f"pools-{shape.scaler}")
    def run(cluster: Cluster) -> str:
        """A burst, a trickle and a rollout cost no attempt, and few needless pod-seconds"""
        with opened(cluster, name, [shape], brokers=2 if shape.most > 3 else 1) as (pool,):
            loads.grow_and_shrink(pool)
            loads.roll_out(pool)
            loads.empty(pool)
            ratio = loads.burst_and_trickle(pool)
            loads.empty(pool)
        note = f"{len(pool.sent)} jobs, {ratio:.2f} times the ideal pod-seconds"
        expect(ratio <= POD_SECONDS, note)
        return note


for one in SHAPES:
    register(one)


def full_pods(pool: Pool) -> int:
    """Returns the pods that stay on the first node. The HPA would ignore one spare pod in ten."""
    return pool.shape.most // 2


class SpareNode:
    """The second node, on which each pool has one busy pod when something happens to it."""

    def __init__(self, cluster: Cluster, pools: list[Pool]) -> None:
        self.cluster, self.pools = cluster, pools

    def each(self, action: Callable[[Pool], Found]) -> dict[Pool, Found]:
        with ThreadPoolExecutor(len(self.pools)) as threads:
            return dict(zip(self.pools, threads.map(action, self.pools), strict=True))

    def taint(self, *keys: str) -> None:
        taints = [{"key": key, "effect": "NoSchedule"} for key in ("spare", *keys)]
        spec = {"unschedulable": False, "taints": taints}
        self.cluster.api.patch("nodes", None, SPARE, {"spec": spec})

    def occupy(self) -> dict[Pool, dict[str, str]]:
        """Fills one more pod of each pool. Returns the pod of each of those jobs."""

        def fill(pool: Pool) -> dict[str, str]:
            jobs = pool.begin(pool.shape.slots)
            nodes = {pool.pods()[pod]["spec"]["nodeName"] for pod in jobs.values()}
            pool.expect(f"{jobs} run on {SPARE}", nodes == {SPARE})
            return jobs

        def shrink(pool: Pool) -> None:
            pool.wait("only full pods", lambda: len(pool.pods()) == full_pods(pool), 2)

        self.each(shrink)
        self.taint()
        return self.each(fill)

    def await_moves(self, jobs: dict[Pool, dict[str, str]]) -> None:
        for pool, old in jobs.items():
            pool.wait(f"{old} move", lambda p=pool, o=old: not o.items() & p.running().items())
            pool.finish(old)

    def drain(self) -> None:
        jobs = self.occupy()
        command = ("drain", SPARE, f"--pod-selector={LABEL}")
        with ThreadPoolExecutor(1) as thread:
            draining = thread.submit(self.cluster.kubectl, *command, seconds=300)

            def await_eviction(pool: Pool) -> None:
                busy = set(jobs[pool].values())
                pool.wait("the eviction", lambda: draining.done() or not pool.staying() & busy, 2)

            self.each(await_eviction)
            late = self.each(lambda pool: pool.begin(1))
            expect(not draining.done(), lambda: f"the drain has not waited: {draining.result()}")
            self.each(lambda pool: pool.finish(jobs[pool] | late[pool]))
            draining.result()

    def reclaim(self) -> dict[Pool, dict[str, str]]:
        jobs = self.occupy()
        self.taint(SPOT_TAINT)
        self.await_moves(jobs)
        return jobs

    def lose(self) -> tuple[dict[Pool, dict[str, str]], dict[Pool, float]]:
        """Returns the killed jobs, and the seconds until each pool had a new pod."""
        jobs, before = self.occupy(), self.each(Pool.staying)
        # The pods of this check prefer that node, which the scheduler takes for alive at first.
        self.taint("closed")
        self.cluster.command(CLUSTER / "join", "--end")
        began = time.monotonic()

        def replacement(pool: Pool) -> float:
            pool.wait("a new pod", lambda: pool.staying() - before[pool], 1)
            return time.monotonic() - began

        try:
            seconds = self.each(replacement)
            self.await_moves(jobs)
        finally:
            self.cluster.command(CLUSTER / "join", seconds=300)
        return jobs, seconds


@check("pools-nodes", needs=["spare-node"], calm=CALM, soak=True)
def nodes(cluster: Cluster) -> str:
    """All those pools go through a drain, a spot node's taint and a lost node"""
    with opened(cluster, "pools-nodes", SHAPES, placement=INVITATION) as pools:
        spare = SpareNode(cluster, pools)
        spare.taint("closed")
        try:
            spare.each(lambda pool: pool.begin(full_pods(pool) * pool.shape.slots))
            spare.drain()
            moved = spare.reclaim()
            killed, seconds = spare.lose()
        finally:
            spare.taint()
        spare.each(lambda pool: pool.account(moved[pool], killed[pool]))
    note = ", ".join(f"{pool.name} {took:.0f} s" for pool, took in seconds.items())
    expect(max(seconds.values()) <= REPLACEMENT_S, f"a lost pod was replaced late: {note}")
    return f"lost pods were replaced after: {note}"
