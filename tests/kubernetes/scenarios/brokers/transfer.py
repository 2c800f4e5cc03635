"""A broker is removed while no consumer runs."""

from house import PATIENCE_S, Cluster, check, expect, wait_for
from load import RESULTS, Book, client, pod_spec

from .draining import MANIFEST
from ..shop import APPS, make_namespace

NAMESPACE = "transfer"
BROKERS = "app.kubernetes.io/name=waybill-broker"
ACKED, UNREAD, DELAYED, DELAY_S = 90, 1500, 90, 45


def start(cluster: Cluster, name: str, work: str, **options: object) -> Book:
    command = client(work, name, f"depot-proxy.{NAMESPACE}.svc:8081", topic="depot", **options)
    metadata = {"name": name, "labels": {"load": "transfer"}}
    spec = {**pod_spec(command), "restartPolicy": "Never"}
    cluster.api.create("pods", APPS, {"metadata": metadata, "spec": spec})
    return Book(name)


def send(cluster: Cluster, name: str, count: int, delay_s: int = 0) -> Book:
    book = start(cluster, name, "produce", count=count, rate=1000, delay=delay_s)
    wait_for(f"{name} has sent all", 120, lambda: len(book.ids("sent")) == count)
    return book


@check("broker-transfers", needs=["install"], soak=True)
def broker_transfers(cluster: Cluster) -> str:
    """Two of three brokers go without a consumer, over the default TLS; one is killed meanwhile"""
    make_namespace(cluster, NAMESPACE)
    make_namespace(cluster, APPS)
    RESULTS.mkdir(exist_ok=True)
    # The brokers share the disk of this machine, however full it is.
    manifest = MANIFEST.replace("scaleDown: Wait", "retention: {diskMaxPercent: 100}")
    cluster.apply(manifest, NAMESPACE)
    for kind in ("brokers", "proxies", "topics", "consumergroups"):
        cluster.wait_ready(kind, NAMESPACE, "depot")
    for name in ("depot-broker", "depot-proxy"):
        files = cluster.kubectl("get", "configmap", "-n", NAMESPACE, name, "-o", "yaml")
        expect("tlsClientTrustCertPath" in files, f"{name} does not use TLS: {files}")

    send(cluster, "transfer-acked", ACKED)
    early = start(cluster, "transfer-early", "consume", group="depot")
    wait_for("the first are acknowledged", 120, lambda: len(early.ids("acked")) == ACKED)
    cluster.kubectl("delete", "pod", "-n", APPS, "transfer-early")
    unread = send(cluster, "transfer-unread", UNREAD)
    delayed = send(cluster, "transfer-delayed", DELAYED, DELAY_S)

    cluster.kubectl("scale", "-n", NAMESPACE, "broker/depot", "--replicas=1")

    def progress() -> str:
        return str(cluster.condition("brokers", NAMESPACE, "depot", "Progressing"))

    wait_for(progress, PATIENCE_S, lambda: "DrainingBroker" in progress())
    cluster.api.delete("pods", NAMESPACE, "depot-broker-1", grace_s=0)
    cluster.wait_pods(NAMESPACE, BROKERS, 1, 180)

    late = start(cluster, "transfer-late", "consume", group="depot")
    sent = set(unread.ids("sent") + delayed.ids("sent"))
    wait_for(lambda: f"{len(sent - set(late.ids('acked')))} are missing", 180,
             lambda: sent <= set(late.ids("acked")), every=1)
    expect(set(late.ids("got")) == sent, "acknowledged messages came again")
    # The client rounds a due time down to seconds, and notes a send after its response.
    due = {id_: at + DELAY_S - 6 for at, what, id_ in delayed.lines() if what == "sent"}
    expect(all(at >= due.get(id_, 0) for at, _, id_ in late.lines()), "a message came early")
    cluster.kubectl("delete", "pods", "-n", APPS, "-l", "load=transfer", "--grace-period=1")
    cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")
    return f"{len(sent)} came, {late.ids('got').total() - len(sent)} of them twice"
