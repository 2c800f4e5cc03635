//! The answer about one job.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_protocol::blocked::Blocked;
use waybill_protocol::job::JobState;

use super::{AwaitedJoin, Progress};

/// The status of a job. What workers have written needs the right on the group or on its results.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Job {
    /// The state. In a group without results, an acknowledged job is `finished`.
    #[schemars(with = "String", extend("enum" = JobState::ALL))]
    pub state: JobState,
    /// True if a `retrying` job has not failed, but waits for the end of its snooze.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snoozed: Option<bool>,
    /// The time since which every worker has left it to others, for lack of its function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_since: Option<i64>,
    /// The joins whose children a snoozed job waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<AwaitedJoin>>,
    /// `skipped` if it has `failed` without an outcome; `unknown` if its result may be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The id.
    pub message_id: String,
    /// The topic.
    pub topic: String,
    /// The tag. The libraries put the name of the function there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The tenant, in a list or a single status. It needs SUB on the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The attempts so far, including a running one.
    pub attempts: u32,
    /// The broker that has the job.
    pub broker: String,
    /// Its queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_id: Option<u32>,
    /// Its offset in the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub offset: Option<u64>,
    /// The time at which it was stored.
    pub stored_at: i64,
    /// The start of its latest delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<i64>,
    /// The time from which a scheduled or retrying job can be delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_at: Option<i64>,
    /// The time of its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<i64>,
    /// Why it waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub reason: Option<Blocked>,
    /// The holder of its latest delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// How far it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The latest error that a worker has reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The latest checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The result, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// Any result, as Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
    /// The number of further unfinished jobs with the same key.
    pub other_unfinished: u32,
    /// The last five attempts, oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<Attempt>>,
    /// Other groups that have yet to finish this job, and so keep its unique key taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_held_by: Option<Vec<String>>,
    /// With `include=message`, the job itself, while it is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<JobMessage>,
    /// True if the caller may not read worker, error, checkpoint and result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details_hidden: Option<bool>,
}

/// One delivery of a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Attempt {
    /// Its number. A delivery that uses no attempt shares it with the next.
    pub attempt: u32,
    /// The worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The time of the delivery.
    pub started_at: i64,
    /// The time of its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<i64>,
    /// The worker's error, or else what has ended the delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// What the producer of a job has sent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobMessage {
    /// The body, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body, as Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// The reason why a compressed body could not be restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_error: Option<String>,
    /// The tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The user properties.
    pub properties: BTreeMap<String, String>,
    /// The message group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group: Option<String>,
    /// The priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// The W3C trace context.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
}

/// Removes a delayed message, for all groups.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Recall {
    /// The handle from the answer to its send.
    pub recall_handle: String,
}

/// A message that was recalled.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecallAnswer {
    /// Its id.
    pub message_id: String,
}
