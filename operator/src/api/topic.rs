//! Topic: a topic on all brokers of a Broker.

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_protocol::internal::unfinished::MAX_JOBS;
use waybill_protocol::topic;

use super::{AppliedBrokerRef, AppliedStatus, Condition, DeletionPolicy, HasConditions};

/// A topic on every broker of the referenced Broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "waybill.dev",
    version = "v1alpha1",
    kind = "Topic",
    shortname = "wtopic",
    category = "waybill",
    namespaced,
    status = "AppliedStatus",
    derive = "PartialEq",
    doc = "A topic on every broker of the referenced Broker.",
    validation = Rule::new("has(self.spec.topicName) || self.metadata.name.matches('^[a-z0-9-]{1,127}$')")
        .message("a name with dots or of more than 127 characters is not a valid topic name: set spec.topicName"),
    printcolumn(name = "Topic", type_ = "string", json_path = ".status.name"),
    printcolumn(name = "Broker", type_ = "string", json_path = ".spec.brokerRef.name"),
    printcolumn(name = "Type", type_ = "string", json_path = ".spec.messageType"),
    printcolumn(name = "Queues", type_ = "integer", json_path = ".spec.queues"),
    printcolumn(name = "Applied", type_ = "integer", json_path = ".status.appliedBrokers"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.topicName) == has(oldSelf.topicName) && (!has(self.topicName) || self.topicName == oldSelf.topicName)")
    .message("topicName cannot be changed: create another Topic"))]
#[x_kube(validation = Rule::new("!has(self.writeQueues) || self.writeQueues <= self.queues")
    .message("writeQueues must be at most queues"))]
pub struct TopicSpec {
    /// The Broker that this resource is applied to. Cannot be changed.
    #[x_kube(validation = Rule::new("self == oldSelf").message("brokerRef cannot be changed: create another Topic"))]
    pub broker_ref: AppliedBrokerRef,
    /// The topic's name on the brokers. Defaults to the resource name. Letters, digits, `_`, `-`,
    /// `%` and `|`. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 127), regex(pattern = r"^[A-Za-z0-9_%|-]+$"))]
    #[x_kube(validation = Rule::new("!self.startsWith('rmq_sys_') && !(self in ['TBW102', 'SCHEDULE_TOPIC_XXXX', 'BenchmarkTest', 'RMQ_SYS_TRANS_HALF_TOPIC', 'RMQ_SYS_TRACE_TOPIC', 'RMQ_SYS_TRANS_OP_HALF_TOPIC', 'TRANS_CHECK_MAX_TIME_TOPIC', 'SELF_TEST_TOPIC', 'OFFSET_MOVED_EVENT', 'CHECKPOINT_TOPIC'])")
        .message("this name belongs to the system"))]
    pub topic_name: Option<String>,
    /// The type of messages that the topic accepts.
    #[serde(default)]
    pub message_type: MessageType,
    /// Number of readable queues on each broker, and the default for writeQueues.
    #[serde(default = "queues")]
    #[schemars(range(min = 1, max = 1024))]
    pub queues: i32,
    /// Number of writable queues. To shrink a topic without hiding messages, lower this value, let
    /// consumers finish, then lower `queues`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1024))]
    pub write_queues: Option<i32>,
    /// The priority of messages that have none, for the message type PRIORITY. With it, the topic
    /// also accepts plain and delayed messages. It must be below the number of queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1023))]
    pub default_priority: Option<i32>,
    /// What clients may do with the topic.
    #[serde(default)]
    pub permission: Permission,
    /// How long the topic's messages are kept. Defaults to the Broker's retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<TopicRetention>,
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
    /// Stores a repeated send only once. Off by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deduplication: Option<TopicDeduplication>,
    /// Settings of the lite topics, for the message type LITE.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite: Option<TopicLite>,
    /// Whether the topic is part of a job queue. A JobQueue sets this on the topic that it owns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub job_queue: bool,
    /// Marks the topic as imported from Apache RocketMQ, so that it serves gRPC clients of any
    /// namespace. The mark stays.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub imported: bool,
    /// What happens to the topic on the brokers when this resource is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

/// The type of messages that a topic accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum MessageType {
    /// Messages without order or delay.
    #[default]
    Normal,
    /// Messages delivered in order within their message group.
    Fifo,
    /// Messages delivered at a later time.
    Delay,
    /// Messages that become visible when a transaction commits.
    Transaction,
    /// Messages of lite topics: many ordered streams, which consumers choose at run time.
    Lite,
    /// Messages of any type but priority and lite.
    Mixed,
    /// Messages delivered by priority. Each queue is a level, and the last is the most urgent.
    Priority,
}

/// What clients may do with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Permission {
    /// Send and receive.
    #[default]
    ReadWrite,
    /// Receive only.
    ReadOnly,
    /// Send only.
    WriteOnly,
}

/// How long the messages of a topic are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicRetention {
    /// Hours after which messages are deleted, even unfinished ones unless keepUnfinished is true.
    /// Brokers reject a value above the Broker's retention.hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 876_000))]
    pub hours: Option<i64>,
    /// Keeps each message until all consumer groups have finished it, and refuses sends in a full
    /// log. Defaults to true without hours. Only false ends a true that the topic has.
    #[serde(default, rename = "keepUnfinished", skip_serializing_if = "Option::is_none")]
    pub keep_unfinished: Option<bool>,
}

/// When a message counts as the repeat of an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.windowSeconds) || (has(self.unique) && self.unique)")
    .message("set windowSeconds, unique or both"))]
pub struct TopicDeduplication {
    /// Seconds after a message was stored during which its repeats get its answer and are not
    /// stored.
    #[schemars(range(min = 1, max = 2_592_000))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_seconds: Option<i64>,
    /// Whether a message is also a repeat for as long as a job with its key is unfinished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique: Option<bool>,
    /// What makes two messages the same: `id`, `key` or `property:NAME`. Defaults to `id`, or to
    /// `key` with `unique`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(id|key|property:[A-Za-z0-9_.-]{1,128})$"))]
    pub by: Option<String>,
}

/// Settings of the lite topics of a parent topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicLite {
    /// Minutes without a message after which a lite topic is removed, unless a group that reads it
    /// has unfinished messages there.
    #[schemars(range(min = 1, max = waybill_protocol::lite::EXPIRATION_MINUTES_MAX))]
    pub expiration_minutes: i64,
}

fn queues() -> i32 {
    8
}

impl MessageType {
    /// Returns the type as brokers know it.
    #[must_use]
    pub fn on_broker(self) -> topic::MessageType {
        match self {
            Self::Normal => topic::MessageType::Normal,
            Self::Fifo => topic::MessageType::Fifo,
            Self::Delay => topic::MessageType::Delay,
            Self::Transaction => topic::MessageType::Transaction,
            Self::Lite => topic::MessageType::Lite,
            Self::Mixed => topic::MessageType::Mixed,
            Self::Priority => topic::MessageType::Priority,
        }
    }
}

impl HasConditions for Topic {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }
}
