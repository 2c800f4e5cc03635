"""A stock Celery worker, which the operator scales."""

from house import Cluster, check

from ..long_jobs.studio import COST, MARKS
from . import loads
from .pool import CALM, Shape, opened


@check("pools-celery", needs=["install"], calm=CALM, soak=True, lane="pools-celery")
def celery(cluster: Cluster) -> None:
    """Celery scales 0, 6, 2, 0; only its busy pods have marks, and each task runs once"""
    with opened(cluster, "pools-celery", [Shape("operator", 1, 6, "celery", idle_s=20)]) as (pool,):

        def marked() -> set[str]:
            notes = {pod: it["metadata"].get("annotations", {}) for pod, it in pool.pods().items()}
            return {pod for pod, it in notes.items() if COST in it and MARKS.items() <= it.items()}

        protection = {"spec": {"workers": {"protectBusyPods": True}}}
        cluster.api.patch("jobqueues", pool.namespace, pool.name, protection)
        pool.expect("no pod at first", not pool.pods())
        jobs = pool.begin(6)
        pool.expect("each task has a pod of its own", len(set(jobs.values())) == 6)
        pool.wait("all pods have marks", lambda: marked() == set(jobs.values()))
        kept = dict(list(jobs.items())[-2:])
        pool.finish(jobs.keys() - kept.keys())
        pool.wait("idle pods lose their marks", lambda: marked() == set(kept.values()))
        pool.wait("the idle pods leave", lambda: pool.staying() == set(kept.values()))
        loads.empty(pool)
