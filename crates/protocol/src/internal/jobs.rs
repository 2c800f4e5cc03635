//! The bodies of requests that concern many jobs at once: BROWSE_JOBS, CHANGE_JOBS, JOB_STATUSES
//! and REPORT_JOBS.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::sessions::StopReason;
use crate::job::{JobRecord, JobState, JobStatus, Report, ReportAnswer};
use crate::remoting::{JobSelection, JsonBody, SelectedJobs};

/// The field of CHANGE_JOBS with the [`JobAction::word`].
pub const ACTION: &str = "action";
/// The field of JOB_STATUS with an [`outline`]. The wait ends once the job has another.
pub const SEEN: &str = "seen";
/// The most ids of a [`StatusesQuery`].
pub const IDS_MAX: usize = 4_096;
/// The most jobs that [`ChangedJobs`] names as changed, and the most that it names as refused.
pub const EXAMPLES_MAX: usize = 10;

/// Returns the facts of a status whose change a follower is woken for.
#[must_use]
pub fn outline(job: &JobStatus) -> String {
    // JSON may change the last digit of a fraction on its way to the follower.
    let progress = job
        .progress
        .as_ref()
        .map(|it| format!("{} {}", it.fraction.map_or(-1.0, |fraction| fraction as f32), it.text));
    format!("{} {} {}", job.state.word(), job.attempts, progress.unwrap_or_default())
}

/// A [`JobSelection`] with conditions on what has become of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobFilter {
    /// The conditions on its message.
    #[serde(flatten)]
    pub selection: JobSelection,
    /// Its state.
    pub state: Option<JobState>,
    /// A part of its last error.
    pub error: Option<String>,
    /// The encoded permissions of a user from whom the conditions must hide parts of results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reader: Option<String>,
    /// The cause of its failure, as a count by cause names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The start of a range of time, in Unix milliseconds.
    ///
    /// The time of a job is its end, or else its arrival in the queue. A scheduled job has not
    /// arrived yet, and has the time of its send.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<i64>,
    /// The end of that range, which is not part of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<i64>,
}

impl JobFilter {
    /// Returns whether it has a condition that older brokers would ignore.
    ///
    /// It then travels in SEARCH_JOBS or CHANGE_FOUND_JOBS, which those brokers reject.
    #[must_use]
    pub fn has_newer_conditions(&self) -> bool {
        self.cause.is_some() || self.since_ms.is_some() || self.until_ms.is_some()
    }
}

/// A change to selected jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobAction {
    /// Ends the delay of a retry or a snooze.
    Retry,
    /// Makes a delayed message due, for all groups.
    Run,
    /// Moves a dead letter back to its topic.
    Redrive,
    /// Marks a dead letter as dealt with.
    Dismiss,
    /// Ends an unfinished job.
    Cancel,
}

impl JobAction {
    /// Returns its name in requests, paths and commands.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Run => "run",
            Self::Redrive => "redrive",
            Self::Dismiss => "dismiss",
            Self::Cancel => "cancel",
        }
    }

    /// Reverses [`Self::word`].
    #[must_use]
    pub fn of_word(word: &str) -> Option<Self> {
        [Self::Retry, Self::Run, Self::Redrive, Self::Dismiss, Self::Cancel]
            .into_iter()
            .find(|it| it.word() == word)
    }

    /// Returns the states of the jobs that it applies to.
    #[must_use]
    pub fn states(self) -> &'static [JobState] {
        use JobState::{Expired, Failed, Retrying, Running, Scheduled, Waiting};
        match self {
            Self::Retry => &[Retrying],
            Self::Run => &[Scheduled],
            Self::Redrive | Self::Dismiss => &[Failed, Expired],
            Self::Cancel => &[Scheduled, Waiting, Running, Retrying],
        }
    }
}

/// The response to CHANGE_JOBS, or the sum of several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangedJobs {
    /// The jobs that were changed.
    #[serde(flatten)]
    pub selected: SelectedJobs,
    /// The number of selected dead letters that cannot be redriven.
    pub refused: u64,
    /// The ids of the first few, each with the reason.
    pub refusals: Vec<(String, String)>,
    /// After a cancel: whether the broker drains, and so may have moved jobs to the others.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_draining: bool,
}

impl ChangedJobs {
    /// Adds a page, without its cursor.
    pub fn add(&mut self, page: &Self) {
        let (sum, more) = (&mut self.selected, &page.selected);
        sum.jobs = sum.jobs.saturating_add(more.jobs);
        sum.running = sum.running.saturating_add(more.running);
        sum.delayed = sum.delayed.saturating_add(more.delayed);
        sum.examples.extend_from_slice(&more.examples);
        sum.examples.truncate(EXAMPLES_MAX);
        self.refused = self.refused.saturating_add(page.refused);
        self.refusals.extend_from_slice(&page.refusals);
        self.refusals.truncate(EXAMPLES_MAX);
    }
}

/// The number of jobs in each state that can be listed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "each field is named after a `JobState`")]
pub struct JobCounts {
    pub scheduled: u64,
    pub waiting: u64,
    pub running: u64,
    pub retrying: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub cancelled: u64,
    pub expired: u64,
}

impl JobCounts {
    /// Returns the number of jobs in a state.
    #[must_use]
    pub fn of(mut self, state: JobState) -> u64 {
        self.field(state).map_or(0, |count| *count)
    }

