"""Brokers with their logs in PostgreSQL, which runs in the first node's network."""

import time

import postgres
from house import Cluster, Skipped, check
from kube import ADDRESS

from ..shop import APPS, RESTRICTED, make_namespace
from .objects import GAP_S, Installation

NAMESPACE = "database"


@check("postgres-pod-lost", needs=["install"], soak=True)
def pod_lost(cluster: Cluster) -> str:
    """With PostgreSQL, a pod and its disk are lost under load, then the database's primary"""
    if not postgres.programs():
        raise Skipped(postgres.MISSING)
    make_namespace(cluster, NAMESPACE, RESTRICTED)
    make_namespace(cluster, APPS)
    with postgres.running(host=ADDRESS) as database:
        database.enable_tls()
        authority = {"ca.crt": database.certificate.read_text(), "ca.key": "never mounted"}
        for name, entries in {"log-app": database.secret(), "log-ca": authority}.items():
            secret = {"metadata": {"name": name}, "stringData": entries}
            cluster.api.create("secrets", NAMESPACE, secret)
        url = f"postgres://{database.hosts}/app?sslmode=verify-full"
        objects = {"url": url, "secretName": "log-app", "caSecretName": "log-ca"}
        site = Installation(cluster, NAMESPACE, objects)
        site.apply("Broker", replicas=2, storage={"objects": objects})
        load, since = site.start_load(), time.time()
        with site.second_pod_lost():
            load.wait_flows(time.time())
        gap = load.expect_gap(since, GAP_S, "a pod was lost")
        database.fail_over()
        load.wait_flows(time.time())
        # The audit must read the database, and no cache.
        cluster.kubectl("delete", "-n", NAMESPACE, "broker/main", "--cascade=foreground")
        site.apply("Broker", replicas=2, storage={"objects": objects})
        note = site.audit(load)
        cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")
    return f"{note}; longest pause at the loss of the pod {gap:.1f} s"
