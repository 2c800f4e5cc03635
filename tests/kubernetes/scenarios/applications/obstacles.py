"""Applications wait for a sidecar that cannot come, and egress policies follow the namespace's."""

import json

from house import PATIENCE_S, ROOT, Cluster, Skipped, check, expect, is_ready, wait_for
from kube import ApiError
from load import pod_spec

from ..shop import RELEASE, make_namespace
from .sidecars import has_sidecar

NAMESPACE = "obstacles"
OPTIONAL = {"waybill.dev/sidecar": "optional"}
# Room for one application with its sidecar, and another without.
TIGHT = {"spec": {"hard": {"requests.cpu": "115m"}}}
MANIFEST = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Egress]}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: team}
spec: {hard: {requests.cpu: 125m}}
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: main}
spec:
  nameServers: ["none.obstacles.svc:10911"]
  replicas: 0
  imagePullPolicy: Never
"""


def template(name: str, annotations: dict[str, str]) -> dict[str, object]:
    """An application that needs 50m of CPU, and 10m for its sidecar."""
    pod, labels = pod_spec(["sleep", "600"], grace_s=1), {"app": name, "waybill.dev/inject": "main"}
    pod["containers"][0]["resources"] = {"requests": {"cpu": "50m"}}
    return {"metadata": {"name": name, "labels": labels, "annotations": annotations}, "spec": pod}


def expect_report(cluster: Cluster, reason: str) -> None:
    def message() -> str:
        return str(cluster.condition("proxies", NAMESPACE, "main", "Degraded"))

    wait_for(message, PATIENCE_S, lambda: reason in message())


def rejection(cluster: Cluster, annotations: dict[str, str]) -> str:
    """Returns why the API server would reject a new application, if it would."""
    path = cluster.api.path("pods", NAMESPACE, dryRun="All")
    try:
        cluster.api.call("POST", path, template("trial", annotations))
    except ApiError as error:
        return str(error.message)
    return ""


@check("sidecar-obstacles", needs=["install"], calm="the webhook must respond", soak=True)
def sidecar_obstacles(cluster: Cluster) -> None:
    """A wrong sidecar image stalls a rollout until it is corrected; a full quota rejects pods"""
    make_namespace(cluster, NAMESPACE)
    cluster.apply(MANIFEST, NAMESPACE)
    cluster.wait_ready("proxies", NAMESPACE, "main")

    def egress_policies() -> int:
        return str(cluster.kubectl("get", "netpol", "-n", NAMESPACE)).count("waybill-egress")

    wait_for("egress is allowed", PATIENCE_S, lambda: egress_policies() == 2)
    cluster.kubectl("delete", "netpol", "-n", NAMESPACE, "deny")
    wait_for("no pod stays isolated", PATIENCE_S, lambda: egress_policies() == 0)

    ports = {"waybill.dev/sidecar-port": "18081", "waybill.dev/sidecar-admin-port": "18082"}
    spec = {"selector": {"matchLabels": {"app": "web"}}, "template": template("web", ports)}
    cluster.api.create("deployments", NAMESPACE, {"metadata": {"name": "web"}, "spec": spec})
    [old] = cluster.wait_pods(NAMESPACE, "app=web", 1)
    cluster.api.patch("proxies", NAMESPACE, "main", {"spec": {"image": "waybill-e2e/nothing:1"}})
    cluster.kubectl("rollout", "restart", "-n", NAMESPACE, "deployment/web")
    expect_report(cluster, "ErrImageNeverPull")
    pods = {is_ready(pod): pod["metadata"]["uid"] for pod in cluster.pods(NAMESPACE, "app=web")}
    expect(pods[True] == old["metadata"]["uid"], "the old pod is gone")
    cluster.api.patch("proxies", NAMESPACE, "main", {"spec": {"image": None}})
    [new] = cluster.wait_pods(NAMESPACE, "app=web", 1)
    expect(new["metadata"]["uid"] == pods[False] and has_sidecar(new), "the new pod was replaced")

    cluster.kubectl("patch", "-n", NAMESPACE, "quota/team", "-p", json.dumps(TIGHT))
    wait_for("only a pod without a sidecar fits", PATIENCE_S, lambda: fits_only_without(cluster))
    cluster.api.create("pods", NAMESPACE, template("modest", OPTIONAL))
    expect_report(cluster, "the quota team has no room")
    cluster.kubectl("delete", "-n", NAMESPACE, "quota/team")


def fits_only_without(cluster: Cluster) -> bool:
    return "exceeded quota" in rejection(cluster, {}) and not rejection(cluster, OPTIONAL)


@check("sidecar-required", needs=["sidecar-obstacles"], calm="it stops the operators", soak=True)
def sidecar_required(cluster: Cluster) -> None:
    """With the production values, no pod starts without its sidecar while no operator runs"""
    if cluster.minor_version() < 30:
        raise Skipped("admission policies need Kubernetes 1.30")
    chart = ROOT / "charts" / "waybill"
    upgrade = ("helm", "upgrade", RELEASE, chart, "--namespace", RELEASE, "--reuse-values")
    cluster.command(*upgrade, "--values", ROOT / "examples" / "chart" / "production.yaml")
    cluster.kubectl("scale", "-n", RELEASE, "deployment/waybill-operator", "--replicas=0")
    wait_for("a pod is rejected", PATIENCE_S, lambda: "did not get its" in rejection(cluster, {}))
    expect(not rejection(cluster, OPTIONAL), "a pod whose sidecar is optional is rejected")
    cluster.kubectl("scale", "-n", RELEASE, "deployment/waybill-operator", "--replicas=2")
    wait_for("a pod is admitted again", PATIENCE_S, lambda: not rejection(cluster, {}))
    cluster.command(*upgrade, "--set", "webhook.requireSidecar=false", "--wait")
    cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")
