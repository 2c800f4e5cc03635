"""What the label of a JobQueue makes of a pod, from its start to its end."""

import json
import os
import time

from house import Cluster, check, is_ready, wait_for

from ..shop import make_namespace
from .pool import CALM, CLIENTS, COMMANDS, LABEL, PATIENCE_S, PYTHON, SERVERS, WORKERS, Pool, Shape

VERSION, BROKER = "waybill.dev/v1alpha1", {"brokerRef": {"name": "main"}}
GUNICORN = [PYTHON, "-m", "gunicorn", "--bind=:8080", "--threads=4", "slow_start"]
HANDLER = {"port": 8080, "path": "/job"}
# gunicorn ends its requests this long after SIGTERM.
GRACEFUL_TIMEOUT_S = 30
JOB = "import json, sys, pool_job; pool_job.work(**json.load(sys.stdin), attempt=1)"
# A first process without a handler for SIGTERM, which becomes the worker once there is a file.
SLOW_START = """
import os, sys, time
open("starting", "w").close()
while not os.path.exists("go"):
    time.sleep(0.2)
os.execv(sys.argv[1], sys.argv[1:])
"""


def program() -> str:
    return f"{os.environ['WAYBILL_BIN_DIR']}/waybill"


def start_servers(cluster: Cluster, namespace: str) -> None:
    """The check calls the Proxy `main`. The only one that injects sidecars requires keys."""
    make_namespace(cluster, namespace)
    # A busy node divides its CPU by requests, and a starved broker fails its liveness probe.
    cluster.apply(SERVERS.replace("20m", "60m", 1) % 1, namespace)
    cluster.api.patch("proxies", namespace, "main", {"spec": {"injection": {"enabled": False}}})
    spec = BROKER | {"replicas": 0, "accessControl": {"authentication": True}}
    head = {"apiVersion": VERSION, "kind": "Proxy", "metadata": {"name": "keyed"}}
    cluster.api.create("proxies", namespace, head | {"spec": spec})
    for kind in ("brokers", "proxies"):
        cluster.wait_ready(kind, namespace, "main", PATIENCE_S)


class Workers(Pool):
    """One pod, which nothing scales."""

    def __init__(self, cluster: Cluster, namespace: str, name: str, command: list[object]) -> None:
        super().__init__(cluster, namespace, Shape(name, 2, 1, "python"))
        self.spec = self.pod()
        self.app = self.spec["containers"][0]
        self.app["command"] = list(map(str, command))
        self.app["env"].append({"name": "PROGRAM", "value": program()})
        self.app["volumeMounts"].append({"name": "cli", "mountPath": program(), "readOnly": True})
        self.spec["volumes"].append({"name": "cli", "hostPath": {"path": program()}})

    def apply(self, **workers: object) -> None:
        """Creates each object before the one that it needs."""
        labels = {"app": self.name}
        template = {"metadata": {"labels": labels | {LABEL: self.name}}, "spec": self.spec}
        deployment = {"selector": {"matchLabels": labels}, "template": template}
        self.create("Deployment", "apps/v1", deployment)
        queue = {"jobTimeout": "20m", "workers": {"concurrency": 2} | workers}
        self.create("JobQueue", VERSION, BROKER | queue)
        permissions = [{"queue": self.name, "actions": ["SUB"]}]
        self.create("User", VERSION, BROKER | {"permissions": permissions})
        self.wait("the proxy knows the queue", lambda: self.call(f"queues/{self.name}"))

    def change(self, **workers: object) -> None:
        self.api.patch("jobqueues", self.namespace, self.name, {"spec": {"workers": workers}})

    def relabel(self, queue: str) -> None:
        template = {"metadata": {"labels": {LABEL: queue}}}
        self.api.patch("deployments", self.namespace, self.name, {"spec": {"template": template}})

    def mentions(self, kind: str, text: str) -> bool:
        return text in json.dumps(self.api.list(kind, self.namespace))

    def await_mention(self, kind: str, text: str) -> None:
        self.wait(f"the {kind} say {text!r}", lambda: self.mentions(kind, text), 2)

    def await_reason(self, text: str) -> None:
        """The kubelet drops a pod's events after the first 25, which a slow start uses up."""
        logs = ["logs", "-n", self.namespace, "-l", f"app={self.name}", "-c", "waybill-worker"]

        def is_named() -> bool:
            return self.mentions("events", text) or text in self.cluster.kubectl(*logs)

        self.wait(f"the worker says {text!r}", is_named, 3)

    def scale_to_zero(self) -> None:
        self.api.patch("deployments", self.namespace, self.name, {"spec": {"replicas": 0}})

    def outlast_gunicorn(self, pod: str) -> None:
        """The jobs of a deleted pod run on, and the pod leaves after them."""
        self.wait("the pod terminates", lambda: pod not in self.staying())
        time.sleep(GRACEFUL_TIMEOUT_S + 5)
        self.account()
        self.wait("the pod leaves", lambda: pod not in self.pods())


