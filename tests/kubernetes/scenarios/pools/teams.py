"""Teams that declare their queues in their own namespaces, and the highly available example."""

import base64
import json
import os
import subprocess
import time
import urllib.error
import urllib.request

import postgres
from house import ROOT, Cluster, Skipped, check, expect, is_ready, wait_for
from kube import ADDRESS

from ..brokers.objects import MOVE_S, Installation, installation
from ..shop import make_namespace
from .pool import CALM, PATIENCE_S, PYTHON, WORKERS, Json, Pool, Shape
from .releases import release

EXAMPLE = ROOT / "examples/postgres/highly-available.yaml"
QUEUE = "videos"
HANG = ["sh", "-c", "trap exit TERM; sleep 600 & wait"]
SERVERS = """
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata: {name: main}
spec:
  storage: {ephemeral: true}
  resources: {requests: {cpu: 40m}}
  accessControl: {}
  teamNamespaces: [teams-red, teams-blue]
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: main}
spec:
  brokerRef: {name: main}
  replicas: 1
  resources: {requests: {cpu: 20m}}
  accessControl: {authentication: true}
  injection: {namespaces: ["*"], shareUsers: true}
"""


class QueueShape(Shape):
    """All teams give their queue the same name."""

    @property
    def name(self) -> str:
        return QUEUE


def entries(secret: Json) -> dict[str, str]:
    return {name: base64.b64decode(text).decode() for name, text in secret.get("data", {}).items()}


class Team(Pool):
    """A pool in a namespace of its own, on the Broker `main` in the namespace `home`."""

    def __init__(self, cluster: Cluster, namespace: str, home: str, worker: str) -> None:
        make_namespace(cluster, namespace)
        super().__init__(cluster, namespace, QueueShape("operator", 4, 2, worker))
        self.home = home
        self.host = f"main-proxy.{home}.svc:8081"
        self.full_name = f"{namespace}%{QUEUE}"

    def create(self, kind: str, version: str, spec: Json) -> None:
        if kind == "JobQueue":
            spec["brokerRef"]["namespace"] = self.home
        super().create(kind, version, spec)

    def pod(self) -> Json:
        pod = super().pod()
        if self.shape.worker == "python":
            pod["containers"][0]["command"] = [str(PYTHON), str(WORKERS / "team_worker.py")]
        return pod

    def keys(self) -> tuple[str, str]:
        found = entries(self.api.get("secrets", self.namespace, f"{QUEUE}-queue-keys"))
        return found["WAYBILL_ACCESS_KEY"], found["WAYBILL_SECRET_KEY"]

    def call(self, path: str, body: Json | None = None) -> Json:
        return self.call_as(self.keys(), path, body)

    def call_as(self, keys: tuple[str, str], path: str, body: Json | None = None) -> Json:
        path = path.replace(QUEUE, f"{self.namespace}%25{QUEUE}")
        login = base64.b64encode(":".join(keys).encode()).decode()
        data = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Basic {login}"}
        request = urllib.request.Request(f"http://{self.host}/v1/{path}", data, headers)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=PATIENCE_S) as answer:
            return dict(json.load(answer))

    def refuses(self, keys: tuple[str, str], path: str, body: Json | None = None) -> bool:
        try:
            self.call_as(keys, path, body)
        except urllib.error.HTTPError as error:
            return error.code in (401, 403)
        return False

    def broker_accepts(self, keys: tuple[str, str]) -> bool:
        """Returns whether the broker itself shows this team's jobs for these keys."""
        variables = {
            "WAYBILL_CLUSTER": f"main-broker-0.main-broker.{self.home}.svc:10911",
            "WAYBILL_ACCESS_KEY": keys[0],
            "WAYBILL_SECRET_KEY": keys[1],
        }
        command = [f"{os.environ['WAYBILL_BIN_DIR']}/waybill", "queue", "describe", self.full_name]
        done = subprocess.run(
            command, env=os.environ | variables, capture_output=True, timeout=90, check=False
        )
        return done.returncode == 0

    def readable(self) -> set[str]:
        """Returns every value of every Secret in the namespace."""
        secrets = self.api.list("secrets", self.namespace)
        return {value for secret in secrets for value in entries(secret).values()}


