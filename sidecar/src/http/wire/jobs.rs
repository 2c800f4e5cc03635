//! The answer about one job.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_protocol::blocked::Blocked;
use waybill_protocol::job::JobState;

use super::Progress;

/// The status of a job. What workers have written needs the right on the group or on its results.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Job {
    /// The state. In a group without results, an acknowledged job is `finished`.
    #[schemars(with = "String", extend("enum" = JobState::ALL))]
    pub state: JobState,
    /// The id.
    pub message_id: String,
    /// The topic.
    pub topic: String,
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
    /// True if the caller may not read worker, error, checkpoint and result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details_hidden: Option<bool>,
}
