"""The operator's safeguards for order, backlogs, the last broker, tenants and old CRDs."""

import json
import re
from functools import partial

from house import PATIENCE_S, ROOT, Cluster, check, expect, wait_for

from ..shop import OPERATORS, RELEASE, make_namespace, tool

NAMESPACE, STRANGERS = "safeguards", "strangers"
BROKERS = "app.kubernetes.io/name=waybill-broker"
BRIEF = "a failover would take longer than the check"
GROUPS = 8
BODY = re.compile(r"g\d+:\d")
ENDPOINT = ("--endpoint", f"main-proxy.{NAMESPACE}.svc:8081", "--topic", "ledger")
# The brokers share the disk of this machine, however full it is.
MANIFEST = """
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata: {name: main, annotations: {waybill.dev/abandon: main-broker-1}}
spec: {replicas: 2, storage: {size: 1Gi, reclaim: Delete}, retention: {diskMaxPercent: 100}}
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: main}
spec: {brokerRef: {name: main}, replicas: 1}
---
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata: {name: ledger}
spec: {brokerRef: {name: main}, messageType: FIFO}
---
apiVersion: waybill.dev/v1alpha1
kind: ConsumerGroup
metadata: {name: ordered}
spec: {brokerRef: {name: main}, orderly: true}
"""
STRANGER = f"""
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {{name: mine}}
spec: {{nameServers: ["main-broker-0.main-broker.{NAMESPACE}.svc:10911"], replicas: 0}}
"""


def change(cluster: Cluster, **spec: object) -> None:
    cluster.api.patch("brokers", NAMESPACE, "main", {"spec": spec})


def expect_message(cluster: Cluster, text: str) -> None:
    def message() -> str:
        return str(cluster.condition("brokers", NAMESPACE, "main"))

    wait_for(lambda: f"{text} in {message()}", PATIENCE_S, lambda: text in message())


@check("safeguards", needs=["install"], calm=BRIEF, soak=True)
def safeguards(cluster: Cluster) -> None:
    """Two brokers with an ordered topic, and consent to abandon one that is left from earlier"""
    make_namespace(cluster, NAMESPACE)
    cluster.apply(MANIFEST, NAMESPACE)
    for kind, name in (
        ("brokers", "main"),
        ("proxies", "main"),
        ("topics", "ledger"),
        ("consumergroups", "ordered"),
    ):
        cluster.wait_ready(kind, NAMESPACE, name, 180)


@check("last-broker", needs=["safeguards"], calm=BRIEF, soak=True)
def last_broker(cluster: Cluster) -> None:
    """While one of two brokers is down, a change goes to that one first"""

    def uid(number: int) -> str:
        return str(cluster.api.get("pods", NAMESPACE, f"main-broker-{number}")["metadata"]["uid"])

    before = uid(1)
    broken = {"spec": {"containers": [{"name": "broker", "image": "waybill-e2e/nothing:1"}]}}
    cluster.kubectl("patch", "-n", NAMESPACE, "pod/main-broker-0", "-p", json.dumps(broken))
    expect_message(cluster, "main-broker-0: broker")
    change(cluster, image="waybill-e2e/nothing:2", imagePullPolicy="Never")
    expect_message(cluster, "nothing:2")
    expect_message(cluster, "once main-broker-0 is ready")
    expect(uid(1) == before, "the working broker was replaced")
    change(cluster, image=None, imagePullPolicy=None, pod={"labels": {"mended": "yes"}})
    cluster.wait_pods(NAMESPACE, f"{BROKERS},mended", 2, 180)
    cluster.wait_ready("brokers", NAMESPACE, "main")


@check("ordered-scale-down", needs=["safeguards"], calm=BRIEF, soak=True)
def ordered_scale_down(cluster: Cluster) -> None:
    """A Broker stops with its backlog, and starts smaller only after ordered messages are done"""

    def send(number: int) -> None:
        for group in range(GROUPS):
            words = ("--message-group", f"g{group}", "--body", f"g{group}:{number}")
            wait_for("a send", 60, partial(tool, cluster, "message", "send", *ENDPOINT, *words))

    send(0)
    change(cluster, replicas=0)
    expect_message(cluster, "the brokers are stopped")
    claims = cluster.api.list("persistentvolumeclaims", NAMESPACE)
    expect(len(claims) == 2, f"{len(claims)} volumes are left")
    change(cluster, replicas=1)
    expect_message(cluster, "the ordered topic ledger has")
    expect_message(cluster, "is older than this scale-down")
    cluster.wait_pods(NAMESPACE, BROKERS, 2)
    cluster.kubectl("rollout", "restart", "-n", NAMESPACE, "deployment/main-proxy")
    cluster.wait_ready("proxies", NAMESPACE, "main")
    send(1)
    received: list[str] = []

    def has_all() -> bool:
        words = ("--group", "ordered", "--wait", "5s", "--ack")
        received.extend(BODY.findall(tool(cluster, "message", "receive", *ENDPOINT, *words)))
        return len(received) == 2 * GROUPS

    wait_for(lambda: f"all messages, not {received}", 180, has_all)
    for group in range(GROUPS):
        own = [body for body in received if body.startswith(f"g{group}:")]
        expect(own == sorted(own), f"out of order: {own}")
    cluster.wait_pods(NAMESPACE, BROKERS, 1)
    cluster.wait_ready("brokers", NAMESPACE, "main")
    degraded = cluster.condition("brokers", NAMESPACE, "main", "Degraded")
    expect(degraded[0] == "False", f"the drained volume is reported: {degraded}")


@check("other-namespace", needs=["safeguards"], calm=BRIEF, soak=True)
def other_namespace(cluster: Cluster) -> None:
    """A Proxy of another namespace enters the network policy only when the Broker lists it"""

    def is_refused() -> bool:
        return bool(cluster.condition("proxies", STRANGERS, "mine", "Degraded")[1] == "NotAdmitted")

    def policy() -> str:
        return str(cluster.kubectl("get", "netpol", "-n", NAMESPACE, "main-broker", "-o", "yaml"))

    make_namespace(cluster, STRANGERS)
    cluster.apply(STRANGER, STRANGERS)
    wait_for("the Proxy is refused", PATIENCE_S, is_refused)
    expect(STRANGERS not in policy(), "the policy admits it")
    change(cluster, allowedNamespaces=[STRANGERS])
    wait_for("it is admitted", PATIENCE_S, lambda: STRANGERS in policy() and not is_refused())
    cluster.kubectl("delete", "namespace", STRANGERS, "--wait=false")


@check("old-crds", needs=["safeguards"], calm=BRIEF, soak=True)
def old_crds(cluster: Cluster) -> None:
    """An operator reports CRDs that lack a field, and writes the rest of a status"""

    def events() -> str:
        return str(cluster.kubectl("get", "events", "-n", NAMESPACE))

    expect("OutdatedCrds" not in events(), "current CRDs are reported")
    schema = "/spec/versions/0/schema/openAPIV3Schema"
    older = [{"op": "remove", "path": f"{schema}/properties/status/properties/inheritedNamespaces"}]
    cluster.kubectl("patch", "crd/brokers.waybill.dev", "--type=json", "-p", json.dumps(older))
    try:
        cluster.kubectl("delete", "pods", "-n", RELEASE, "-l", OPERATORS)
        wait_for("an event", PATIENCE_S, lambda: "Broker.status.inheritedNamespaces" in events())
        change(cluster, retention={"hours": 5})
        cluster.wait_ready("brokers", NAMESPACE, "main")
    finally:
        cluster.kubectl("apply", "--server-side", "--force-conflicts", "-f", ROOT / "crds")
    cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")
