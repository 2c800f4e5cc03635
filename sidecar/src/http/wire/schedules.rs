//! The bodies of the calls about schedules.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_protocol::internal::schedules::{Missed, Overlap, Owner};
use waybill_protocol::job::JobState;

use super::Message;

/// When a schedule sends which job.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ScheduleSettings {
    /// Minute, hour, day, month and weekday.
    pub cron: String,
    /// An IANA name; by default UTC.
    pub timezone: Option<String>,
    /// With `skip`, no job is sent while the last one is unfinished; by default `allow`.
    #[schemars(with = "Option<String>", extend("enum" = ["allow", "skip"]))]
    pub overlap: Option<Overlap>,
    /// The times that run after an outage or a time without workers; by default `latest`.
    #[schemars(with = "Option<String>", extend("enum" = ["latest", "all", "none"]))]
    pub missed: Option<Missed>,
    /// Whether the planned times pass without a job. Without a value, a pause stays as it is.
    pub paused: Option<bool>,
    /// The fields of a send, without `messageId`, `once` and `liteTopic`. The default body is `{}`.
    pub job: Option<Message>,
}

/// All schedules in the code of one worker.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeclaredSchedules {
    /// The schedules. One that no worker lists any more ends.
    pub schedules: Vec<DeclaredSchedule>,
    /// True in a worker's first list, which changes a definition at once.
    pub start: Option<bool>,
    /// The body of a job with the tag `waybill.tick`, which a library of 0.4.0 has left.
    pub tick: Option<OldTick>,
    /// The name of the worker's session. Its list is withdrawn when that session ends.
    pub worker: Option<String>,
    /// True once that worker takes no more jobs. It withdraws its list, and `schedules` is empty.
    pub leave: Option<bool>,
}

/// A schedule in a worker's code.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeclaredSchedule {
    /// Its name.
    pub name: String,
    /// Its definition, without `paused`.
    pub settings: ScheduleSettings,
    /// Another job queue that gets the jobs.
    pub queue: Option<String>,
}

/// A planned time that a library of 0.4.0 has stored as a job.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct OldTick {
    /// The name of its schedule.
    pub schedule: String,
    /// The time, as in `2027-03-28T01:00:00Z`.
    pub at: String,
}

/// The result of a worker's list.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DeclarationAnswer {
    /// Sentences for the worker's log, about the schedules or settings that have no effect.
    pub warnings: Vec<String>,
}

/// A schedule of a job queue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    /// Its name.
    pub name: String,
    /// Minute, hour, day, month and weekday.
    pub cron: String,
    /// The time zone of the expression.
    pub timezone: String,
    /// With `skip`, no job is sent while the last one is unfinished.
    #[schemars(with = "String", extend("enum" = ["allow", "skip"]))]
    pub overlap: Overlap,
    /// The times that run after an outage or a time without workers.
    #[schemars(with = "String", extend("enum" = ["latest", "all", "none"]))]
    pub missed: Missed,
    /// The source of its definition: these calls or a command, the workers' code, or a JobQueue.
    #[schemars(with = "String", extend("enum" = ["api", "code", "operator"]))]
    pub owner: Owner,
    /// Whether the planned times pass without a job.
    pub paused: bool,
    /// The next three planned times, unless it is paused. The first has passed if it is late.
    pub next: Vec<i64>,
    /// The job that it sends. A pause or a resumption shows it only to a caller who may read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Message>,
    /// Its newest job. The answer to a change leaves it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_job: Option<ScheduledJob>,
    /// Why it is late.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Another job queue that gets its jobs, with any namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sends_to: Option<String>,
}

/// A schedule after a change.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChangedSchedule {
    /// The schedule.
    #[serde(flatten)]
    pub schedule: Schedule,
    /// True if it was already as the call wants it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged: Option<bool>,
}

/// A job that a schedule has sent.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledJob {
    /// Its id.
    pub message_id: String,
    /// Its planned time, or that of the run by hand.
    pub tick: i64,
    /// Its state, if that is still known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("enum" = JobState::ALL))]
    pub state: Option<JobState>,
}

/// A page of schedules.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleList {
    /// The schedules, by name.
    pub schedules: Vec<Schedule>,
    /// The cursor of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A request for one more job of a schedule.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ScheduleRun {
    /// The id of the job, with which a repetition of the call sends no second one.
    pub message_id: Option<String>,
}

/// The result of a deletion.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleDeletion {
    /// False if there was no such schedule.
    pub deleted: bool,
}
