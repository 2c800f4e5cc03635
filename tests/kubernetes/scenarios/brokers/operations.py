"""One Broker with issued certificates is scaled outside its window, backed up and restored."""

import base64
import re
import time

from house import CLUSTER, PATIENCE_S, ROOT, STATE, Cluster, check, expect, wait_for
from load import Book

from ..families import published_client
from ..shop import BROKERS, make_namespace

VAULT, MESSAGES = "vault", 200
BRIEF = "a failover would take longer than the check"
# The cluster has no snapshot driver: `take_snapshot` and cluster/volumes.py copy folders instead.
SNAPSHOTS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumesnapshots.snapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests"}
spec:
  group: snapshot.storage.k8s.io
  scope: Namespaced
  names: {kind: VolumeSnapshot, plural: volumesnapshots}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


def create(cluster: Cluster, kind: str, name: str, **spec: object) -> None:
    plural = "proxies" if kind == "Proxy" else f"{kind.lower()}s"
    head = {"apiVersion": "waybill.dev/v1alpha1", "kind": kind, "metadata": {"name": name}}
    cluster.api.create(plural, VAULT, {**head, "spec": spec})


def endpoint(proxy: str) -> str:
    return f"{proxy}-proxy.{VAULT}.svc.cluster.local:8081"


def plugin(cluster: Cluster, command: str) -> str:
    return cluster.command(ROOT / "scripts" / "kubectl-waybill", command, "main", "-n", VAULT)


def first_pod(cluster: Cluster) -> dict:
    return cluster.api.get("pods", VAULT, "main-broker-0")


@check("rollout-window", needs=["install"], calm=BRIEF, soak=True)
def rollout_window(cluster: Cluster) -> None:
    """Outside its window a Broker scales, but keeps its pods"""
    make_namespace(cluster, VAULT)
    cluster.apply(SNAPSHOTS)
    closed = {"startHour": (time.gmtime().tm_hour + 12) % 24, "hours": 1}
    create(cluster, "Broker", "main", tls={"mode": "Enforcing"}, rolloutWindow=closed)
    cluster.wait_ready("brokers", VAULT, "main")
    before = first_pod(cluster)["metadata"]["uid"]
    change = {"replicas": 2, "pod": {"labels": {"changed": "yes"}}}
    cluster.api.patch("brokers", VAULT, "main", {"spec": change})
    cluster.wait_ready("brokers", VAULT, "main")
    message = cluster.condition("brokers", VAULT, "main")[2]
    expect("2 of 2" in message and "rolloutWindow" in message, message)
    expect(first_pod(cluster)["metadata"]["uid"] == before, "the pod was replaced")


@check("issued-certificates", needs=["rollout-window"], calm=BRIEF, soak=True)
def issued_certificates(cluster: Cluster) -> None:
    """Operator and proxy reach TLS-only brokers, whose certificate the operator has issued"""
    main = {"name": "main"}
    create(cluster, "Proxy", VAULT, brokerRef=main, replicas=1)
    create(cluster, "Topic", VAULT, brokerRef=main)
    create(cluster, "ConsumerGroup", VAULT, brokerRef=main)
    for kind in ("proxies", "topics", "consumergroups"):
        cluster.wait_ready(kind, VAULT, VAULT)
    files = cluster.api.get("configmaps", VAULT, f"{VAULT}-proxy")["data"]
    expect("broker-ca.crt" in files, "the proxy does not verify the brokers")
    with published_client("produce", VAULT, endpoint(VAULT), count=MESSAGES, rate=500) as book:
        wait_for(
            lambda: f"all are sent: {book.failures()[-1:]}",
            PATIENCE_S,
            lambda: len(book.ids("sent")) == MESSAGES,
        )


