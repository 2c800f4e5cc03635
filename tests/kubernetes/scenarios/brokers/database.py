"""Brokers with their logs in PostgreSQL, which runs in the first node's network."""

import time

import postgres
from house import PATIENCE_S, Cluster, Skipped, check, expect, wait_for
from kube import ADDRESS

from ..shop import APPS, RESTRICTED, make_namespace
from .objects import GAP_S, Installation

NAMESPACE = "database"
BROKERS = "app.kubernetes.io/name=waybill-broker"


def publish(cluster: Cluster, database: postgres.Cluster, name: str, query: str) -> dict[str, str]:
    """Creates Secrets like CloudNativePG's, and returns a Broker's `storage.objects` for them."""
    database.enable_tls()
    authority = {"ca.crt": database.certificate.read_text(), "ca.key": "never mounted"}
    for suffix, entries in {"app": database.secret(), "ca": authority}.items():
        secret = {"metadata": {"name": f"{name}-{suffix}"}, "stringData": entries}
        cluster.api.create("secrets", NAMESPACE, secret)
    url = f"postgres://{database.hosts}/app?{query}"
    return {"url": url, "secretName": f"{name}-app", "caSecretName": f"{name}-ca"}


def restore(site: Installation, old: postgres.Cluster, new: postgres.Cluster) -> None:
    """Switches to other servers as the manual says, but before they have the logs."""
    cluster = site.cluster
    objects = publish(cluster, new, "restored", "sslmode=verify-ca&connect_timeout=10")
    site.declare("Broker", replicas=0, storage={"objects": site.objects})
    wait_for("brokers stop", PATIENCE_S, lambda: not cluster.api.list("pods", NAMESPACE, BROKERS))
    dump = old.run("pg_dump", "--clean", "--if-exists", "-p", old.primary.port, postgres.USER)
    old.primary.crash()
    old.standby.crash()

    def has_refused() -> bool:
        log = cluster.kubectl("logs", "-n", NAMESPACE, "main-broker-0")
        return "postgresLogsExist is set" in log

    site.declare("Broker", replicas=2, storage={"objects": objects})
    wait_for(lambda: f"no empty log is started: {site.status()}", PATIENCE_S, has_refused, 1)
    new.primary.sql(f"BEGIN;\n{dump}\nCOMMIT;")
    site.apply("Broker", replicas=2, storage={"objects": objects})
    expect(site.status()["objectStoreUrl"] == objects["url"], site.status)


@check("postgres-pod-lost", needs=["install"], soak=True)
def pod_lost(cluster: Cluster) -> str:
    """With PostgreSQL, a pod is lost under load, then the primary; a restore changes the URL"""
    if not postgres.programs():
        raise Skipped(postgres.MISSING)
    make_namespace(cluster, NAMESPACE, RESTRICTED)
    make_namespace(cluster, APPS)
    with postgres.running(host=ADDRESS) as database:
        objects = publish(cluster, database, "log", "sslmode=verify-full")
        site = Installation(cluster, NAMESPACE, objects)
        site.apply("Broker", replicas=2, storage={"objects": objects})
        load, since = site.start_load(), time.time()
        with site.second_pod_lost():
            load.wait_flows(time.time())
        gap = load.expect_gap(since, GAP_S, "a pod was lost")
        database.fail_over()
        load.wait_flows(time.time())
        cluster.kubectl("delete", "-n", NAMESPACE, "broker/main", "--cascade=foreground")
        site.apply("Broker", replicas=2, storage={"objects": objects})
        with postgres.running(host=ADDRESS) as restored:
            restore(site, database, restored)
            load.wait_flows(time.time(), 180)
            # The pods are new, so the audit reads the database, and no cache.
            note = site.audit(load)
            cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")
    return f"{note}; longest pause at the loss of the pod {gap:.1f} s"
