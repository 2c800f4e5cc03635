"""A Spring application with the starter, in a labelled pod."""

import time
from pathlib import Path

from house import Cluster, check
from spring_build import FOLDER

from ..applications.languages import machine
from .labelled import Workers, start_servers
from .pool import CALM

JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx128m"]
# Spring gives each phase of its shutdown this long, and a pod has as much by default.
SHUTDOWN_TIMEOUT_S = 30


@check("labelled-spring", needs=["install"], calm=CALM, soak=True, lane="labelled-web")
def spring(cluster: Cluster) -> None:
    """A Spring application needs no settings, and keeps its job through a rollout"""
    start_servers(cluster, namespace := "labelled-spring")
    program = ["-cp", f"{FOLDER}/classes:{FOLDER}/*", "pool.SpringWorker"]
    pool = Workers(cluster, namespace, "spring", [machine("java"), *JVM, *program])
    # Debian keeps the configuration of Java outside of it.
    for number, path in enumerate([FOLDER, *Path("/etc").glob("java-*-openjdk")]):
        name = f"java-{number}"
        pool.app["volumeMounts"].append({"name": name, "mountPath": str(path), "readOnly": True})
        pool.spec["volumes"].append({"name": name, "hostPath": {"path": str(path)}})
    pool.apply()
    (first,) = pool.begin(1).values()

    cluster.kubectl("rollout", "restart", "-n", namespace, f"deployment/{pool.name}")
    logs = ["logs", "-n", namespace, first, "-c", "app"]
    pool.wait("the old pod drains", lambda: "finishes its running" in cluster.kubectl(*logs), 2)
    pool.expect("the new pod gets both new jobs", first not in pool.begin(2).values())
    time.sleep(SHUTDOWN_TIMEOUT_S + 5)
    pool.expect("the old pod stays for its job", first in pool.pods())
    pool.account()
    pool.wait("the old pod leaves", lambda: first not in pool.pods())
    cluster.api.delete("namespaces", None, namespace)
