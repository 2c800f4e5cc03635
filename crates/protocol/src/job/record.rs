//! All that is known of one job: the whole response to JOB_STATUS.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::JobStatus;
use crate::remoting::JsonBody;

/// The field of JOB_STATUS that asks for [`JobRecord::stored_message`], if `true`.
pub const WITH_MESSAGE: &str = "withMessage";
/// The field of JOB_STATUS that asks for [`JobRecord::tenant`], if `true`.
pub const WITH_TENANT: &str = "withTenant";
/// The [`JobRecord::cause`] of a `failed` job that its group has passed without any outcome.
pub const SKIPPED: &str = "skipped";
/// The [`JobRecord::cause`] of a `finished` job whose group keeps results, but has none for it.
pub const UNKNOWN: &str = "unknown";

/// One delivery of a job. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Attempt {
    /// Its number, from 1. A delivery that uses no attempt shares it with the next.
    pub attempt: u32,
    /// The client that had the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The time of the delivery.
    pub started_at: i64,
    /// The time of its end, unless it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<i64>,
    /// The worker's error, or else what has ended the delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A join whose children a job waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwaitedJoin {
    /// Its name.
    pub name: String,
    /// The job queue of the children, without its namespace.
    pub queue: String,
    /// Their number.
    pub count: u32,
    /// The number of those that have ended.
    pub ended: u32,
}

/// The children of one join. Child `N`, from 0, has the id `PREFIX/N`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JoinOutline {
    /// The name of the join.
    pub name: String,
    /// The job queue of the children, with its namespace.
    pub queue: String,
    /// The start of their ids.
    pub prefix: String,
    /// Their number.
    pub count: u32,
}

/// The joins of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobJoins {
    /// The first few, in the order of their names.
    pub first: Vec<JoinOutline>,
    /// The number of all.
    pub count: u32,
}

/// A status with the job's past. Its JSON is also that of a [`JobStatus`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct JobRecord {
    /// The status.
    #[serde(flatten)]
    pub status: JobStatus,
    /// Whether a `retrying` job has not failed, but waits for the end of its snooze.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub snoozed: bool,
    /// The time since which every worker has left the job to others, for lack of its function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_since: Option<i64>,
    /// The joins that end its snooze, as soon as all children of one have ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<AwaitedJoin>,
    /// The tag of its message. The libraries put the name of the function there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// In a list, or on request: the value of its group's fairness key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// [`SKIPPED`] or [`UNKNOWN`], for an end of which nothing is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The last attempts, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Attempt>,
    /// Other groups that have yet to finish this ended job, and so keep its unique key taken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_held_by: Vec<String>,
    /// The job's encoded message, on request and while it is stored.
    #[serde(skip_serializing_if = "Option::is_none", with = "super::base64_bytes")]
    pub stored_message: Option<Bytes>,
    /// The job's joins, if it has any and its message was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joins: Option<JobJoins>,
}

impl JsonBody for JobRecord {}

impl From<JobStatus> for JobRecord {
    fn from(status: JobStatus) -> Self {
        Self { status, ..Self::default() }
    }
}

impl JobRecord {
    /// Returns a record with only a status and a tag.
    #[must_use]
    pub fn tagged(status: JobStatus, tag: Option<String>) -> Self {
        Self { status, tag, ..Self::default() }
    }

    /// Chooses like [`JobStatus::choose`].
    ///
    /// A broker that has transferred a job has no record of its end, and so gives way to the other.
    #[must_use]
    pub fn choose(jobs: &[Self]) -> Option<Self> {
        let is_elsewhere = |job: &JobStatus| {
            let mut recorded = jobs.iter().filter(|it| it.cause.is_none()).map(|it| &it.status);
            recorded.any(|it| it.message_id == job.message_id && it.stored_at >= job.stored_at)
        };
        let mut known = jobs.iter().filter(|job| job.cause.is_none() || !is_elsewhere(&job.status));
        let status = JobStatus::choose(known.clone().map(|job| job.status.clone()))?;
        let chosen = known.rfind(|job| {
            job.status.broker == status.broker && job.status.position == status.position
        })?;
        Some(Self { status, ..chosen.clone() })
    }

    /// Like [`JobStatus::without_details`]. The times of the attempts stay.
    #[must_use]
    pub fn without_details(mut self) -> Self {
        for attempt in &mut self.history {
            (attempt.worker, attempt.error) = (None, None);
        }
        self.waits_for.clear();
        self.joins = None;
        Self { status: self.status.without_details(), key_held_by: Vec::new(), ..self }
    }
}