def expect_kept_out(team: Team, other: Team) -> int:
    """Tries all that `team` can read on the queue of `other`. Returns the number of keys."""
    super_keys = entries(team.api.get("secrets", team.home, "main-broker-access"))
    kinds = ("pods", "configmaps", "jobqueues", "consumergroups", "topics")
    objects = json.dumps([team.api.list(kind, team.namespace) for kind in kinds])
    for text in (objects, *team.readable()):
        for key in (other.keys()[1], super_keys["secretKey"]):
            expect(key not in text, f"{team.namespace} holds a key that is not its own")

    jobs = f"topics/{QUEUE}/groups/{QUEUE}"
    calls: dict[str, Json | None] = {
        f"{jobs}/jobs?state=running": None,
        f"{jobs}/receive": {"waitMs": 0},
        f"topics/{QUEUE}/messages": {"body": "foreign"},
    }
    other.call(f"{jobs}/jobs?state=running")
    wait_for("the broker knows the owner", PATIENCE_S, lambda: other.broker_accepts(other.keys()))
    users = (team.keys()[0], other.keys()[0], super_keys["accessKey"])
    tries = [(user, value) for user in users for value in team.readable()]
    expect(team.keys() in tries, "the team's own keys are not among those tried")
    for path, body in calls.items():
        expect(other.refuses(team.keys(), path, body), f"{team.namespace} may call {path}")
    # One call each, since ten wrong keys for one user would slow down that user's right key too.
    for keys in tries:
        is_refused = other.refuses(keys, f"{jobs}/jobs?state=running")
        expect(is_refused, f"the proxy lists the jobs for {keys[0]}")
        expect(not other.broker_accepts(keys), f"the broker shows the queue to {keys[0]}")
    return len(tries)


def expect_no_sidecar(team: Team) -> None:
    labels = {"waybill.dev/inject": "main", "waybill.dev/inject-namespace": team.home}
    pod = {"metadata": {"name": "with-sidecar", "labels": labels}, "spec": team.pod()}
    create = ["kubectl", "create", "-n", team.namespace, "-f", "-"]
    text = json.dumps({"apiVersion": "v1", "kind": "Pod"} | pod)
    done = subprocess.run(
        create, input=text, capture_output=True, text=True, timeout=90, check=False
    )
    expect("is a team" in done.stderr, f"a sidecar is not refused: {done.stdout}{done.stderr}")


def survive_hanging_release(team: Team) -> None:
    """The busy pod outlasts a release whose worker never connects, and a good one replaces it."""
    old = team.staying()
    release(team, command=HANG)

    def has_started() -> bool:
        new = [pod["status"] for name, pod in team.pods().items() if name not in old]
        conditions = [one for status in new for one in status.get("conditions", [])]
        return any(
            (one["type"], one["status"]) == ("ContainersReady", "True") for one in conditions
        )

    team.wait("the hanging worker runs", has_started)
    # The operator would open its gate within a few rounds.
    time.sleep(5)
    ready = {name for name, pod in team.pods().items() if is_ready(pod)}
    team.expect("only the old pods are ready, and stay", ready == old and team.staying() >= old)
    release(team)
    team.wait("the old pods terminate", lambda: not team.staying() & old)


def replace_pods(team: Team) -> None:
    """The jobs of deleted pods go on, a new job gets a new pod, and the pool returns to zero."""
    old = team.staying()
    for name in old:
        team.api.delete("pods", team.namespace, name)

    def has_new_worker() -> bool:
        pods = team.pods()
        return any(is_ready(pods[name]) for name in pods.keys() - old)

    team.wait("a new pod is ready", has_new_worker)
    team.expect("no old pod gets a job", not old & set(team.begin(1).values()))
    team.account()
    team.wait("the pool returns to zero", lambda: not team.pods())


