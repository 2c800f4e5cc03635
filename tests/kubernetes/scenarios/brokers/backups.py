"""Backups to MinIO by the operator's Jobs, and a restore into a new Broker."""

import time

from house import PATIENCE_S, Cluster, check, expect, wait_for

from .objects import MOVE_S, installation


@check("bucket-backup", needs=["install"], soak=True)
def bucket_backup(cluster: Cluster) -> str:
    """Protected brokers are backed up under load, deleted with their volumes, and restored"""
    with installation(cluster, "copies") as site:
        namespace, volumes = site.namespace, {"size": "1Gi", "reclaim": "Delete"}
        spec = {"tls": {"mode": "Enforcing"}, "accessControl": {}}
        site.apply("Broker", replicas=2, storage=volumes, **spec)
        load = site.start_load()

        def change_backup(**changes: object) -> None:
            backup = {"keep": 1, "objects": site.objects | changes}
            cluster.api.patch("brokers", namespace, "main", {"spec": {"backup": backup}})

        def wait_degraded(text: str) -> None:
            def message() -> str:
                return str(cluster.condition("brokers", namespace, "main", "Degraded"))

            wait_for(lambda: f"{text} in {message()}", MOVE_S, lambda: text in message(), 1)

        def finished() -> list[str]:
            jobs = cluster.api.list("jobs", namespace)
            return [job["metadata"]["name"] for job in jobs if job["status"].get("succeeded")]

        change_backup(url="s3://missing")
        wait_degraded("create the bucket")
        confirmed = set(load.sent.ids("sent"))
        change_backup()
        name = wait_for("a backup", MOVE_S, finished, 1)[0].removeprefix("main-backup-")
        load.wait_flows(time.time())
        load.finish(120)

        cluster.kubectl("delete", "-n", namespace, "broker/main", "--cascade=foreground")
        cluster.kubectl("delete", "pvc", "-n", namespace, "--all", f"--timeout={PATIENCE_S}s")
        restore = {"broker": "main", "backup": name, "objects": site.objects}
        site.declare("Broker", replicas=1, storage=volumes | {"restore": restore}, **spec)
        wait_degraded("at least 2 replicas")
        site.apply("Broker", replicas=2, storage=volumes | {"restore": restore}, **spec)
        expect(not cluster.api.list("jobs", namespace), "the Jobs of the restore are left")
        site.read_again(confirmed)
        return f"all {len(confirmed)} messages that were confirmed before the backup are restored"
