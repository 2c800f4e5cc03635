//! ConsumerGroup: a consumer group on all brokers of a Broker.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_protocol::group_settings as settings;
use waybill_protocol::internal::unfinished::MAX_JOBS;

use super::{AppliedBrokerRef, AppliedStatus, Condition, HasConditions, PoolStatus, Workload};

/// A consumer group on every broker of the referenced Broker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "waybill.dev",
    version = "v1alpha1",
    kind = "ConsumerGroup",
    shortname = "wgroup",
    category = "waybill",
    namespaced,
    status = "GroupStatus",
    derive = "PartialEq",
    doc = "A consumer group on every broker of the referenced Broker.",
    validation = Rule::new("has(self.spec.groupName) || self.metadata.name.matches('^[a-z0-9-]{1,120}$')")
        .message("a name with dots or of more than 120 characters is not a valid group name: set spec.groupName"),
    printcolumn(name = "Group", type_ = "string", json_path = ".status.name"),
    printcolumn(name = "Broker", type_ = "string", json_path = ".spec.brokerRef.name"),
    printcolumn(name = "Orderly", type_ = "boolean", json_path = ".spec.orderly"),
    printcolumn(name = "Paused", type_ = "boolean", json_path = ".spec.paused"),
    printcolumn(name = "Workers", type_ = "integer", json_path = ".status.members"),
    printcolumn(name = "Lag", type_ = "integer", json_path = ".status.lag"),
    printcolumn(name = "Dead Letters", type_ = "integer", json_path = ".status.deadLetters", priority = 1),
    printcolumn(name = "Applied", type_ = "integer", json_path = ".status.appliedBrokers"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason"),
    printcolumn(name = "Waiting", type_ = "integer", json_path = ".status.waiting"),
    printcolumn(name = "Running", type_ = "integer", json_path = ".status.inFlight"),
    printcolumn(name = "Waits For", type_ = "string", json_path = ".status.waitReason"),
    printcolumn(name = "Warning", type_ = "string", json_path = ".status.warnings[0].reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.groupName) == has(oldSelf.groupName) && (!has(self.groupName) || self.groupName == oldSelf.groupName)")
    .message("groupName cannot be changed: create another ConsumerGroup"))]
pub struct ConsumerGroupSpec {
    /// The Broker that this resource is applied to. Cannot be changed.
    #[x_kube(validation = Rule::new("self == oldSelf").message("brokerRef cannot be changed: create another ConsumerGroup"))]
    pub broker_ref: AppliedBrokerRef,
    /// The group's name on the brokers. Defaults to the resource name. Letters, digits, `_`, `-`,
    /// `%` and `|`. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 120), regex(pattern = r"^[A-Za-z0-9_%|-]+$"))]
    #[x_kube(validation = Rule::new("!self.startsWith('CID_RMQ_SYS_')").message("this name belongs to the system"))]
    pub group_name: Option<String>,
    /// Whether the messages of a message group are delivered in order.
    #[serde(default)]
    pub orderly: bool,
    /// How often and when a message is redelivered.
    #[serde(default)]
    pub retry: Retry,
    /// The length of a push consumer's lease if renewal is off, in minutes. Otherwise it has no
    /// effect, and leases.jobTimeoutMs limits the work. status.leases shows the limit in effect.
    #[serde(default = "consume_timeout_minutes")]
    #[schemars(range(min = 1, max = 1440))]
    pub consume_timeout_minutes: i32,
    /// Lease settings that override the sidecar configuration for this group.
    #[serde(default)]
    pub leases: Leases,
    /// Limits on the work that the group's consumers get.
    #[serde(default)]
    pub limits: GroupLimits,
    /// Percentage of receives that take the highest priority first. The others serve all levels in
    /// turn. If absent, 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::PRIORITY_FACTOR.least(), max = settings::PRIORITY_FACTOR.most()))]
    pub priority_factor: Option<i64>,
    /// Shares the group's slots fairly between the values of a user property.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fairness: Option<Fairness>,
    /// Keeps jobs from beginning after their deadline. Off by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<GroupExpiry>,
    /// The topics that the group reads. Their messages count as its lag on every broker, even
    /// before a consumer has asked for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(min = 1, max = 127), regex(pattern = r"^[A-Za-z0-9_%|-]+$"))
    )]
    pub topics: Vec<String>,
    /// Whether each end of a job, with its result, becomes a message in the topic `%RESULT%GROUP`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub results: Option<bool>,
    /// Milliseconds after which a dead letter is dropped. By default it stays until it is redriven
    /// or dismissed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::KEEP_FAILED.least(), max = settings::KEEP_FAILED.most()))]
    pub keep_failed_ms: Option<i64>,
    /// How long a result stays at least, in milliseconds, however short space is. If left out, the
    /// group keeps the time that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::KEEP_RESULTS.least(), max = settings::KEEP_RESULTS.most()))]
    pub keep_results_ms: Option<i64>,
    /// The wait in the queue after which a job counts as late and raises an alert, in
    /// milliseconds. If absent, no job is late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::LATE_AFTER.least(), max = settings::LATE_AFTER.most()))]
    pub late_after_ms: Option<i64>,
    /// Whether deliveries have the property `WAYBILL_DELIVERY`, with which a worker on any client
    /// can report over HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery_token: Option<bool>,
    /// The Deployment that runs the group's workers. The operator raises the deletion cost of its
    /// busy pods, so that a scale-down removes idle ones first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("required" = ["name"]))]
    pub workload: Option<Workload>,
    /// Makes the group read the lite topics of one parent topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite: Option<GroupLite>,
    /// Whether delivery to the group is paused. With false, the operator ends a pause by a command
    /// or the console, unless the group is part of a job queue.
    #[serde(default)]
    pub paused: bool,
    /// Whether the group is part of a job queue. A JobQueue sets this on the group that it owns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub job_queue: bool,
    /// Marks the group as imported from Apache RocketMQ, so that it serves gRPC clients of any
    /// namespace. The mark stays.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub imported: bool,
    /// What happens to the group on the brokers when this resource is deleted.
    #[serde(default)]
    pub deletion_policy: GroupDeletionPolicy,
}

