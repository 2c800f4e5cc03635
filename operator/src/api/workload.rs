//! The workers of a ConsumerGroup or JobQueue.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Duration, Reason};

/// The pod label with the resource name of a JobQueue or ConsumerGroup.
pub const QUEUE_LABEL: &str = "waybill.dev/queue";
const IDLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The Deployment of a group's workers, and how they run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Workload {
    /// Only a Deployment chooses the pods that it removes by their cost.
    #[serde(default)]
    pub kind: WorkloadKind,
    /// The name of the Deployment. In a JobQueue, it defaults to the resource name. Several queues
    /// may name one Deployment. Without replicas, a job queue's labelled pods need none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub name: String,
    /// Its namespace, by default that of this resource. A Deployment elsewhere must name this
    /// resource's namespace in the pod label waybill.dev/inject-namespace, or in its annotation
    /// waybill.dev/group-namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    pub namespace: Option<String>,
    /// Whether busy pods are marked so that the cluster autoscaler and Karpenter do not evict them.
    /// In return, a pod gets no new job once its node is cordoned or about to be removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protect_busy_pods: bool,
    /// Jobs that one pod runs at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i32>", range(min = 1, max = 1024))]
    pub concurrency: Option<u32>,
    /// Makes the operator scale the Deployment with the jobs. It must have no other autoscaler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Replicas>,
    /// Makes a web application a worker: each job is posted to it from within its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handler: Option<Handler>,
    /// The User whose keys the pods get. If the Proxy requires keys, it defaults to the User with
    /// this resource's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_ref: Option<UserRef>,
    /// Keys of taints that announce the end of a node. The jobs on such a node move to other pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 317)))]
    pub move_on_taints: Vec<String>,
    /// Whether the jobs of a pod that the scheduler preempts move to other pods at once. In a
    /// rollout, they still finish.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub move_on_preemption: bool,
}

/// The kind of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum WorkloadKind {
    /// A Deployment of `apps/v1`.
    #[default]
    Deployment,
}

/// The bounds within which the operator scales a Deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.min <= self.max").message("min must be at most max"))]
pub struct Replicas {
    /// Pods that run even without a job.
    #[serde(default)]
    #[schemars(range(min = 0, max = 10_000))]
    pub min: i32,
    /// Pods at most.
    #[schemars(range(min = 1, max = 10_000))]
    pub max: i32,
    /// How long a pod stays without a job. Defaults to 1m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout: Option<Duration>,
    /// How long jobs must need a further pod before it is added. The first pod does not wait.
    /// Defaults to 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale_up_delay: Option<Duration>,
}

impl Replicas {
    /// Returns how long a pod stays without a job.
    #[must_use]
    pub fn idle(&self) -> std::time::Duration {
        self.idle_timeout.map_or(IDLE_TIMEOUT, Duration::get)
    }
}

/// The state of the Deployment of a job queue, or of a group with replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolStatus {
    /// The Deployment, as namespace/name.
    pub deployment: String,
    /// Its replicas.
    pub desired_replicas: i32,
    /// Its ready pods whose worker is connected.
    pub ready_replicas: i32,
    /// Why workers are available, or why not.
    #[schemars(with = "String")]
    pub reason: Reason,
    /// Human-readable explanation.
    pub message: String,
    /// A hash of the last pod template that needs no trial.
    pub tried_template: String,
}

/// The route of a web application that takes jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Handler {
    /// The application's port.
    #[schemars(with = "i32", range(min = 1, max = 65_535))]
    pub port: u16,
    /// The path to which jobs are posted.
    #[serde(default = "root")]
    #[schemars(length(max = 1024), regex(pattern = "^/[!-~]*$"))]
    pub path: String,
    /// A path that responds with success once the application can take jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = "^/[!-~]*$"))]
    pub ready_path: Option<String>,
    /// Whether a request is a JSON object with the job's body and properties.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub envelope: bool,
    /// Whether the request of a job that must stop stays open until the application responds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_open: bool,
    /// The HTTP statuses that fail a job without a retry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<i32>", length(max = 64), inner(range(min = 300, max = 599)))]
    pub fail_on: Vec<u16>,
    /// The media type of a job's body, if there is no envelope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256), regex(pattern = "^[ -~]+/[ -~]+$"))]
    pub content_type: Option<String>,
    /// How long the application may take to end a job that must stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<Duration>,
}

/// A reference to a User.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserRef {
    /// The name of a User in the same namespace.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub name: String,
}

fn root() -> String {
    "/".to_owned()
}
