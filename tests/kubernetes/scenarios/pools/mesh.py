"""A web worker whose pod Istio's injector has changed. Istio's own programs are imitated."""

import time

import istio_build
from house import Cluster, check, is_ready

from ..shop import restarts
from .labelled import GUNICORN, HANDLER, Workers, start_servers
from .pool import CALM, PYTHON

# Like istio-init, this takes the excluded ports after -d. Nothing listens where the others lead.
CAPTURE = """until [ "$1" = -d ]; do shift; done
/usr/sbin/nft "table ip mesh { chain inbound { type nat hook prerouting priority -100;
tcp dport != { $2 } redirect to :15006; }; }"
"""
PROXY = "import signal, sys; signal.signal(15, lambda *_: sys.exit()); signal.pause()"
STAND_INS = {"istio-init": ["sh", "-c", CAPTURE], "istio-proxy": [str(PYTHON), "-c", PROXY]}


@check("istio", needs=["install"], calm=CALM, soak=True, lane="istio")
def istio(cluster: Cluster) -> None:
    """Probes and hook work in a pod from Istio's injector, whose captured ports reject all calls"""
    start_servers(cluster, "mesh")
    pool = Workers(cluster, "mesh", "mesh", GUNICORN)
    injected = istio_build.inject(pool.spec)
    pool.spec = injected | {"volumes": pool.spec["volumes"]}
    pool.spec["initContainers"] = [
        pool.app
        | {key: it.get(key) for key in ("name", "args", "restartPolicy", "ports")}
        | {"command": STAND_INS[it["name"]]}
        | {"securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}}
        for it in injected["initContainers"]
    ]
    pool.apply(handler=HANDLER)
    (name,) = pool.begin(1).values()
    pool.wait("the pod is ready", lambda: is_ready(pool.pods()[name]))
    pool.await_mention("proxies", "cannot query its sidecar")
    before = restarts(pool.pods()[name])
    # A failing liveness probe would restart the sidecar within this time.
    time.sleep(75)
    pool.expect("no restart", restarts(pool.pods()[name]) == before)
    cluster.api.patch("deployments", pool.namespace, pool.name, {"spec": {"replicas": 0}})
    pool.outlast_gunicorn(name)
    cluster.api.delete("namespaces", None, pool.namespace)