@check("labelled-web", needs=["install"], calm=CALM, soak=True, lane="labelled-web")
def web(cluster: Cluster) -> None:
    """gunicorn gets no job while it loads, and keeps its jobs through mistakes and a rollout"""
    start_servers(cluster, "labelled-web")
    pool = Workers(cluster, "labelled-web", "web", GUNICORN)
    pool.app["readinessProbe"] = {"httpGet": {"path": "/ready", "port": 8080}, "timeoutSeconds": 9}
    pool.app["resources"] = {"limits": {"cpu": "200m", "memory": "256Mi"}}
    (pool.folder / "loading").touch()
    pool.apply(handler=HANDLER)
    pool.send(1)
    pool.await_reason("/ready answers 503")
    (pool.folder / "loading").unlink()
    (first,) = pool.begin(1).values()
    pool.wait("the pod is ready", lambda: is_ready(pool.pods()[first]))
    pool.expect("its class stays", pool.pods()[first]["status"]["qosClass"] == "Guaranteed")

    pool.change(handler=HANDLER | {"port": 8000})
    pool.await_mention("jobqueues", "finds no handler at port 8000")
    pool.change(handler=HANDLER | {"path": "/jobs"})
    pool.await_reason("OPTIONS /jobs answers 404")
    pool.relabel("misspelt")
    pool.await_mention("jobqueues", "no JobQueue or ConsumerGroup misspelt")
    pool.expect("each mistake has stopped its rollout", first in pool.staying())

    pool.change(handler=HANDLER, concurrency=3)
    pool.relabel(pool.name)
    pool.begin(3)
    pool.outlast_gunicorn(first)
    cluster.api.delete("namespaces", None, pool.namespace)


@check("labelled-kinds", needs=["install"], calm=CALM, soak=True, lane="labelled-kinds")
def kinds(cluster: Cluster) -> str:
    """A library, Celery and `waybill work` need no settings, and leave with their namespace"""
    start_servers(cluster, namespace := "labelled-kinds")
    commands: dict[str, list[object]] = {
        "celery": [PYTHON, "-m", "celery", "--app=pool_tasks", "worker"],
        "library": [PYTHON, WORKERS / "pool_worker.py"],
        "command": [program(), "work", "--", PYTHON, "-c", JOB],
    }
    pools = celery, *others = [Workers(cluster, namespace, *it) for it in commands.items()]
    for pool in pools:
        pool.apply()
    for pool in others:
        pool.begin(2)
    variables = [f"PYTHONPATH={CLIENTS}/python/src", f"WAYBILL_ENDPOINT={celery.host}"]
    cluster.command("env", *variables, PYTHON, WORKERS / "pool_tasks.py", celery.name, "a", "b")
    celery.wait("both tasks run", lambda: len(celery.running()) == 2)

    cluster.api.delete("namespaces", None, namespace)
    celery.wait("the broker is gone", lambda: not cluster.api.list("pods", namespace, f"!{LABEL}"))
    began = time.monotonic()
    for pool in pools:
        pool.finish(pool.running())
    wait_for("the workers leave", PATIENCE_S, lambda: not cluster.api.list("pods", namespace), 2)
    return f"the workers left {time.monotonic() - began:.0f} s after their broker"


