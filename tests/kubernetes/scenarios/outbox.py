"""The example of an outbox's relays, with PostgreSQL in the first node's network."""

import json

import postgres
from house import PATIENCE_S, ROOT, Cluster, Skipped, check, expect, wait_for
from kube import ADDRESS

from .admission import BY_MAIN, manifest
from .shop import RESTRICTED, broker_address, make_namespace, tool

NAMESPACE = "outbox"
RELAYS = "app.kubernetes.io/name=waybill-outbox"
ROWS = 100


@check("outbox", needs=["install"], soak=True)
def outbox(cluster: Cluster) -> None:
    """The example's relays wait for their queue, and send each row once through a rollout"""
    if not postgres.programs():
        raise Skipped(postgres.MISSING)
    make_namespace(cluster, NAMESPACE, RESTRICTED)
    cluster.kubectl("apply", "-n", NAMESPACE, "-f", ROOT / "examples/quickstart.yaml")
    with postgres.running(host=ADDRESS) as database:
        database.enable_tls()
        authority = {"ca.crt": database.certificate.read_text()}
        for name, entries in {"shop-app": database.secret(), "shop-ca": authority}.items():
            secret = {"metadata": {"name": name}, "stringData": entries}
            cluster.api.create("secrets", NAMESPACE, secret)
        script = json.loads(tool(cluster, "outbox", "sql"))["sql"]
        send = f"SELECT waybill.send('mails', 'welcome') FROM generate_series(1, {ROWS})"
        database.primary.sql(f"SET ROLE {postgres.USER}; {script} {send}")

        cluster.kubectl("apply", "-n", NAMESPACE, "-f", ROOT / "examples/outbox/relay.yaml")
        cluster.wait_pods(NAMESPACE, RELAYS, 2)
        cluster.apply(json.dumps(manifest("JobQueue", "mails", BY_MAIN)), NAMESPACE)
        cluster.kubectl("rollout", "restart", "-n", NAMESPACE, "deployment/shop-outbox")
        database.primary.sql(send)
        cluster.kubectl("rollout", "status", "-n", NAMESPACE, "deployment/shop-outbox")
        database.primary.sql(send)
        rest = "SELECT 1 FROM waybill.outbox LIMIT 1"
        wait_for("the outbox is empty", PATIENCE_S, lambda: not database.primary.sql(rest))

        words = "job", "list", "--queue=mails", "--state=waiting", "--max=1000", "--broker"
        jobs = json.loads(tool(cluster, *words, broker_address(0, namespace=NAMESPACE)))["jobs"]
        expect(len(jobs) == 3 * ROWS, f"{3 * ROWS} rows gave {len(jobs)} jobs")
        cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")
