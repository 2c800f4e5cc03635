"""A JobQueue is deleted together with a duplicate that would delete its jobs."""

from house import Cluster, check

from ..admission import BY_MAIN, manifest
from .pool import CALM, PATIENCE_S, Shape, opened

NAME = "pools-deletion"
# Of two resources from the same second, the first in the alphabet owns the queue.
DUPLICATE = "twin"


@check(NAME, needs=["install"], calm=CALM, soak=True, lane=NAME)
def deletion(cluster: Cluster) -> None:
    """A refused duplicate deletes no job; the next JobQueue runs them, and has the pool's events"""
    api = cluster.api
    with opened(cluster, NAME, [Shape("operator", 4, 1, "python")]) as (pool,):
        spec = api.get("jobqueues", NAME, pool.name)["spec"]
        # Without workers, the jobs wait.
        api.patch("jobqueues", NAME, pool.name, {"spec": {"workers": None}})
        cluster.wait_ready("jobqueues", NAME, pool.name, PATIENCE_S)
        duplicate = BY_MAIN | {"queueName": pool.name, "deletionPolicy": "Delete"}
        api.create("jobqueues", NAME, manifest("JobQueue", DUPLICATE, duplicate))
        kinds = ("jobqueues", "topics", "consumergroups")

        def reasons() -> set[str]:
            return {cluster.condition(kind, NAME, DUPLICATE)[1] for kind in kinds}

        pool.wait("the duplicate is refused", lambda: reasons() == {"NameConflict"})
        pool.send(2)
        cluster.kubectl("delete", "-n", NAME, "jobqueues", pool.name, DUPLICATE)
        pool.wait("all parts are gone", lambda: not any(api.list(kind, NAME) for kind in kinds))

        api.create("jobqueues", NAME, manifest("JobQueue", pool.name, spec))
        pool.wait("both jobs run", lambda: len(pool.running()) == 2)
        pool.account()
        described = cluster.kubectl("describe", "-n", NAME, "jobqueue", pool.name)
        pool.expect(f"an event in {described}", "ScaledUp" in described)
