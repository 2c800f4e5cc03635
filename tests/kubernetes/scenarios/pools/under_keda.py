"""KEDA scales a JobQueue's web workers, which need keys and fail their probe during a job."""

import time

from house import Cluster, check, is_ready

from .labelled import Workers, start_servers
from .loads import HPA_PERIOD_S
from .pool import CALM, PYTHON

NAME = "keda-job-queue"


@check(NAME, needs=["keda"], calm=CALM, soak=True, lane=NAME)
def job_queue(cluster: Cluster) -> None:
    """KEDA gets the injected keys, keeps a busy pod that is not ready, and counts ending pods"""
    start_servers(cluster, NAME)
    cluster.api.patch("proxies", NAME, "keyed", {"spec": {"replicas": 1}})
    # By default, gunicorn serves one request at a time.
    gunicorn = [PYTHON, "-m", "gunicorn", "--bind=:8080", "--timeout=0", "pool_job"]
    pool = Workers(cluster, NAME, "web", gunicorn)
    pool.app["readinessProbe"] = {"httpGet": {"port": 8080}, "periodSeconds": 3}
    pool.shape = pool.shape._replace(slots=1, most=2)
    pool.apply(handler={"port": 8080}, concurrency=1)
    scaler = pool.scaled_object()
    scaler["triggers"][0]["metadata"] |= {
        "scalerAddress": f"keyed-proxy.{NAME}.svc:8081",
        "accessKeyFromEnv": "WAYBILL_SCALER_ACCESS_KEY",
        "secretKeyFromEnv": "WAYBILL_SCALER_SECRET_KEY",
    }
    pool.create("ScaledObject", "keda.sh/v1alpha1", scaler)
    pool.wait("a first pod", pool.pods)
    pool.wait("KEDA removes it", lambda: not pool.pods(), 2)

    (_, busy), (short, _) = pool.begin(2).items()
    pool.wait("the busy pod is not ready", lambda: not is_ready(pool.pods()[busy]))
    pool.finish([short])
    pool.await_mention("jobqueues", "BusyPodUnready")
    time.sleep(3 * HPA_PERIOD_S)
    pool.expect("the busy pod stays", busy in pool.staying())

    cluster.api.delete("pods", NAME, busy)
    pool.begin(1)
    pool.send(3)
    time.sleep(2 * HPA_PERIOD_S)
    pool.expect("only two pods work", len(pool.running()) == 2)
    pool.account()
    cluster.api.delete("namespaces", None, NAME)
