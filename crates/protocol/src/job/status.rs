//! The state of a job, and the responses to JOB_STATUS and LIST_JOBS.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Progress;
use crate::blocked::Blocked;
use crate::remoting::codes::own;
use crate::remoting::{Command, JsonBody};

/// The longest that one JOB_STATUS waits for an end.
pub const WAIT_MS_MAX: i64 = 20_000;
/// The most jobs in a [`JobList`].
pub const LIST_MAX: usize = 200;

/// The state of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// Its delivery time has not come.
    Scheduled,
    /// It waits for a worker.
    #[default]
    Waiting,
    /// It is leased.
    Running,
    /// It waits for the delay of a retry or a snooze.
    Retrying,
    /// Its worker has finished it, and the group keeps results.
    Succeeded,
    /// It became a dead letter, or a group with results has skipped it.
    Failed,
    /// It was cancelled.
    Cancelled,
    /// It did not begin by its deadline.
    Expired,
    /// The group is past it and has no result: it was acknowledged, filtered out or skipped.
    Finished,
}

impl JobState {
    /// All states.
    pub const ALL: [Self; 9] = [
        Self::Scheduled,
        Self::Waiting,
        Self::Running,
        Self::Retrying,
        Self::Succeeded,
        Self::Failed,
        Self::Cancelled,
        Self::Expired,
        Self::Finished,
    ];

    /// Returns the name in JSON, which is also the tag of a result.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::Finished => "finished",
        }
    }

    /// Reverses [`Self::word`].
    #[must_use]
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.word() == word)
    }

    /// Returns whether the group is done with the job.
    #[must_use]
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Scheduled | Self::Waiting | Self::Running | Self::Retrying)
    }
}

/// Names a job within its topic and group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobName<'a> {
    /// Its message id.
    Id(&'a str),
    /// One of its keys.
    Key(&'a str),
}

/// The facts about a job. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobStatus {
    /// The state.
    pub state: JobState,
    /// The message id.
    pub message_id: String,
    /// The topic.
    pub topic: String,
    /// The keys of the message.
    pub keys: Vec<String>,
    /// The attempts so far, including a running one.
    pub attempts: u32,
    /// The broker that has the job.
    pub broker: String,
    /// Its queue, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_id: Option<u32>,
    /// Its offset in the queue, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The log position of its message, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// The time at which it was stored.
    pub stored_at: i64,
    /// The start of its latest delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<i64>,
    /// The time from which a scheduled or retrying job can be delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_at: Option<i64>,
    /// The time of its end, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<i64>,
    /// Why it waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Blocked>,
    /// The holder of its latest delivery, until the job ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// How far a running job is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The latest error that a worker has reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The latest checkpoint. A list leaves it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The body of its result, unless that is empty. A list leaves it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "resultBase64", with = "super::base64_bytes")]
    pub result: Option<Bytes>,
    /// The number of further unfinished jobs that were found with the same key.
    pub other_unfinished: u32,
}

impl JobStatus {
    /// Chooses among the jobs with one name: the newest unfinished one, or else the newest.
    pub fn choose(jobs: impl IntoIterator<Item = Self>) -> Option<Self> {
        let jobs: Vec<Self> = jobs.into_iter().collect();
        let mut unfinished = std::collections::BTreeMap::new();
        for job in jobs.iter().filter(|job| !job.state.has_ended()) {
            unfinished.insert(job.message_id.as_str(), job.other_unfinished.saturating_add(1));
        }
        let count = unfinished.into_values().fold(0, u32::saturating_add);
        let rank = |job: &Self| (!job.state.has_ended(), job.stored_at, job.ended_at);
        let chosen = jobs.into_iter().max_by_key(rank)?;
        Some(Self { other_unfinished: count.saturating_sub(1), ..chosen })
    }

    /// Removes all that workers have written, and their names. The fraction of a progress stays.
    #[must_use]
    pub fn without_details(self) -> Self {
        let fraction = self.progress.as_ref().and_then(|progress| progress.fraction);
        let progress = fraction.map(|_| Progress { fraction, text: String::new() });
        Self { worker: None, error: None, checkpoint: None, result: None, progress, ..self }
    }
}

/// Some of a group's jobs in one state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobList {
    /// Unfinished jobs, oldest first, or ended ones, newest first.
    pub jobs: Vec<JobStatus>,
    /// Whether there may be more.
    pub truncated: bool,
}

impl JsonBody for JobStatus {}
impl JsonBody for JobList {}

/// Returns a JOB_STATUS request, which waits up to `wait_ms` for the end of a job that it finds.
#[must_use]
pub fn status_request(group: &str, topic: &str, name: JobName<'_>, wait_ms: i64) -> Command {
    let mut request = Command::request(own::JOB_STATUS);
    request.ext.set("consumerGroup", group);
    request.ext.set("topic", topic);
    match name {
        JobName::Id(id) => request.ext.set("messageId", id),
        JobName::Key(key) => request.ext.set("key", key),
    }
    request.ext.set_number("waitMs", wait_ms);
    request
}
