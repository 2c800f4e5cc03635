"""Restricted clusters: node ports, quotas, assigned user ids, and drains with crashing pods."""

from house import PATIENCE_S, Skipped, check, expect, is_ready, wait_for
from kube import ADDRESS, ApiError
from load import pod_spec

from .families import published_client
from .shop import SHOP, make_namespace, new_group, new_topic

OUTSIDE, MESSAGES = "outside", 5
QUOTA = """
apiVersion: v1
kind: ResourceQuota
metadata: {name: all-say-limits}
spec: {hard: {limits.cpu: "4", limits.memory: 4Gi, requests.cpu: "2", requests.memory: 2Gi}}
"""
# As OpenShift's restricted-v2: only users and groups of the namespace's own range, or none.
CHOOSES = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: users-of-the-namespace}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  variables:
    - {name: pod, expression: object.spec.securityContext}
  validations:
    - expression: "!has(variables.pod.runAsUser) || variables.pod.runAsUser >= 1000700000"
      message: runAsUser is not in the range of this namespace
    - expression: "!has(variables.pod.fsGroup) || variables.pod.fsGroup >= 1000700000"
      message: fsGroup is not in the range of this namespace
    - expression: >-
        (object.spec.containers
        + (has(object.spec.initContainers) ? object.spec.initContainers : []))
        .all(one, !has(one.securityContext) || !has(one.securityContext.runAsUser)
        || one.securityContext.runAsUser >= 1000700000)
      message: a container's runAsUser is not in the range of this namespace
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: users-of-the-namespace}
spec:
  policyName: users-of-the-namespace
  validationActions: [Deny]
  matchResources: {namespaceSelector: {matchLabels: {users: chosen}}}