/// When jobs expire. With either field, the property `WAYBILL_DEADLINE` of a message counts too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupExpiry {
    /// Milliseconds in the queue after which no attempt of a job begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::EXPIRE_AFTER.least(), max = settings::EXPIRE_AFTER.most()))]
    pub after_ms: Option<i64>,
    /// What becomes of an expired job: `dead-letter`, the default, or `drop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(dead-letter|drop)$"))]
    pub action: Option<String>,
}

/// How a group reads lite topics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupLite {
    /// The parent topic's name on the brokers. Cannot be changed once the group has read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 127), regex(pattern = r"^[A-Za-z0-9_%|-]+$"))]
    pub topic: Option<String>,
    /// `Shared`, the default, or `Exclusive`: the latest subscriber of a lite topic has it alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(Shared|Exclusive)$"))]
    pub model: Option<String>,
    /// With `*`, members read all lite topics without subscribing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(\*|true)$"))]
    pub wildcard: Option<String>,
    /// Lite topics that one consumer may subscribe to. Defaults to 2000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::LITE_QUOTA.least(), max = settings::LITE_QUOTA.most()))]
    pub client_quota: Option<i64>,
    /// Whether the consumer that evicts another starts at the lite topic's first message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind_on_eviction: Option<bool>,
    /// Whether unsubscribing moves the group back to the lite topic's first message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind_on_unsubscribe: Option<bool>,
}

/// What happens to the group on the brokers when the resource is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum GroupDeletionPolicy {
    /// Keep it on the brokers.
    #[default]
    Retain,
    /// Delete the group with its leases and progress.
    Delete,
}

/// How often and when a message is redelivered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.delaysMs) || !has(self.exponential)")
    .message("set delaysMs or exponential, not both"))]
pub struct Retry {
    /// Number of attempts after the first. After the last attempt, the message is dead-lettered.
    #[serde(default = "max_times")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub max_times: i32,
    /// Delay before each redelivery, in milliseconds. The last value applies to all later attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), inner(range(min = 0, max = 86_400_000)))]
    pub delays_ms: Option<Vec<i64>>,
    /// Exponential backoff: min(maxMs, initialMs · multiplier^n).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exponential: Option<RetryExponential>,
    /// Shortens each delay by a random part of up to this percentage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::RETRY_JITTER.least(), max = settings::RETRY_JITTER.most()))]
    pub jitter_percent: Option<i64>,
}

/// Exponential backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.initialMs <= self.maxMs").message("initialMs must be at most maxMs"))]
pub struct RetryExponential {
    /// The first delay, in milliseconds.
    #[serde(default = "initial_ms")]
    #[schemars(range(min = 0, max = 31_622_400_000_i64))]
    pub initial_ms: i64,
    /// The longest delay, in milliseconds.
    #[serde(default = "max_ms")]
    #[schemars(range(min = 0, max = 31_622_400_000_i64))]
    pub max_ms: i64,
    /// The factor between one delay and the next.
    #[serde(default = "multiplier")]
    #[schemars(range(min = 1, max = 1000))]
    pub multiplier: i64,
}

