"""A JobQueue with its Deployment, and the record of its jobs."""

import contextlib
import json
import shutil
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from house import ROOT, Cluster, describe, expect, wait_for
from load import RESULTS, pod_spec

from ..shop import make_namespace

Json = dict[str, Any]
Found = TypeVar("Found")

CALM = "a failover would begin the idle time again"
LABEL = "waybill.dev/queue"
SPOT_TAINT = "example.com/reclaimed"
# Dozens of pods may be starting at once.
PATIENCE_S = 240
TOOLS, CLIENTS, WORKERS = ROOT / ".cache/tools", ROOT / "clients", Path(__file__).parent / "workers"
PYTHON, NODE = TOOLS / "bin/python", Path(shutil.which("node") or "/usr/bin/node").resolve()
COMMANDS = {
    "gunicorn": [PYTHON, "-m", "gunicorn", "--bind=127.0.0.1:8080", "--threads=5", "pool_job"],
    "python": [PYTHON, WORKERS / "pool_worker.py"],
    "celery": [PYTHON, "-m", "celery", "--app=pool_tasks", "worker"],
    "node": [NODE, WORKERS / "pool_worker.mjs"],
}
SERVERS = """
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata: {name: main}
spec: {replicas: %d, storage: {ephemeral: true}, resources: {requests: {cpu: 20m}}}
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: main}
spec: {brokerRef: {name: main}, replicas: 1, resources: {requests: {cpu: 20m}}}
"""


class Shape(NamedTuple):
    """`scaler` is `operator` or `keda`, and `worker` a key of COMMANDS."""

    scaler: str
    slots: int
    most: int
    worker: str
    idle_s: int = 10

    @property
    def name(self) -> str:
        return f"{self.scaler}-{self.slots}x{self.most}-{self.worker}"


class Event(NamedTuple):
    """A line that a job has written."""

    kind: str
    job: str
    pod: str
    attempt: str


