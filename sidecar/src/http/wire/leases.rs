//! The bodies of acks, nacks and extensions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ErrorDetail, Malformed, ReceivedMessage, Until};

/// Says that a job has succeeded.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Ack {
    /// The delivery. An entry of a list needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt_handle: Option<String>,
    /// The result as text or any JSON value, if the job ends and its group keeps results.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub result: Option<String>,
    /// The result as Base64, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
}

/// Says that a job has failed, or puts it off.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Nack {
    /// The delivery. An entry of a list needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt_handle: Option<String>,
    /// The reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The time until the redelivery; by default the group's delay for the attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub delay_ms: Option<u64>,
    /// False puts the job off without using an attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<bool>,
    /// Snoozes the job until this holds. `delayMs` is then the longest wait, by default 366 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Box<Until>>,
    /// False makes the job a dead letter at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<bool>,
    /// True if this worker lacks the job's function. The job is put off, by default for 10 s, and
    /// fails if only such nacks come for ten minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown: Option<bool>,
    /// True if the function has ignored its stop and keeps its slot. This counts even after a
    /// redelivery, and a job fails as poison when a second delivery is stuck.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stuck: Option<bool>,
    /// With `count: false`, how far the job is. The status shows it, and the job does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// Up to 8 KiB of text or JSON for later deliveries. An empty text removes the checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub checkpoint: Option<String>,
    /// The result as text or any JSON value, if the job ends and its group keeps results.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub result: Option<String>,
    /// The result as Base64, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
}

/// Says that a job goes on.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Extend {
    /// The delivery. An entry of a list needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt_handle: Option<String>,
    /// The new length of the lease, from now. Without it, a report renews it by its length.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub invisible_ms: Option<u64>,
    /// Up to 8 KiB of text or JSON for later deliveries. An empty text removes the checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub checkpoint: Option<String>,
    /// How far the job is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

/// How far a running job is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Progress {
    /// From 0 to 1. Other numbers are clamped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fraction: Option<f64>,
    /// One line, which is cut to 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// Reports about several deliveries, of any groups and topics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "{T}Entries")]
pub struct Entries<T> {
    /// The reports.
    #[schemars(length(max = crate::limits::ACK_ENTRIES))]
    pub entries: Vec<T>,
    /// If true, a malformed entry gets an error of its own, and does not fail the whole call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial: Option<bool>,
    /// With `partial`, the entries that could not be read. The list has defaults in their places.
    #[serde(skip)]
    pub malformed: Malformed,
}

/// Outcomes of several deliveries, of any groups and topics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "{T}Entries")]
pub struct Outcomes<T> {
    /// The reports.
    #[schemars(length(max = crate::limits::ACK_ENTRIES))]
    pub entries: Vec<T>,
    /// If true, a malformed entry gets an error of its own, and does not fail the whole call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial: Option<bool>,
    /// Asks for the next jobs of a session, once the outcomes have taken effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<NextJobs>,
    /// With `partial`, the entries that could not be read. The list has defaults in their places.
    #[serde(skip)]
    pub malformed: Malformed,
}

/// A receive that follows outcomes. It never waits for a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NextJobs {
    /// The session's name.
    pub session: String,
    /// The job queue of a session that was opened for one group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Instead, the job queues of a session that was opened with `queues`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = crate::limits::SESSION_QUEUES))]
    pub queues: Option<Vec<String>>,
    /// The most jobs; 1 by default. An answer has at most 256, all of one queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max: Option<u32>,
    /// Names this receive. Repeat it, here or as a receive, until an answer has `messages`.
    pub attempt_id: String,
}

/// The result of one report.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LeaseAnswer {
    /// The end of the lease or of the delay, unless the job has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invisible_until: Option<i64>,
    /// After an extension, the newest handle. Waybill's brokers accept the first one too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt_handle: Option<String>,
    /// The parts of the request that have no effect, or another than they seem to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
    /// In a list, the failure of this entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// The results of a list of reports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LeaseAnswers {
    /// One for each entry, in order.
    pub results: Vec<LeaseAnswer>,
    /// The jobs for `next`, which may be none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<Vec<ReceivedMessage>>,
    /// Instead, the failure of `next`. It does not affect the results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_error: Option<ErrorDetail>,
}