"""
BOTH = """
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata: {name: main}
spec: {storage: {ephemeral: true}}
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: main}
spec: {brokerRef: {name: main}, replicas: 1}
"""


def with_sidecar(cluster, namespace, resources=None):
    """A pod that asks for a sidecar, when both containers run; the resources of its sidecar."""
    spec = pod_spec(["sleep", "600"], grace_s=1)
    if resources:
        spec["containers"][0]["resources"] = resources
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "app", "labels": {"waybill.dev/inject": "main"}},
        "spec": spec,
    }
    cluster.api.create("pods", namespace, pod)
    wait_for(
        "the application runs beside its sidecar",
        PATIENCE_S,
        lambda: is_ready(cluster.api.get("pods", namespace, "app")),
    )
    [sidecar] = cluster.api.get("pods", namespace, "app")["spec"]["initContainers"]
    return sidecar["resources"]


@check("node-port", needs=["shop"], lane="ports")
def node_port(cluster):
    """A published client sends and receives through the port of a node"""
    cluster.apply(
        f"""
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {{name: {OUTSIDE}}}
spec: {{brokerRef: {{name: main}}, replicas: 1, service: {{type: NodePort}}}}
""",
        SHOP,
    )
    new_topic(cluster, OUTSIDE)
    new_group(cluster, OUTSIDE)
    cluster.wait_ready("proxies", SHOP, OUTSIDE)
    port = cluster.api.get("services", SHOP, f"{OUTSIDE}-proxy")["spec"]["ports"][0]["nodePort"]
    at = {"name": OUTSIDE, "endpoint": f"{ADDRESS}:{port}"}
    with (
        published_client("produce", count=MESSAGES, **at) as producer,
        published_client("consume", group=OUTSIDE, **at) as consumer,
    ):
        wait_for(
            lambda: f"{MESSAGES} are sent: {producer.lines()}",
            PATIENCE_S,
            lambda: len(producer.ids("sent")) == MESSAGES,
        )
        wait_for(
            lambda: f"all are acknowledged: {consumer.lines()}",
            PATIENCE_S,
            lambda: producer.ids("sent").keys() <= consumer.ids("acked").keys(),
        )
    cluster.kubectl("delete", "-n", SHOP, f"proxy.waybill.dev/{OUTSIDE}")
    return f"at {ADDRESS}:{port}"


@check("quota", needs=["install"], calm="its one pod must get a sidecar", lane="quota")
def quota(cluster):
    """Brokers, proxies and injected applications start under a quota on limits"""
    make_namespace(cluster, "quota")
    cluster.apply(QUOTA, "quota")
    cluster.apply(BOTH, "quota")
    cluster.wait_ready("brokers", "quota", "main")
    cluster.wait_ready("proxies", "quota", "main")
    has = with_sidecar(
        cluster,
        "quota",
        {"requests": {"cpu": "50m", "memory": "32Mi"}, "limits": {"cpu": "100m", "memory": "64Mi"}},
    )
    expect(has["requests"] == {"cpu": "10m", "memory": "32Mi"}, f"the sidecar asks for {has}")
    cluster.kubectl("delete", "namespace", "quota", "--wait=false")
    return f"the sidecar may have {has['limits']}"


@check("chosen-users", needs=["install"], calm="its one pod must get a sidecar", soak=True)
def chosen_users(cluster):
    """With assigned user ids, a Broker reports the rejection and its remedy; all pods start"""
    if cluster.minor_version() < 30:
        raise Skipped("admission policies need Kubernetes 1.30")
    make_namespace(cluster, "chosen", "{users: chosen}")
    cluster.apply(CHOOSES)
    # A policy counts when the API server has seen it.
    root = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "root"},
        "spec": {
            "securityContext": {"runAsUser": 1},
            "containers": [{"name": "root", "image": "none"}],
        },
    }
    tried = cluster.api.path("pods", "chosen", dryRun="All")

    def refuses():
        try:
            cluster.api.call("POST", tried, root)
        except ApiError as e:
            return "range" in str(e)
        return False

    wait_for("the policy counts", PATIENCE_S, refuses)
    cluster.apply(BOTH, "chosen")
    wait_for(
        lambda: f"the reason is told: {cluster.condition('brokers', 'chosen', 'main')}",
        60,
        lambda: (
            "not in the range of this namespace"
            in (cluster.condition("brokers", "chosen", "main")[2] or "")
        ),
    )
    why = cluster.condition("brokers", "chosen", "main")[2]
    expect("spec.pod.securityContext" in why, f"it does not say what helps: {why}")
    cluster.api.patch("brokers", "chosen", "main", {"spec": {"pod": {"securityContext": {}}}})
    cluster.wait_ready("brokers", "chosen", "main")
    cluster.wait_ready("proxies", "chosen", "main")
    with_sidecar(cluster, "chosen")
    cluster.kubectl(
        "delete",
        "validatingadmissionpolicybinding,validatingadmissionpolicy",
        "users-of-the-namespace",
    )
    cluster.kubectl("delete", "namespace", "chosen", "--wait=false")


def evict(cluster, name):
    """Retries as `kubectl drain` does: a status update of the pod at that moment also gives 429."""
    path = cluster.api.path("pods", SHOP, name, "eviction")
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    wait_for(f"{name} is evicted", 20, lambda: cluster.api.call("POST", path, eviction))


@check("drain", needs=["shop"], lane="drain")
def drain(cluster):
    """Crashing proxies can be evicted, and their Proxy quotes their error"""
    cluster.apply(
        """
apiVersion: v1
kind: Secret
metadata: {name: no-certificate}
data: {tls.crt: bm9uZQ==, tls.key: bm9uZQ==}
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: broken}
spec: {brokerRef: {name: main}, tls: {secretName: no-certificate}}
""",
        SHOP,
    )
    wait_for(
        lambda: f"its last words are told: {cluster.condition('proxies', SHOP, 'broken')}",
        PATIENCE_S,
        lambda: "certificate" in (cluster.condition("proxies", SHOP, "broken")[2] or ""),
    )
    pods = cluster.pods(
        SHOP, "app.kubernetes.io/name=waybill-proxy,app.kubernetes.io/instance=broken"
    )
    # Pending pods ignore the budget, so they would prove nothing.
    expect(any(pod["status"]["phase"] == "Running" for pod in pods), "no pod has started")
    for pod in pods:
        evict(cluster, pod["metadata"]["name"])
    cluster.kubectl("delete", "-n", SHOP, "proxy.waybill.dev/broken", "secret/no-certificate")
    return f"{len(pods)} were evicted"
