"""What one pool goes through by itself: a burst, a trickle and a rollout."""

import math
import random
import time

from house import Cluster, check

from .pool import CALM, Pool, Shape, opened

# The HPA decides this often, which adds to the idle time of a pool that KEDA scales.
HPA_PERIOD_S = 15
TRICKLE_S = 60
JOB_S = (20, 30)


def wake(pool: Pool) -> float:
    """Sends a first job, and returns the seconds until its pod exists."""
    began = time.monotonic()
    pool.send(1)
    pool.wait("a first pod", pool.pods, every=0.05)
    return time.monotonic() - began


def grow_and_shrink(pool: Pool) -> None:
    """One job beside full pods gets the last pod, and a single job keeps its pod."""
    pool.begin((pool.shape.most - 1) * pool.shape.slots - len(pool.sent))
    pool.begin(1)
    pool.wait("all jobs run", lambda: len(pool.running()) == len(pool.sent))
    one_each = {pod: job for job, pod in pool.running().items()}
    # The ReplicaSet's own choice would be the youngest pods.
    kept = dict(list(one_each.items())[-2:])
    pool.finish(set(pool.sent) - set(kept.values()))
    pool.wait("the idle pods leave", lambda: len(pool.staying()) <= len(kept))
    pool.expect(f"{kept} stay", pool.staying() == kept.keys())


def roll_out(pool: Pool) -> None:
    """The running jobs go on in their terminating pods, and a new one runs elsewhere."""
    old = pool.running()
    template = {"metadata": {"annotations": {"example.com/release": str(time.time())}}}
    pool.api.patch("deployments", pool.namespace, pool.name, {"spec": {"template": template}})
    pool.wait("the old pods terminate", lambda: not pool.staying() & set(old.values()))
    pool.wait("their jobs ask for no pod", lambda: not pool.staying())
    (new,) = pool.begin(1).values()
    pool.expect("a new pod has the new job", new not in old.values())
    pool.expect("the old jobs go on", old.items() <= pool.running().items())


def empty(pool: Pool) -> None:
    pool.account()
    pool.wait("no pod", lambda: not pool.pods())


def burst_and_trickle(pool: Pool) -> float:
    """Returns the pod-seconds, as a multiple of those of jobs that could move between pods.

    The ideal has a pod from the moment that a job is sent, and keeps it for the idle time.
    """
    scaler, slots, most, _, idle_s = pool.shape
    idle_s += HPA_PERIOD_S if scaler == "keda" else 0
    chance = random.Random(pool.name)
    # The trickle begins as the burst ends, and occupies a third of the slots.
    count = math.ceil(most * slots / 3 * TRICKLE_S / max(JOB_S))
    due = [0.0] * (2 * most * slots)
    due += sorted(sum(JOB_S) + chance.uniform(0, TRICKLE_S) for _ in range(count))
    needs: list[tuple[float, int]] = [(0, 0)]
    began, used, ideal, pods = time.monotonic(), 0.0, 0.0, 0
    while due or pods or needs[-1][1]:
        now = time.monotonic() - began
        pool.expect("the load ends", now < 600)
        while due and due[0] <= now:
            pool.send(1, chance.uniform(*JOB_S))
            del due[0]
        pods, step = len(pool.pods()), now - needs[-1][0]
        pool.expect("no pod above the maximum", pods <= most)
        unfinished = len(pool.sent) - len(pool.events("finished"))
        needs.append((now, min(most, math.ceil(unfinished / slots))))
        used += step * pods
        ideal += step * max(need for at, need in needs if at >= now - idle_s)
        time.sleep(1)
    return used / ideal


@check("pool", needs=["install"], calm=CALM, lane="pool")
def one_pool(cluster: Cluster) -> str:
    """The operator scales gunicorn 0, 3, 2, 0 through a rollout, and each job runs once"""
    with opened(cluster, "pool", [Shape("operator", 4, 3, "gunicorn", idle_s=2)]) as (pool,):
        woken_s = wake(pool)
        grow_and_shrink(pool)
        roll_out(pool)
        empty(pool)
    return f"a pod {woken_s:.1f} s after the first job"
