"""The operator reports settings that disagree, and accepts those of other controllers."""

from .studio import STEADY_S, Studio, containerd, images, scenario

# Closed ports of the node.
ORIGIN, MIRROR = "127.0.0.1:1/sidecar:origin", "127.0.0.1:2/sidecar:mirror"
POLICY = f"""
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {{name: mirror}}
spec:
  reinvocationPolicy: IfNeeded
  matchConstraints:
    resourceRules: [{{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}}]
    objectSelector: {{matchLabels: {{mirrored: "true"}}}}
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >
          object.spec.?initContainers.orValue([]).map(sidecar,
          JSONPatch{{op: "replace", path: "/spec/initContainers/0/image", value: "{MIRROR}"}})
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {{name: mirror}}
spec: {{policyName: mirror}}
"""


def wait_warnings(studio: Studio, *reasons: str) -> None:
    studio.wait(f"the warnings {reasons}", lambda: studio.warnings() == set(reasons), 120)


@scenario("keda-status")
def status(studio: Studio) -> None:
    """The examples get no warning, kubectl shows the jobs, and wrong slots are reported"""
    studio.specs["ScaledObject"]["maxReplicaCount"] = 1
    studio.start()
    studio.send("first", "second", "third")
    studio.wait_events("started", 1)
    studio.stays("no warning", lambda: not studio.warnings(), STEADY_S)

    def shown() -> bool:
        head, row = studio.kubectl("get", "consumergroups", studio.group).splitlines()
        columns = ("WAITING", "RUNNING", "WORKERS", "WAITS FOR")
        *counts, reason = (row[head.index(column) :].partition(" ")[0] for column in columns)
        return counts == ["2", "1", "1"] and "slot" in reason

    studio.wait("the columns", shown, 60)
    studio.trigger["metadata"]["jobsPerWorker"] = "3"
    studio.change("scaledobjects", triggers=[studio.trigger])
    wait_warnings(studio, "SlotsDiffer")
    del studio.trigger["metadata"]["jobsPerWorker"]
    studio.change("scaledobjects", triggers=[studio.trigger])
    studio.change("consumergroups", limits={"slots": "auto"})
    wait_warnings(studio, "AutoSlotsWithScaling")
    studio.change("consumergroups", limits={"slots": 1})
    wait_warnings(studio)


@scenario("busy-warnings")
def pod_warnings(studio: Studio) -> None:
    """The status names a grace period that is shorter than the jobs, and a missing sidecar"""
    studio.pod["spec"]["terminationGracePeriodSeconds"] = 5
    studio.start(1)
    studio.begin("job")
    wait_warnings(studio, "GracePeriodTooShort")
    studio.finish_each_once(1)
    labels, spec = {"waybill.dev/inject": None}, {"terminationGracePeriodSeconds": 3600}
    studio.change("deployments", template={"metadata": {"labels": labels}, "spec": spec})
    wait_warnings(studio, "NoSidecar")


@scenario("busy-mirror")
def mirror(studio: Studio) -> None:
    """A policy points the sidecar at a mirror whose first pull fails: the operator leaves it so"""
    is_beta = studio.cluster.minor_version() < 36
    studio.cluster.apply(POLICY.replace("k8s.io/v1", "k8s.io/v1beta1") if is_beta else POLICY)
    studio.pod["metadata"]["labels"]["mirrored"] = "true"
    studio.specs["Proxy"] |= {"replicas": 0, "image": ORIGIN}
    studio.start_servers()
    studio.create("Deployment")
    (pod,) = studio.wait("a pod", studio.pods)

    def mirrored() -> bool:
        return bool(studio.get("pods", pod)["spec"]["initContainers"][0]["image"] == MIRROR)

    studio.wait("a failed pull", lambda: "ImagePull" in str(studio.get("pods", pod)["status"]))
    studio.stays("the mirror's image", mirrored, 40)
    containerd("images", "tag", next(name for name in images() if "sidecar" in name), MIRROR)
    studio.wait_pods(1)
