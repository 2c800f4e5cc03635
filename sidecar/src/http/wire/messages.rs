//! The bodies of sends and receives.

use std::collections::{BTreeMap, HashMap};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ErrorDetail, Malformed};

/// A message to send.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Message {
    /// The body: a text, or any other JSON value, which is stored as it is written.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub body: Option<String>,
    /// The body as Base64, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// The tag for filters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Keys without spaces, by which the job is found, deduplicated or kept unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<String>>,
    /// The application's own properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<HashMap<String, String>>,
    /// The group of messages that are delivered in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group: Option<String>,
    /// The priority. Higher ones go first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub priority: Option<i32>,
    /// The lite topic within the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    /// The time until the message is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub delay_ms: Option<u64>,
    /// The time at which it is due, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub deliver_at: Option<u64>,
    /// In groups with expiry, no attempt begins later than this after the message is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub expire_after_ms: Option<u64>,
    /// The time after which no attempt begins, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub expire_at: Option<u64>,
    /// An id of the caller's choice, for `once` or a topic that deduplicates by id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// If true, nothing is stored if a broker knows the id, or cannot be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once: Option<bool>,
    /// The tenant, with which the others share the workers fairly. It is the property `tenant`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// A job queue has one unfinished job with this key. It is the property `uniqueKey`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_key: Option<String>,
    /// When the job frees its unique key: once it has `ended`, the default, or `started`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_until: Option<String>,
    /// The attempts after the first, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub retries: Option<u64>,
    /// The delay of the first retry, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub retry_delay_ms: Option<u64>,
    /// The longest delay of a retry, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub max_retry_delay_ms: Option<u64>,
    /// The most by which chance shortens a retry's delay, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub retry_jitter_percent: Option<u64>,
    /// How long one attempt may take, up to the job queue's timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub job_timeout_ms: Option<u64>,
    /// The fields of an earlier send, if this is the copy of a printed message.
    #[serde(skip)]
    pub copied_fields: Vec<&'static str>,
}

/// Messages to send.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Messages {
    /// The messages.
    #[schemars(length(max = crate::limits::ACK_ENTRIES))]
    pub messages: Vec<Message>,
    /// If true, a malformed entry gets an error of its own, and does not fail the whole call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial: Option<bool>,
    /// With `partial`, the entries that could not be read. The list has defaults in their places.
    #[serde(skip)]
    pub malformed: Malformed,
}

/// The result of sending one message.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SendAnswer {
    /// The id of the job; for a repeat, that of the first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// True if the topic has recognised a repeat and stored nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat: Option<bool>,
    /// For a repeat, the tag of the first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// True if it was stored although a broker that may have its key could not be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<bool>,
    /// The handle that recalls a delayed message for all groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recall_handle: Option<String>,
    /// The parts of the request that have no effect, or another than they seem to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
    /// In a list, the failure of this entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// The results of a list of messages.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SendAnswers {
    /// One for each message, in order.
    pub results: Vec<SendAnswer>,
}

/// A request for jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Receive {
    /// The most messages; 1 by default. An answer has at most 32.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max: Option<u32>,
    /// The same for large batches, instead. An answer has at most 256.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub batch_size: Option<u32>,
    /// The longest wait for the first message; by default and at most the longest poll, 20 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub wait_ms: Option<u64>,
    /// The length of the leases; by default the group's. Only the worker extends them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub invisible_ms: Option<u64>,
    /// Tags, separated by two bars. The whole group skips the other messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// An SQL92 condition, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    /// A lasting name of this worker, for slots and the console; by default its address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The worker's session, instead. The server then renews the leases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Names this receive. A repetition gets the messages of an answer that was lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt_id: Option<String>,
}

/// The jobs of one receive.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceiveAnswer {
    /// Empty if the wait has ended without any.
    pub messages: Vec<ReceivedMessage>,
    /// True if the group is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
}

/// A leased message.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceivedMessage {
    /// The id of the job.
    pub message_id: String,
    /// The topic.
    pub topic: String,
    /// The body, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body, as Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// Why a compressed body could not be restored. It is then given as it is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_error: Option<String>,
    /// The tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The application's own properties.
    pub properties: BTreeMap<String, String>,
    /// The message group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group: Option<String>,
    /// The priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// The lite topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    /// The W3C trace context of the send.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The time of the send.
    pub born_timestamp: i64,
    /// The time at which it was stored.
    pub store_timestamp: i64,
    /// Names this delivery in an ack, a nack or an extension. It needs no escaping.
    pub receipt_handle: String,
    /// In a session, the name under which a `stop` event ends this delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// The attempt, from 1.
    pub delivery_attempt: i32,
    /// True if no retry follows a failure of this attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<bool>,
    /// The end of the lease.
    pub invisible_until: i64,
    /// The last checkpoint of an earlier delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
}