@check("console", needs=["issued-certificates"], calm=BRIEF, soak=True)
def console(cluster: Cluster) -> None:
    """A Broker's console shows its topics to a User, and nothing without credentials"""
    door = {"name": "door"}
    guarded = {"authentication": True}
    create(cluster, "Proxy", "door", brokerRef={"name": "main"}, replicas=0, accessControl=guarded)
    create(cluster, "User", "admin", proxyRef=door, superUser=True)
    cluster.wait_ready("users", VAULT, "admin")
    cluster.api.patch("brokers", VAULT, "main", {"spec": {"console": {"proxyRef": door}}})
    secret = cluster.api.get("secrets", VAULT, "admin-credentials")["data"]["secretKey"]
    user = f"admin:{base64.b64decode(secret).decode()}"
    curl = ("curl", "-sSi", "-m5", "--noproxy", "*", f"http://main-console.{VAULT}.svc:8090/topics")
    cluster.wait_pods(VAULT, "app.kubernetes.io/component=console", 1)
    wait_for("the topic is shown", 60, lambda: f">{VAULT}<" in cluster.command(*curl, "-u", user))
    expect(cluster.command(*curl).split()[1] == "401", "the console asks for no credentials")
    cluster.api.patch("brokers", VAULT, "main", {"spec": {"console": None}})
    wait_for("it is removed", 60, lambda: not cluster.api.get("deployments", VAULT, "main-console"))


def take_snapshot(cluster: Cluster, snapshot: dict) -> None:
    """Copies the volume while its broker is frozen."""
    name = snapshot["metadata"]["name"]
    claim = snapshot["spec"]["source"]["persistentVolumeClaimName"]
    volume = cluster.api.get("persistentvolumeclaims", VAULT, claim)["spec"]["volumeName"]
    pod = cluster.api.get("pods", VAULT, claim.removeprefix("data-"))
    container = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
    node, volumes = (CLUSTER / "inside", "--all"), STATE / "volumes"
    signal = (*node, "ctr", "-n", "k8s.io", "tasks", "kill", "--signal")
    cluster.command(*signal, "SIGSTOP", container)
    cluster.command(*node, "cp", "-r", volumes / volume, volumes / f"snapshot-{name}")
    cluster.command(*signal, "SIGCONT", container)
    cluster.api.patch("volumesnapshots", VAULT, name, {"status": {"readyToUse": True}})


@check("restore", needs=["issued-certificates"], calm=BRIEF, soak=True)
def restore(cluster: Cluster) -> str:
    """A backup of two running brokers is restored under another name, with every message"""
    cluster.api.patch("brokers", VAULT, "main", {"spec": {"backup": {}}})
    wait_for("a snapshot of each", 60, lambda: len(cluster.api.list("volumesnapshots", VAULT)) == 2)
    snapshots = cluster.api.list("volumesnapshots", VAULT)
    for snapshot in snapshots:
        take_snapshot(cluster, snapshot)
    source = {"broker": "main", "backup": snapshots[0]["metadata"]["labels"]["waybill.dev/backup"]}
    create(cluster, "Broker", "copy", replicas=2, storage={"restore": source})
    create(cluster, "Proxy", "copy", brokerRef={"name": "copy"}, replicas=1)
    for kind in ("brokers", "proxies"):
        cluster.wait_ready(kind, VAULT, "copy")
    sent = Book(f"{VAULT}-produce").ids("sent").keys()
    with published_client("consume", VAULT, endpoint("copy"), group=VAULT) as book:
        wait_for(
            lambda: f"all arrive, not {len(book.ids('acked'))}: {book.failures()[-1:]}",
            PATIENCE_S,
            lambda: sent <= book.ids("acked").keys(),
        )
    instance = cluster.api.list("persistentvolumeclaims", VAULT, "app.kubernetes.io/instance")
    expect(not instance, "Argo CD 2 would prune a claim")
    return f"{len(sent)} messages"


@check("kubectl-plugin", needs=["restore"], calm=BRIEF, soak=True)
def kubectl_plugin(cluster: Cluster) -> None:
    """kubectl waybill shows a Broker's pods and backlog, and requests a backup and a restart"""
    with published_client("consume", VAULT, endpoint(VAULT), group=VAULT, hold=600):
        leased = re.compile(rf"^{VAULT} +{VAULT} +\d+ +[1-9]", re.MULTILINE)
        wait_for(
            lambda: f"leases in {plugin(cluster, 'status')}",
            60,
            lambda: leased.search(plugin(cluster, "status")),
        )
    plugin(cluster, "backup")
    wait_for("a second backup", 60, lambda: len(cluster.api.list("volumesnapshots", VAULT)) == 4)
    plugin(cluster, "restart")
    wait_for("the rollout starts", 60, lambda: cluster.pods(VAULT, f"{BROKERS},changed"))
    cluster.kubectl("delete", "namespace", VAULT, "--wait=false")