    /// Returns the number of jobs in all states.
    #[must_use]
    pub fn total(self) -> u64 {
        JobState::ALL.into_iter().map(|state| self.of(state)).fold(0, u64::saturating_add)
    }

    /// Counts one more job.
    #[inline]
    pub fn add_one(&mut self, state: JobState) {
        if let Some(count) = self.field(state) {
            *count = count.saturating_add(1);
        }
    }

    /// Adds the counts of another broker or topic.
    pub fn add(&mut self, other: &Self) {
        for state in JobState::ALL {
            if let Some(count) = self.field(state) {
                *count = count.saturating_add(other.of(state));
            }
        }
    }

    #[inline]
    fn field(&mut self, state: JobState) -> Option<&mut u64> {
        Some(match state {
            JobState::Scheduled => &mut self.scheduled,
            JobState::Waiting => &mut self.waiting,
            JobState::Running => &mut self.running,
            JobState::Retrying => &mut self.retrying,
            JobState::Succeeded => &mut self.succeeded,
            JobState::Failed => &mut self.failed,
            JobState::Cancelled => &mut self.cancelled,
            JobState::Expired => &mut self.expired,

            JobState::Finished => return None,
        })
    }
}

/// A place in the order of one queue. Only its broker interprets it.
pub type ListPoint = (u64, u64);
/// The point at which a list goes on in each queue of one broker, unless that is its start.
pub type ListCursor = BTreeMap<u32, ListPoint>;

/// The body of BROWSE_JOBS. Without a state, it asks for the counts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PageQuery {
    /// The jobs to list.
    pub filter: JobFilter,
    /// The most jobs.
    pub max: usize,
    /// The start of the page.
    pub from: ListCursor,
}

/// A job with its place in a list.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedJob {
    /// The job.
    pub job: JobRecord,
    /// Orders the jobs of all brokers, lowest first.
    pub rank: i64,
    /// The entry of a [`ListCursor`] that is past this job.
    pub next: (u32, ListPoint),
}

/// The response to BROWSE_JOBS.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobPage {
    /// The jobs, in order.
    pub jobs: Vec<ListedJob>,
    /// The start of the next page.
    pub next: ListCursor,
    /// The rank up to which the broker has searched, unless it has searched everything.
    pub reached: Option<i64>,
    /// The counts, if they were asked for.
    pub counts: JobCounts,
    /// Whether the bound on the work has left a count inexact.
    pub approximate: bool,
}

/// The body of JOB_STATUSES.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StatusesQuery {
    /// The message ids.
    pub ids: Vec<String>,
    /// Whether to report unfinished jobs only as pending.
    pub only_ends: bool,
    /// Whether to add result, checkpoint and history.
    pub with_results: bool,
    /// Index and broker of each end that ends no wait, because other brokers have a say.
    pub disputed: BTreeSet<(usize, String)>,
}

/// The response to JOB_STATUSES, by the indexes of the ids. The broker lacks all other jobs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Statuses {
    /// The jobs.
    pub jobs: Vec<(usize, JobRecord)>,
    /// The ids to ask for again.
    pub pending: Vec<usize>,
}

impl Statuses {
    /// Returns whether this response ends a wait.
    #[must_use]
    pub fn ends_wait(&self, query: &StatusesQuery) -> bool {
        self.jobs
            .iter()
            .any(|(index, job)| !query.disputed.contains(&(*index, job.status.broker.clone())))
    }
}

/// A [`ReportEntry`](crate::job::ReportEntry) with a further fact from its receipt handle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HandleReport {
    /// The queue of the message.
    pub queue_id: u32,
    /// Its offset.
    pub offset: u64,
    /// The pop time of the delivery.
    pub pop_time: i64,
    /// The handle's invisible duration, which an outage does not lengthen as it does the lease's.
    pub handle_ms: Option<i64>,
    /// The report.
    pub report: Report,
    /// The cause of a nack. An older broker ignores it, and applies the report as it is.
    #[serde(default, skip_serializing_if = "NackCause::is_plain")]
    pub cause: NackCause,
}

/// A cause for which the broker counts a job's nacks, and in the end fails the job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NackCause {
    /// The worker lacks the job's function, or one of its parameters. The report is a snooze.
    Unknown,
    /// The function has ignored its stop, and keeps its slot. The report is a retry.
    Stuck,
    /// Any other cause, also that of a later release.
    #[default]
    #[serde(other)]
    Plain,
}

impl NackCause {
    /// Returns whether the report says all.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == Self::Plain
    }
}

/// A [`ReportAnswer`] with the reason for a lost lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HandleAnswer {
    /// The answer as every sidecar reads it.
    #[serde(flatten)]
    pub report: ReportAnswer,
    /// Why the job was taken from the worker, if the report is too late.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopReason>,
}

/// The [`ReportAnswers`](crate::job::ReportAnswers) with such entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandleAnswers {
    /// One answer for each report.
    pub entries: Vec<HandleAnswer>,
}

/// A [`ReportBatch`](crate::job::ReportBatch) of such entries. Each can be read as the other.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HandleReports {
    /// The reports, which take effect in this order.
    pub entries: Vec<HandleReport>,
}

impl JsonBody for HandleAnswers {}
impl JsonBody for HandleReports {}
impl JsonBody for JobFilter {}
impl JsonBody for ChangedJobs {}
impl JsonBody for PageQuery {}
impl JsonBody for JobPage {}
impl JsonBody for StatusesQuery {}
impl JsonBody for Statuses {}
