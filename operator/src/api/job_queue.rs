//! JobQueue: a job queue on the brokers of a Broker, and its workers.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_protocol::group_settings as settings;
use waybill_protocol::internal::unfinished::MAX_JOBS;

use super::consumer_group::rate_schema;
use super::{
    AppliedBrokerRef, Condition, Duration, GroupDeletionPolicy, GroupWarning, HasConditions,
    Workload,
};

/// A job queue on one or all brokers of the referenced Broker, and its workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "waybill.dev",
    version = "v1alpha1",
    kind = "JobQueue",
    shortname = "wqueue",
    category = "waybill",
    namespaced,
    status = "JobQueueStatus",
    derive = "PartialEq",
    doc = "A job queue on one or all brokers of the referenced Broker, and its workers.",
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9-]{1,63}$')")
        .message("the name must have at most 63 characters and no dots: shorten it, and set spec.queueName"),
    printcolumn(name = "Waiting", type_ = "integer", json_path = ".status.waiting"),
    printcolumn(name = "Running", type_ = "integer", json_path = ".status.running"),
    printcolumn(name = "Failed", type_ = "integer", json_path = ".status.failed"),
    printcolumn(name = "Workers", type_ = "integer", json_path = ".status.workers"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Degraded')].reason", priority = 1),
    printcolumn(name = "Paused", type_ = "boolean", json_path = ".status.paused", priority = 1),
    printcolumn(name = "Waits For", type_ = "string", json_path = ".status.waitReason", priority = 1),
    printcolumn(name = "Warning", type_ = "string", json_path = ".status.warnings[0].reason", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Desired Pods", type_ = "integer", json_path = ".status.desiredReplicas", priority = 1),
    printcolumn(name = "Ready Pods", type_ = "integer", json_path = ".status.readyReplicas", priority = 1),
    printcolumn(name = "Availability", type_ = "string", json_path = ".status.conditions[?(@.type=='WorkersAvailable')].reason", priority = 1),
    printcolumn(name = "Home", type_ = "string", json_path = ".status.home", priority = 1)
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.queueName) == has(oldSelf.queueName) && (!has(self.queueName) || self.queueName == oldSelf.queueName)")
    .message("queueName cannot be changed: create another JobQueue"))]
#[x_kube(validation = Rule::new("!self.ordered || !(has(self.tenantConcurrencyLimit) || has(self.tenantRateLimit))")
    .message("an ordered job queue has no limits for tenants: leave them out"))]
#[x_kube(validation = Rule::new("!has(self.retryDelay) || !has(self.maxRetryDelay) || duration(self.retryDelay) <= duration(self.maxRetryDelay)")
    .message("retryDelay must be at most maxRetryDelay"))]
