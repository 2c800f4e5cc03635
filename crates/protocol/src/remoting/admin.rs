//! Bodies of Waybill's own admin requests, shared by the broker, the command line and the operator.
//!
//! Times are Unix milliseconds and durations are milliseconds. Missing keys take their defaults, so
//! that programs of different versions understand each other. `waybill --output json` prints
//! several of these types as they are.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::JsonBody;

/// The response to COUNT_MESSAGES.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CountAnswer {
    /// The counts of each group.
    pub groups: Vec<GroupCounts>,
    /// Whether groups were omitted to keep the response within its limit.
    pub truncated: bool,
}

impl JsonBody for CountAnswer {}

/// The message counts of one consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupCounts {
    /// The consumer group.
    pub group: String,
    /// Dead letters that were neither redriven nor dismissed.
    pub dead_letters: u64,
    /// The members' topic lists, each joined by commas. Empty if all members agree.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_topics: Vec<String>,
    /// The attributes of the group that have no effect on those of its consumers that pull.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bypassed: Vec<String>,
    /// The counts for each topic that the group reads, sorted by name.
    pub topics: Vec<TopicCounts>,
    /// Consumers of the group that this broker knows.
    pub members: usize,
}

/// A group's messages in one topic. The counts from `ready` to `limited` add up to `lag`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicCounts {
    /// The topic.
    pub topic: String,
    /// Messages that the group has not finished.
    pub lag: u64,
    /// Messages that could be delivered now.
    pub ready: u64,
    /// Messages leased to a consumer.
    pub in_flight: u64,
    /// Released messages that will be redelivered later.
    pub waiting_retry: u64,
    /// Messages waiting for a leased message of their message group. A message that no receive has
    /// reached yet counts as ready.
    pub blocked: u64,
    /// Messages waiting because their queue has reached `popInflightMessageThreshold`.
    pub limited: u64,
    /// Delayed messages not yet due. They are in no queue, so the lag excludes them.
    pub delayed: u64,
    /// The age of the oldest unfinished message; 0 without one.
    #[serde(skip_serializing_if = "is_zero")]
    pub oldest_ms: u64,
    /// The members' filters, if they differ. A message that one member skips is skipped for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_filters: Vec<String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The response to LIST_LEASES.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaseList {
    /// Matching leases, ordered by group, topic, queue and offset.
    pub leases: Vec<LeaseView>,
    /// Whether more leases follow the last one.
    pub truncated: bool,
    /// The broker's time.
    pub now: i64,
    /// The broker's name, which is part of every receipt handle.
    pub broker_name: String,
    /// Maximum entries in one batch request.
    pub batch_max_entries: usize,
    /// When a sidecar last vouched for each watched holder of these leases.
    pub watched: BTreeMap<String, i64>,
    /// The settings of these leases' groups.
    pub groups: BTreeMap<String, GroupLeaseSettings>,
}

impl JsonBody for LeaseList {}

/// One open lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaseView {
    /// The consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The queue.
    pub queue_id: u32,
    /// The message's offset in the queue.
    pub offset: u64,
    /// The holder's client id, or empty if unknown.
    pub holder: String,
    /// When the message was delivered.
    pub pop_time: i64,
    /// The invisible duration, counted from `pop_time`.
    pub invisible_time: i64,
    /// When the lease expires. In the past if the message has not been redelivered since.
    pub deadline: i64,
    /// Deliveries so far, including this one.
    pub attempts: u32,
    /// How often the deadline of this delivery was moved.
    pub changes: u32,
    /// How many of the changes a sidecar marked as renewals. Saturates at 255.
    pub renewals: u8,
    /// The initiator of the last change as a [`super::ChangedBy`] wire name, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_by: Option<String>,
}

/// A consumer group's lease settings. The sidecars' configuration applies where one is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupLeaseSettings {
    /// How long a push consumer may work on a message.
    pub consume_timeout_minutes: i32,
    /// Whether sidecars renew leases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew: Option<bool>,
    /// The initial invisible duration of renewed leases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invisible_time: Option<i64>,
    /// The longest time for which a lease is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew_max_time: Option<i64>,
    /// Maximum leases in one request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch_max: Option<usize>,
}

