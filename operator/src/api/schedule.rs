//! A schedule of a JobQueue.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Duration;

/// Sends a job at each time of a cron expression, with or without a running worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    /// The name within the job queue.
    #[schemars(length(max = 128), regex(pattern = r"^[A-Za-z0-9_.:@-]+$"))]
    pub name: String,
    /// Minute, hour, day, month and weekday, such as `30 2 * * *`.
    #[schemars(length(max = 1024), regex(pattern = r"^\s*(\S+\s+){4}\S+\s*$"))]
    pub cron: String,
    /// An IANA name, such as Europe/Berlin. Defaults to UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// With Skip, no job is sent while the last one is unfinished. Defaults to Allow.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: Overlap,
    /// The times that run after an outage or a time without workers: the latest, up to 100, or
    /// none that is five minutes late. Defaults to Latest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub missed: Missed,
    /// Whether the planned times pass without a job. Without a value, commands and the console
    /// decide.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// The job that is sent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub job: ScheduledJob,
}

/// Keeps a default out of the schema. The API server would write it into each item of the list, which
/// then differs from its manifest for ever.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What happens at a planned time while the last job is unfinished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "the field explains them, and the schema must stay a plain enum")]
pub enum Overlap {
    #[default]
    Allow,
    Skip,
}

/// Which planned times run after an outage, or after a time without workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "the field explains them, and the schema must stay a plain enum")]
pub enum Missed {
    #[default]
    Latest,
    All,
    None,
}

/// The job of a schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduledJob {
    /// The body. For a library's function, it is a JSON object with the arguments. Defaults to `{}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// The tag. For a library's worker, this is the name of the function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The application's own properties.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    /// The tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The order key, in an ordered job queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group: Option<String>,
    /// The priority. Higher ones go first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub priority: Option<i32>,
    /// The time after which a job that has not begun expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expire_after: Option<Duration>,
    /// Attempts after the first, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub retries: Option<i32>,
    /// The delay of the first retry, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_delay: Option<Duration>,
    /// The longest delay of a retry, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_retry_delay: Option<Duration>,
    /// The percentage by which chance may shorten a retry's delay, instead of the job queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub retry_jitter_percent: Option<i64>,
    /// How long one attempt may take. The job queue's timeout applies too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_timeout: Option<Duration>,
}