@check("teams-apart", needs=["install"], calm=CALM, soak=True)
def apart(cluster: Cluster) -> str:
    """Two teams run a queue of one name from zero, and no Secret of one opens the other's jobs"""
    make_namespace(cluster, home := "teams-platform")
    cluster.apply(SERVERS, home)
    for kind in ("brokers", "proxies"):
        cluster.wait_ready(kind, home, "main", PATIENCE_S)
    red = Team(cluster, "teams-red", home, "python")
    blue = Team(cluster, "teams-blue", home, "gunicorn")
    try:
        for team in (red, blue):
            team.start({})
            team.begin(2)
        expect_no_sidecar(red)
        tries = expect_kept_out(red, blue) + expect_kept_out(blue, red)
        for team in (red, blue):
            replace_pods(team)
        red.begin(1)
        survive_hanging_release(red)
        red.account()
    finally:
        for team in (red, blue):
            team.finish(team.sent)
    keys = red.keys()
    cluster.api.patch("brokers", home, "main", {"spec": {"teamNamespaces": [blue.namespace]}})
    wait_for("the revocation", PATIENCE_S, lambda: red.refuses(keys, f"queues/{QUEUE}"), 2)
    for namespace in (red.namespace, blue.namespace, home):
        cluster.api.delete("namespaces", None, namespace)
    return f"{tries} pairs of keys were refused"


def install_example(site: Installation, database: postgres.Cluster, team: str) -> None:
    """Creates the example's Secrets, and applies it with the addresses of this machine."""
    cluster, namespace = site.cluster, site.namespace
    database.enable_tls()
    authority = {"ca.crt": database.certificate.read_text()}
    certificate = database.make_certificate("proxy")
    secrets = {
        "log-app": database.secret(),
        "log-ca": authority,
        "backup-keys": entries(cluster.api.get("secrets", namespace, "keys")),
        "backup-ca": authority,
        "main-proxy-tls": {
            "tls.crt": certificate.read_text(),
            "tls.key": certificate.with_suffix(".key").read_text(),
        },
    }
    for name, texts in secrets.items():
        cluster.api.create("secrets", namespace, {"metadata": {"name": name}, "stringData": texts})
    text = EXAMPLE.read_text()
    for shown, local in {
        "//log-rw/": f"//{database.hosts}/",
        '"s3://backups/waybill"': '"{url}", endpoint: "{endpoint}"'.format_map(site.objects),
        "[shop]": f"[{team}]",
    }.items():
        expect(shown in text, f"the example has no {shown}")
        text = text.replace(shown, local)
    cluster.apply(text, namespace)
    for kind, name in (("brokers", "main"), ("proxies", "main"), ("users", "admin")):
        cluster.wait_ready(kind, namespace, name, MOVE_S)


@check("teams-highly-available", needs=["install"], calm=CALM, soak=True)
def highly_available(cluster: Cluster) -> None:
    """The highly available example is backed up, and a team's jobs outlive their queue's home"""
    if not postgres.programs():
        raise Skipped(postgres.MISSING)
    with installation(cluster, "available") as site, postgres.running(host=ADDRESS) as database:
        team = Team(cluster, "available-shop", site.namespace, "python")
        install_example(site, database, team.namespace)

        def is_backed_up() -> bool:
            jobs = cluster.api.list("jobs", site.namespace)
            return any(job["status"].get("succeeded") for job in jobs)

        wait_for("a backup", MOVE_S, is_backed_up, 1)
        try:
            team.start({})
            victim = "main-broker-1"
            cluster.api.patch("jobqueues", team.namespace, QUEUE, {"spec": {"home": victim}})

            def home() -> object:
                return cluster.api.get("jobqueues", team.namespace, QUEUE)["status"].get("home")

            team.wait(f"the queue lives at {victim}", lambda: home() == victim)
            ending, *_lasting = team.begin(2)
            with site.second_pod_lost():
                # No pod can start meanwhile, so the running one takes the new job.
                team.wait("the peer serves the queue", lambda: team.call(f"queues/{QUEUE}"))
                team.finish([ending])
                team.begin(1)
            team.account()
        finally:
            team.finish(team.sent)
        cluster.api.delete("namespaces", None, team.namespace)
