"""Installs KEDA from its own manifests, and adds a node that only invited pods use."""

from house import CLUSTER, ROOT, STATE, Cluster, check
from keda_build import FOLDER
from killer import NAMESPACE
from packing import layers

from .studio import CALM, parse

IMAGE = "waybill-e2e/keda:1"
PARTS = ("general", "crd/bases", "service_account", "rbac", "manager", "metrics-server")
SPARE = "node2"


@check("keda", needs=["install"], calm=CALM, soak=True)
def keda(cluster: Cluster) -> None:
    """KEDA's operator and metrics server run, and the API server reaches them"""
    # With the chart's request, the operator would get no more CPU than each of fifty workers.
    helm = ("helm", "upgrade", NAMESPACE, ROOT / "charts/waybill", "-n", NAMESPACE, "--wait")
    cluster.command(*helm, "--set=operator.resources.requests.cpu=100m", seconds=300)
    layer = layers.Layer()
    layer.file("keda", FOLDER / "bin/operator")
    layer.file("keda-adapter", FOLDER / "bin/adapter")
    layers.write(STATE / "keda.tar", IMAGE, layer, {"User": "65532"})
    cluster.command(CLUSTER / "load", STATE / "keda.tar")
    files = [file for part in PARTS for file in sorted(FOLDER.glob(f"config/{part}/*.yaml"))]
    deployments = [file for file in files if file.stem in ("manager", "deployment")]
    others = [file for file in files if file not in deployments and file.stem != "kustomization"]
    cluster.kubectl("apply", "--server-side", *(f"--filename={file}" for file in others))
    for deployment in parse(*deployments):
        container = deployment["spec"]["template"]["spec"]["containers"][0]
        container |= {"image": IMAGE, "imagePullPolicy": "Never"}
        container["resources"] = {"requests": {"cpu": "50m"}}
        # On a busy machine, a late answer must not take KEDA away.
        del container["livenessProbe"], container["readinessProbe"]
        if "--leader-elect" in container["args"]:
            container["args"].remove("--leader-elect")
            container["args"].append("--enable-webhook-patching=false")
        if not cluster.api.get("deployments", "keda", deployment["metadata"]["name"]):
            cluster.api.create("deployments", "keda", deployment)
    metrics = "apiservice/v1beta1.external.metrics.k8s.io"
    cluster.kubectl("wait", metrics, "--for=condition=Available", "--timeout=4m", seconds=300)


@check("spare-node", needs=["keda"], calm=CALM, soak=True)
def spare_node(cluster: Cluster) -> None:
    """A second node joins, for the checks that take a node away"""
    if not cluster.api.get("nodes", None, SPARE):
        cluster.command(CLUSTER / "join", seconds=300)
    cluster.kubectl("taint", "--overwrite", "node", SPARE, "spare:NoSchedule")