pub struct JobQueueSpec {
    /// The Broker that this resource is applied to. Cannot be changed.
    #[x_kube(validation = Rule::new("self == oldSelf").message("brokerRef cannot be changed: create another JobQueue"))]
    pub broker_ref: AppliedBrokerRef,
    /// The name that senders and workers use. Defaults to the resource name. Letters, digits, `_`
    /// and `-`, after an optional `namespace%`. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 119), regex(pattern = r"^([A-Za-z0-9_-]+%)?[A-Za-z0-9_-]+$"))]
    pub queue_name: Option<String>,
    /// Whether the jobs of each message group run one at a time, in order. Cannot be changed.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self == oldSelf").message("ordered cannot be changed: create another JobQueue"))]
    pub ordered: bool,
    /// Where the queue lives: the name of a broker, auto for the broker with the most room, or none
    /// for all brokers. A change moves the jobs. Without it, a queue stays where it is, and a new
    /// one follows the brokers' jobQueueHome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 127))]
    pub home: Option<String>,
    /// Attempts after the first. Defaults to 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub retries: Option<i32>,
    /// The delay of the first retry, which doubles with each further one. Defaults to 5s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('0s') && duration(self) <= duration('8784h')").message("must be from 0s to 8784h"))]
    pub retry_delay: Option<Duration>,
    /// The longest delay of a retry. Defaults to 1h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('0s') && duration(self) <= duration('8784h')").message("must be from 0s to 8784h"))]
    pub max_retry_delay: Option<Duration>,
    /// Shortens each retry's delay by a random part of up to this percentage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::RETRY_JITTER.least(), max = settings::RETRY_JITTER.most()))]
    pub retry_jitter_percent: Option<i64>,
    /// How long one attempt may take. Defaults to the Proxy's limit, normally 3h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('8760h')").message("must be from 1s to 8760h"))]
    pub job_timeout: Option<Duration>,
    /// How long an attempt may run without a progress or a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('8760h')").message("must be from 1s to 8760h"))]
    pub stall_timeout: Option<Duration>,
    /// The time in the queue after which no attempt of a job begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('8760h')").message("must be from 1s to 8760h"))]
    pub expire_after: Option<Duration>,
    /// The wait in the queue after which a job counts as late, which raises an alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('8760h')").message("must be from 1s to 8760h"))]
    pub late_after: Option<Duration>,
    /// Drops a failed job after this time. By default it stays until it is redriven or dismissed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('87600h')").message("must be from 1s to 87600h"))]
    pub keep_failed: Option<Duration>,
    /// How long a result stays at least, however short space is. Results then count against the
    /// queue in a full log. If left out, the queue keeps the time that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('87600h')").message("must be from 1s to 87600h"))]
    pub keep_results: Option<Duration>,
    /// Jobs that all workers together may run at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::MAX_LEASES.least(), max = settings::MAX_LEASES.most()))]
    pub concurrency_limit: Option<i64>,
    /// Attempts that may begin: a number per second, or a rate such as `30/m` or `100/h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "rate_schema")]
    pub rate_limit: Option<IntOrString>,
    /// The concurrency limit of each tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::MAX_KEY_LEASES.least(), max = settings::MAX_KEY_LEASES.most()))]
    pub tenant_concurrency_limit: Option<i64>,
    /// The rate limit of each tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "rate_schema")]
    pub tenant_rate_limit: Option<IntOrString>,
    /// Unfinished jobs on one broker above which it rejects sends; 0 for no bound. Defaults to the
    /// Broker's retention.topicUnfinishedMax.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = MAX_JOBS.least(), max = MAX_JOBS.most()))]
    pub max_unfinished: Option<i64>,
    /// Like maxUnfinished, for the size of those jobs, such as 4Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::amount::bytes")]
    #[schemars(schema_with = "super::schema::bytes")]
    pub max_unfinished_bytes: Option<i64>,
    /// Whether workers get no new job. A pause by a command or the console lasts with false too.
    #[serde(default)]
    pub paused: bool,
    /// Whether to create what Celery needs beside the queue for remote control, events, errbacks
    /// and exchanges: three transient topics, the group celery-ends and the queue celery-shared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub celery: bool,
    /// The Deployment whose pods have the label waybill.dev/queue with this resource's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<Workload>,
    /// Jobs that the brokers send at the times of cron expressions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1_000))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub schedules: Vec<super::schedule::Schedule>,
    /// With Delete, deleting this resource also deletes the queue with all its jobs and results.
    #[serde(default)]
    pub deletion_policy: GroupDeletionPolicy,
}

/// The state of the queue. Its counts are at most 30 seconds old while the brokers respond.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct JobQueueStatus {
    /// The generation of the resource that this status describes.
    pub observed_generation: i64,
    /// Jobs that wait for a worker or a retry. Scheduled jobs count once they are due.
    pub waiting: i64,
    /// Jobs that workers have.
    pub running: i64,
    /// Failed jobs that have been neither redriven nor dismissed.
    pub failed: i64,
    /// Connected workers.
    pub workers: i64,
    /// The replicas of the workers' Deployment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub desired_replicas: Option<i32>,
    /// Its ready pods whose worker is connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<i32>,
    /// Whether the queue was paused on any broker when the operator last compared them.
    pub paused: bool,
    /// The broker at which the queue lives, and those that it is still leaving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The reason for which most jobs wait, such as `slots` or `no_consumer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<String>,
    /// Settings that may kill or delay jobs, the most harmful first. They affect no condition.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<GroupWarning>,
    /// Ready, Progressing and Degraded; with a Deployment of workers, also WorkersAvailable.
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
}

impl JobQueue {
    /// Returns the name on the brokers. On a Broker elsewhere, it begins with the own namespace.
    #[must_use]
    pub fn name_on_brokers(&self) -> String {
        let name = self.spec.queue_name.clone().unwrap_or_else(|| self.name_any());
        match self.spec.broker_ref.team(self) {
            Some(team) => format!("{team}%{name}"),
            None => name,
        }
    }
}

impl HasConditions for JobQueue {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }
}