/// The response to DESCRIBE_MESSAGE.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DescribeAnswer {
    /// The matching messages.
    pub messages: Vec<MessageDescription>,
    /// The number of messages scanned.
    pub looked_at: usize,
    /// Whether the search ran from old to new.
    pub oldest_first: bool,
    /// The earliest store time that the search covered.
    pub since: i64,
    /// The store time at which to continue, if the search reached its limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_at: Option<i64>,
    /// Whether some delayed or half messages were not scanned.
    pub held_cut: bool,
}

impl JsonBody for DescribeAnswer {}

/// A message's location and its state in each group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageDescription {
    /// The id assigned by the producer.
    pub message_id: String,
    /// The id assigned by the broker, which encodes the log position.
    pub offset_message_id: String,
    /// `Stored` (in its queue), `Timing` (delayed) or `Half` (in an undecided transaction).
    pub state: String,
    /// The due time of a delayed message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<i64>,
    /// The topic.
    pub topic: String,
    /// The queue that the message is in, or will be in.
    pub queue_id: u32,
    /// The offset in the queue, unless the message is parked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The position in the log.
    pub position: u64,
    /// When the producer created the message.
    pub born_timestamp: i64,
    /// The producer's address.
    pub born_host: String,
    /// When the message entered its queue or, if it is parked, reached the broker.
    pub store_timestamp: i64,
    /// The size of the body as sent.
    pub body_bytes: usize,
    /// All properties.
    pub properties: BTreeMap<String, String>,
    /// The message's state in each group that reads the topic.
    pub groups: Vec<GroupState>,
}

/// A message's state in one consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupState {
    /// The consumer group.
    pub group: String,
    /// `Ready` (deliverable), `Inflight` (leased), `WaitingRetry` (released, to be redelivered),
    /// `Commit` (acknowledged or filtered out), `Cancelled` or `DLQ` (dead-lettered).
    pub state: String,
    /// The lease's holder, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<String>,
    /// The lease's deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
    /// Deliveries so far, or 0 once the group has finished the message.
    pub attempts: u32,
    /// Whether the message waits for an earlier one of its message group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub blocked: bool,
    /// The message's offset in the group's dead-letter topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_offset: Option<u64>,
    /// The last error that a consumer reported, for an unfinished message or a dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The optional request body of REDRIVE_DEAD_LETTERS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedriveBody {
    /// The ids of the messages to redrive. An empty list selects all.
    pub ids: Vec<String>,
}

impl JsonBody for RedriveBody {}

/// The response to REDRIVE_DEAD_LETTERS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedriveAnswer {
    /// Dead letters that were redriven or, in a dry run, would be.
    pub moved: Vec<RedrivenMessage>,
    /// Dead letters that cannot be redriven.
    pub refused: Vec<RedrivenMessage>,
    /// The number of dead letters scanned.
    pub looked_at: usize,
    /// The queue and offset at which to continue, or `None` at the end.
    pub next: Option<(u32, u64)>,
    /// The offset of the next dead letter. Later pages name it, and so leave out the newer ones.
    pub end: Option<u64>,
}

impl JsonBody for RedriveAnswer {}

/// The result of redriving one dead letter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedrivenMessage {
    /// The id assigned by the producer.
    pub message_id: String,
    /// The queue of the dead-letter topic.
    pub queue_id: u32,
    /// The offset in that queue.
    pub offset: u64,
    /// When the message was dead-lettered.
    pub died_at: i64,
    /// The original topic, if known.
    pub topic: String,
    /// The reason why the message cannot be redriven, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

impl RedrivenMessage {
    /// Records why the message cannot be redriven.
    #[must_use]
    pub fn refuse(self, reason: String) -> Self {
        Self { refused: Some(reason), ..self }
    }
}