/// Lease settings of a group. Absent fields fall back to the sidecar configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Leases {
    /// Whether sidecars renew the leases of push consumers. If false, one lease covers the whole
    /// consume timeout. Overrides enableGrpcChannelReceiptHandleRenew.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew: Option<bool>,
    /// Initial invisible duration of renewed leases, in milliseconds. Overrides
    /// defaultInvisibleTimeMills.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::INVISIBLE_TIME.least(), max = settings::INVISIBLE_TIME.most()))]
    pub invisible_ms: Option<i64>,
    /// How long one attempt may take if its lease is renewed, in milliseconds. Overrides
    /// renewMaxTimeMillis.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::RENEW_MAX_TIME.least(), max = settings::RENEW_MAX_TIME.most()))]
    pub job_timeout_ms: Option<i64>,
    /// How long an attempt may run without a progress or a checkpoint, in milliseconds. If absent,
    /// there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::STALL_TIMEOUT.least(), max = settings::STALL_TIMEOUT.most()))]
    pub stall_timeout_ms: Option<i64>,
    /// Another name of jobTimeoutMs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::RENEW_MAX_TIME.least(), max = settings::RENEW_MAX_TIME.most()))]
    pub renew_max_ms: Option<i64>,
    /// Maximum acknowledgements or lease extensions in one broker request. Can only lower
    /// batchChangeInvisibleTimeMaxNum.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::BATCH_MAX.least(), max = settings::BATCH_MAX.most()))]
    pub batch_max: Option<i64>,
}

/// Limits on the work that a group's consumers get.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupLimits {
    /// Messages that one consumer may have at once: 1 to 100000, `auto` (as many as a push
    /// consumer can begin soon) or `unlimited`. If absent, a new group has `auto` and an existing
    /// one keeps its value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "slots_schema")]
    pub slots: Option<IntOrString>,
    /// Messages that all consumers together may have at once, over all brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::MAX_LEASES.least(), max = settings::MAX_LEASES.most()))]
    pub max_leases: Option<i64>,
    /// Deliveries at most, including retries, over all brokers: a number per second, or a rate
    /// such as `30/m` or `100/h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "rate_schema")]
    pub max_rate: Option<IntOrString>,
    /// The maxUnfinished of a JobQueue. For other groups, set it in the Topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = MAX_JOBS.least(), max = MAX_JOBS.most()))]
    pub max_unfinished: Option<i64>,
    /// Like maxUnfinished, for the size of those jobs, such as 4Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::amount::bytes")]
    #[schemars(schema_with = "super::schema::bytes")]
    pub max_unfinished_bytes: Option<i64>,
}

/// Fair shares: the next free slot goes to the key that has the fewest leases.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Fairness {
    /// The user property, such as `tenant`. An ordered group cannot have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub key: Option<String>,
    /// Items `value:weight`, with a weight from 1 to 1000. Other values have 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub weights: Vec<String>,
    /// Messages of one value that consumers may have at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = settings::MAX_KEY_LEASES.least(), max = settings::MAX_KEY_LEASES.most()))]
    pub max_leases: Option<i64>,
    /// Deliveries of one value at most: a number per second, or a rate such as `30/m` or `100/h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "rate_schema")]
    pub max_rate: Option<IntOrString>,
}

pub(super) fn rate_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    // The range applies to a number, and the pattern to a text.
    schemars::json_schema!({
        "x-kubernetes-int-or-string": true,
        "nullable": true,
        "minimum": settings::MAX_RATE.least(),
        "maximum": settings::MAX_RATE.most(),
        "pattern": "^([1-9][0-9]{0,5}|1000000)(/[smh])?$",
    })
}

fn slots_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "x-kubernetes-int-or-string": true,
        "x-kubernetes-validations": [{
            "rule": "type(self) == string ? self == 'auto' || self == 'unlimited' \
                     : self >= 1 && self <= 100000",
            "message": "slots must be a number from 1 to 100000, auto or unlimited",
        }],
    })
}

/// The group's state on the brokers, and its backlog.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupStatus {
    /// Progress in applying the group to the brokers.
    #[serde(flatten)]
    pub applied: AppliedStatus,
    /// The group's backlog.
    #[serde(flatten)]
    pub counts: GroupCounts,
    /// Whether the group was paused on any broker when the operator last compared them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Whether the pause comes from spec.paused, and so ends when that field is false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused_by_spec: bool,
    /// The lease settings in effect behind each Proxy of this namespace that uses the Broker. They
    /// are refreshed with the counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<EffectiveLeases>,
    /// The settings, by attribute, that have no effect on those consumers of the group that pull.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bypassed: Vec<String>,
    /// The reason why the busy pods of spec.workload cannot be marked, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload_problem: Option<String>,
    /// The state of the Deployment in spec.workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolStatus>,
    /// The part of the lag that is not running. It is refreshed with the counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<i64>,
    /// The reason for which most of those jobs wait, such as `slots` or `no_consumer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<String>,
    /// Settings that may kill or delay jobs, the most harmful first. They affect no condition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<GroupWarning>,
}