class Pool:
    def __init__(self, cluster: Cluster, namespace: str, shape: Shape) -> None:
        self.cluster, self.api, self.namespace = cluster, cluster.api, namespace
        self.shape, self.name = shape, shape.name
        self.host = f"main-proxy.{namespace}.svc:8081"
        self.sent: list[str] = []
        self.folder = RESULTS / namespace / self.name
        self.folder.mkdir(parents=True)
        (self.folder / "events").touch()

    def create(self, kind: str, version: str, spec: Json) -> None:
        head = {"apiVersion": version, "kind": kind, "metadata": {"name": self.name}}
        self.api.create(f"{kind.lower()}s", self.namespace, head | {"spec": spec})

    def start(self, placement: Json) -> None:
        scaler, slots, most, worker, idle_s = self.shape
        workers: Json = {"concurrency": slots, "moveOnTaints": [SPOT_TAINT]}
        if scaler == "operator":
            workers["replicas"] = {"max": most, "idleTimeout": f"{idle_s}s"}
        if worker == "gunicorn":
            workers["handler"] = {"port": 8080}
        labels = {LABEL: self.name}
        template = {"metadata": {"labels": labels}, "spec": self.pod() | placement}
        deployment = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
        self.create("Deployment", "apps/v1", deployment)
        queue = {"brokerRef": {"name": "main"}, "jobTimeout": "1h", "workers": workers}
        self.create("JobQueue", "waybill.dev/v1alpha1", queue)
        self.cluster.wait_ready("jobqueues", self.namespace, self.name, PATIENCE_S)
        self.wait("the proxy knows the queue", lambda: self.call(f"queues/{self.name}"))
        if scaler == "keda":
            self.create("ScaledObject", "keda.sh/v1alpha1", self.scaled_object())

    def pod(self) -> Json:
        paths = {"PYTHONPATH": f"{WORKERS}:{CLIENTS}/python/src"}
        homes = {PYTHON.resolve().parents[1], NODE.parents[1]}
        usual = {Path(volume["hostPath"]["path"]) for volume in pod_spec([])["volumes"]}
        mounts = [TOOLS, CLIENTS, *sorted(homes - usual)]
        pod: Json = pod_spec(COMMANDS[self.shape.worker], mounts=mounts, environment=paths)
        pod["containers"][0]["workingDir"] = f"/results/{self.namespace}/{self.name}"
        return pod

    def scaled_object(self) -> Json:
        _, slots, most, _, idle_s = self.shape
        metadata = {"scalerAddress": self.host, "group": self.name, "jobsPerWorker": str(slots)}
        behavior = {"scaleDown": {"stabilizationWindowSeconds": idle_s}}
        return {
            "scaleTargetRef": {"name": self.name},
            "maxReplicaCount": most,
            "cooldownPeriod": idle_s,
            "pollingInterval": 5,
            "advanced": {"horizontalPodAutoscalerConfig": {"behavior": behavior}},
            "triggers": [{"type": "external-push", "metadata": metadata}],
        }

    def state(self) -> str:
        group = self.api.get("consumergroups", self.namespace, self.name) or {}
        pods = describe(self.pods().values())
        return f"{self.name} runs {self.running()} in {pods}; status: {group.get('status')}"

    def wait(self, what: str, look: Callable[[], Found], every: float = 0.5) -> Found:
        found: Found = wait_for(lambda: f"{what}; {self.state()}", PATIENCE_S, look, every)
        return found

    def expect(self, what: str, condition: object) -> None:
        expect(condition, lambda: f"expected: {what}; {self.state()}")

    def call(self, path: str, body: Json | None = None) -> Json:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        data = None if body is None else json.dumps(body).encode()
        with opener.open(f"http://{self.host}/v1/{path}", data, PATIENCE_S) as answer:
            return dict(json.load(answer))

    def send(self, count: int, seconds: float = 3000) -> list[str]:
        """Returns the names of the new jobs."""
        names = [f"job-{len(self.sent) + number}" for number in range(count)]
        for name in names:
            job = {"tag": "work", "keys": [name], "body": {"name": name, "seconds": seconds}}
            self.call(f"topics/{self.name}/messages", job)
            self.sent.append(name)
        return names

    def begin(self, count: int) -> dict[str, str]:
        """Sends jobs, and returns the pod of each once all run."""
        names = self.send(count)
        self.wait(f"{names} run", lambda: self.running().keys() >= set(names))
        return {job: pod for job, pod in self.running().items() if job in names}

    def finish(self, jobs: Iterable[str]) -> None:
        for job in jobs:
            (self.folder / job).touch()

    def events(self, kind: str) -> list[Event]:
        lines = (self.folder / "events").read_text().split("\n")[:-1]
        return [Event(*line.split()) for line in lines if line.startswith(kind)]

    def running(self) -> dict[str, str]:
        """Returns the latest pod of each job that has started and not finished."""
        finished = {event.job for event in self.events("finished")}
        return {it.job: it.pod for it in self.events("started") if it.job not in finished}

    def pods(self) -> dict[str, Json]:
        """Returns all pods, the terminating ones too."""
        pods = self.api.list("pods", self.namespace, f"{LABEL}={self.name}")
        return {pod["metadata"]["name"]: pod for pod in pods}

    def staying(self) -> set[str]:
        pods = self.pods().items()
        return {name for name, pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def account(self, moved: Iterable[str] = (), killed: Iterable[str] = ()) -> None:
        """Lets all jobs end. Only the named ones may start again, and only a death may count."""
        moved, killed = list(moved), list(killed)
        self.finish(self.sent)
        for name in self.sent:
            job = self.call(f"topics/{self.name}/groups/{self.name}/keys/{name}?waitMs=200000")
            self.expect(f"{job} has succeeded", job["state"] == "succeeded")
            self.expect(f"{job} has used no attempt", job["attempts"] <= 1 + (name in killed))
        starts = sorted(event.job for event in self.events("started"))
        self.expect(f"no needless start in {starts}", starts == sorted(self.sent + moved + killed))


@contextlib.contextmanager
def opened(
    cluster: Cluster,
    namespace: str,
    shapes: Iterable[Shape],
    brokers: int = 1,
    placement: Json | None = None,
) -> Iterator[list[Pool]]:
    """Yields pools without pods, in a namespace with its own servers. A failure leaves it there."""
    make_namespace(cluster, namespace)
    pools = [Pool(cluster, namespace, shape) for shape in shapes]
    # A busy node divides its CPU by requests, and a starved broker fails its liveness probe.
    cluster.apply(SERVERS.replace("20m", f"{20 * len(pools)}m", 1) % brokers, namespace)
    for kind in ("brokers", "proxies"):
        cluster.wait_ready(kind, namespace, "main", PATIENCE_S)
    try:
        for pool in pools:
            pool.start(placement or {})
        yield pools
    finally:
        for pool in pools:
            pool.finish(pool.sent)
    cluster.api.delete("namespaces", None, namespace)
