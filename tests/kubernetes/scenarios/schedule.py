"""The CronJob of examples/. Its Jobs are made here, so that nothing waits for a tick."""

import json

from house import Cluster, expect


def run_job(cluster: Cluster, namespace: str, name: str, args: list[str] | None = None) -> str:
    """Runs a Job of the CronJob, or another command in its pod, and returns the output."""
    create = ["create", "job", name, "--from=cronjob/nightly-report", "-n", namespace]
    job = json.loads(cluster.kubectl(*create, "--dry-run=client", "-o", "json"))
    if args:
        job["spec"]["template"]["spec"]["containers"][0]["args"] = args
    cluster.apply(json.dumps(job), namespace)
    subject = ["-n", namespace, f"job/{name}"]
    cluster.kubectl("wait", *subject, "--for=condition=Complete", "--timeout=60s")
    uid = cluster.kubectl("get", *subject, "-o", "jsonpath={.metadata.uid}")
    selector = f"batch.kubernetes.io/controller-uid={uid}"
    output = str(cluster.kubectl("logs", "-n", namespace, "-l", selector, "-c", "send"))
    cluster.kubectl("delete", *subject)
    return output


def check_schedule(cluster: Cluster, namespace: str) -> None:
    """Checks that a tick sends one job, and none while the last one is unfinished."""
    cluster.wait_ready("topics", namespace, "reports")
    cluster.wait_ready("consumergroups", namespace, "reporters")
    suspend = '{"spec": {"suspend": true}}'
    cluster.kubectl("patch", "-n", namespace, "cronjob/nightly-report", "-p", suspend)

    said = run_job(cluster, namespace, "tick-1")
    expect("sent tick-1" in said and "not stored" not in said, f"the first tick: {said}")
    said = run_job(cluster, namespace, "tick-2")
    expect("a repeat of tick-1" in said, f"a tick during the job is not skipped: {said}")
    receive = ["message", "receive", "--topic=reports", "--group=reporters", "--ack", "--raw"]
    said = run_job(cluster, namespace, "worker", receive)
    expect("tick-1" in said, f"the worker did not get the job: {said}")
    # A retried pod has the name of the same Job.
    said = run_job(cluster, namespace, "tick-1")
    expect("a repeat of tick-1" in said, f"a retried pod has sent a second job: {said}")
    said = run_job(cluster, namespace, "tick-3")
    expect("sent tick-3" in said and "not stored" not in said, f"the next tick: {said}")