/// A likely mistake in a group, its workload or its autoscaler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupWarning {
    /// Machine-readable reason, such as GracePeriodTooShort.
    pub reason: String,
    /// The mistake and its remedy.
    pub message: String,
    /// With GracePeriodTooShort, a time that a job has lately exceeded, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_seconds: Option<i64>,
}

impl GroupWarning {
    pub(crate) fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into(), job_seconds: None }
    }
}

/// The lease settings of a group in the sidecars of one Proxy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EffectiveLeases {
    /// The name of the Proxy.
    pub proxy: String,
    /// Whether the leases of push consumers are renewed.
    pub renew: bool,
    /// Initial invisible duration of renewed leases, in milliseconds.
    pub invisible_ms: i64,
    /// How long leases are renewed, in milliseconds.
    pub renew_max_ms: i64,
    /// The job timeout in effect, in milliseconds.
    pub work_limit_ms: i64,
    /// The setting that decides workLimitMs.
    pub work_limit_from: String,
    /// Maximum acknowledgements or lease extensions in one broker request; 1 without batching.
    pub batch_max: i64,
    /// The fields of spec.leases, and consumeTimeoutMinutes, that take no effect behind this Proxy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ineffective: Vec<String>,
}

/// A group's counts over all brokers. They are at most 30 seconds old while the brokers respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupCounts {
    /// Number of consumers, from the broker that sees the most.
    pub members: i64,
    /// Messages that the group has not finished.
    pub lag: i64,
    /// The part of the lag that is leased to consumers.
    pub in_flight: i64,
    /// Dead letters that have not been redriven.
    pub dead_letters: i64,
}

fn consume_timeout_minutes() -> i32 {
    15
}

fn max_times() -> i32 {
    16
}

fn initial_ms() -> i64 {
    5_000
}

fn max_ms() -> i64 {
    7_200_000
}

fn multiplier() -> i64 {
    2
}

impl Default for Retry {
    fn default() -> Self {
        Self { max_times: max_times(), delays_ms: None, exponential: None, jitter_percent: None }
    }
}

impl ConsumerGroup {
    /// Returns the number of jobs that one worker runs at once, if the spec states it.
    #[must_use]
    pub fn concurrency(&self) -> Option<u32> {
        let slots = match self.spec.limits.slots {
            Some(IntOrString::Int(slots)) => u32::try_from(slots).ok(),
            _ => None,
        };
        self.spec.workload.as_ref().and_then(|workload| workload.concurrency).or(slots)
    }

    /// Returns whether all its workers are meant to be pods of its workload. A group that asks only
    /// for deletion costs may well have consumers elsewhere.
    #[must_use]
    pub fn is_pool(&self) -> bool {
        let workload = self.spec.workload.as_ref();
        workload.is_some_and(|workload| self.spec.job_queue || workload.replicas.is_some())
    }

    /// Returns the Deployment of its workload, as `namespace/name`.
    #[must_use]
    pub fn deployment(&self) -> Option<String> {
        let workload = self.spec.workload.as_ref()?;
        let namespace = workload.namespace.as_ref().or(self.metadata.namespace.as_ref())?;
        Some(format!("{namespace}/{}", workload.name))
    }

    /// Returns `status.pool`, unless it describes a Deployment that the spec no longer names.
    #[must_use]
    pub fn pool(&self) -> Option<&PoolStatus> {
        let pool = self.status.as_ref()?.pool.as_ref()?;
        if self.deployment()? == pool.deployment { Some(pool) } else { None }
    }

    /// Returns the group's own job timeout, under either of its names.
    #[must_use]
    pub fn job_timeout_ms(&self) -> Option<i64> {
        self.spec.leases.job_timeout_ms.or(self.spec.leases.renew_max_ms)
    }

    /// Returns whether the spec pauses the group, or leaves a reported pause alone.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let by_command = self.status.as_ref().is_some_and(|it| it.paused && !it.paused_by_spec);
        self.spec.paused || (self.spec.job_queue && by_command)
    }
}

impl HasConditions for ConsumerGroup {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.applied.conditions)
    }
}