@check("labelled-own", needs=["install"], calm=CALM, soak=True, lane="labelled-own")
def own(cluster: Cluster) -> None:
    """An application keeps its own hook and exec probe, and neither costs a job"""
    start_servers(cluster, "labelled-own")
    pool = Workers(cluster, "labelled-own", "own", GUNICORN)
    is_loaded = {"command": ["test", "!", "-e", "loading"]}
    pool.app["readinessProbe"] = {"exec": is_loaded, "periodSeconds": 3, "timeoutSeconds": 9}
    pool.app["lifecycle"] = {"preStop": {"exec": {"command": ["touch", "hooked"]}}}
    pool.app["ports"] = [{"name": "http", "containerPort": 8080}]
    (pool.folder / "loading").touch()
    pool.apply(handler=HANDLER)
    pool.send(1)
    pool.await_reason("probe has not passed")
    (pool.folder / "loading").unlink()
    (name,) = pool.begin(1).values()
    log = cluster.kubectl("logs", "-n", pool.namespace, name)
    pool.expect(f"kubectl shows the application in {log}", "gunicorn" in log)
    pool.scale_to_zero()
    pool.outlast_gunicorn(name)
    pool.expect("the hook has run", (pool.folder / "hooked").exists())
    cluster.api.delete("namespaces", None, pool.namespace)


@check("labelled-starting", needs=["install"], calm=CALM, soak=True, lane="labelled-kinds")
def starting(cluster: Cluster) -> None:
    """A worker that misses its SIGTERM while it starts leaves all the same"""
    start_servers(cluster, namespace := "labelled-starting")
    commands = {"library": COMMANDS["python"], "command": [program(), "work", "--", PYTHON, "-V"]}
    for name, command in commands.items():
        pool = Workers(cluster, namespace, name, [PYTHON, "-c", SLOW_START, *command])
        pool.apply()
        pool.wait("the program starts", (pool.folder / "starting").exists)
        leave_without_signal(pool)
    cluster.api.delete("namespaces", None, namespace)


def leave_without_signal(pool: Workers) -> None:
    logs = ["logs", "-n", pool.namespace, "-l", f"app={pool.name}", "-c", "waybill-sidecar"]
    pool.scale_to_zero()
    pool.wait("the signal is past", lambda: "the pod is deleted" in pool.cluster.kubectl(*logs), 3)
    (pool.folder / "go").touch()
    pool.wait("the pod leaves", lambda: not pool.pods())


@check("labelled-sizes", needs=["install"], calm=CALM, soak=True, lane="labelled-own")
def sizes(cluster: Cluster) -> None:
    """A small Guaranteed web pod works, and a concurrency in the code is named"""
    start_servers(cluster, namespace := "labelled-sizes")
    small = Workers(cluster, namespace, "small", [*COMMANDS["gunicorn"], "--timeout=0"])
    small.app["resources"] = {"limits": {"cpu": "100m", "memory": "128Mi"}}
    small.apply(handler=HANDLER, concurrency=1)
    code = "import pool_worker; pool_worker.queue.work(concurrency=3)"
    coded = Workers(cluster, namespace, "coded", [PYTHON, "-c", code])
    coded.apply()
    (name,) = small.begin(1).values()
    small.wait("the pod is ready", lambda: is_ready(small.pods()[name]))
    small.account()
    small.scale_to_zero()
    coded.await_mention("jobqueues", "a concurrency of 3, but scaling counts on 2")
    cluster.api.delete("namespaces", None, namespace)
