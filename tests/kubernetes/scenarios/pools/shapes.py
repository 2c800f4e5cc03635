"""One pod for each job, and the page that leads to a first job."""

import re
import subprocess

from house import CLUSTER, ROOT, Cluster, check, expect, wait_for

from ..shop import make_namespace
from .pool import CALM, CLIENTS, LABEL, PATIENCE_S, PYTHON, Pool, Shape, opened

EXAMPLE = ROOT / "examples/first-job"


@check("shapes-jobs", needs=["install"], calm=CALM, soak=True, lane="shapes-jobs")
def one_pod_each(cluster: Cluster) -> None:
    """A labelled Job runs each job in a pod of its own, and its JobQueue has no complaint"""
    with opened(cluster, name := "shapes-jobs", [Shape("nothing", 1, 2, "python")]) as (pool,):
        cluster.api.delete("deployments", name, pool.name)
        pool.send(3, seconds=1)
        spec = pool.pod() | {"restartPolicy": "Never"}
        options = ["--max-jobs", "1", "--max-idle", "1m"]
        spec["containers"][0]["command"] = [str(PYTHON), "-m", "waybill", "pool_worker:queue"]
        spec["containers"][0]["args"] = options
        template = {"metadata": {"labels": {LABEL: pool.name}}, "spec": spec}
        pool.create("Job", "batch/v1", {"completions": 3, "parallelism": 2, "template": template})

        def has_completed() -> bool:
            return bool(cluster.api.get("jobs", name, pool.name)["status"].get("succeeded") == 3)

        pool.wait("the Job completes", has_completed, 2)
        pool.account()
        pool.expect("three pods", len({event.pod for event in pool.events("started")}) == 3)
        status = cluster.api.get("jobqueues", name, pool.name)["status"]
        holding = [one["type"] for one in status["conditions"] if one["status"] == "True"]
        pool.expect(f"no complaint in {status}", holding == ["Ready"] and "warnings" not in status)


@check("shapes-first-job", needs=["install"], calm=CALM, soak=True, lane="shapes-first-job")
def first_job(cluster: Cluster) -> None:
    """The page's manifests and its send from outside the cluster give the page's result"""
    page = (ROOT / "docs/kubernetes-first-job.md").read_text()
    for file, first_line in (("greetings.py", 2), ("Dockerfile", 1)):
        shown = "".join((EXAMPLE / file).read_text().splitlines(keepends=True)[first_line:])
        expect(shown in page, f"the page differs from {file}")
    make_namespace(cluster, name := "shapes-first-job")
    cluster.kubectl("apply", "-n", name, "-f", ROOT / "examples/quickstart.yaml")
    for kind in ("brokers", "proxies"):
        cluster.wait_ready(kind, name, "main", PATIENCE_S)
    cluster.kubectl("apply", "-n", name, "-f", EXAMPLE / "workers.yaml")
    # The machine's Python stands in for the image.
    pool = Pool(cluster, name, Shape("operator", 2, 3, "python"))
    spec = pool.pod()
    spec["containers"][0]["command"] = [str(PYTHON), "-c", (EXAMPLE / "greetings.py").read_text()]
    cluster.api.patch("deployments", name, "greetings", {"spec": {"template": {"spec": spec}}})
    wait = ["wait", "--for=condition=WorkersAvailable", "jobqueue/greetings", "--timeout=4m"]
    cluster.kubectl(*wait, "-n", name, seconds=PATIENCE_S + 10)

    (code,) = re.findall(r"'(from greetings .*)'", page)
    paths = f"PYTHONPATH={CLIENTS}/python/src:{EXAMPLE}"
    forward = [CLUSTER / "kubectl", "port-forward", "-n", name, "service/main-proxy", "8081"]
    with subprocess.Popen(forward, stdout=subprocess.DEVNULL) as forwarder:
        try:
            send = ("env", paths, PYTHON, "-B", "-c", code)
            printed = wait_for("a result", PATIENCE_S, lambda: cluster.command(*send), 2)
        finally:
            forwarder.terminate()
    expect(f"`{printed.strip()}`" in page, f"the job gave {printed}")
    cluster.api.delete("namespaces", None, name)
