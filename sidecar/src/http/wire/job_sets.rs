//! The bodies of the calls about many jobs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use waybill_admin::jobs::Unavailable;
use waybill_protocol::internal::{jobs, tallies};

use super::Job;

/// Asks for the status of many jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobIds {
    /// From 1 to 4,096 message ids.
    pub ids: Vec<String>,
    /// Waits up to this long for the first end. The answer then has only ended jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub wait_ms: Option<u64>,
    /// False leaves out result, checkpoint and history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub results: Option<bool>,
}

/// The status of many jobs. Each id is in one of the three lists.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobStatuses {
    /// The jobs.
    pub jobs: Vec<Job>,
    /// The ids that no broker has.
    pub not_found: Vec<String>,
    /// The ids to ask for again: unfinished in a wait, unknown in an outage, or left for size.
    pub pending: Vec<String>,
    /// The brokers whose part is missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Vec<UnavailableBroker>>,
}

/// A page of the jobs in one state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobList {
    /// The jobs, without result, checkpoint and history.
    pub jobs: Vec<Job>,
    /// The cursor of the next page. Even an empty page may have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The brokers whose part is missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Vec<UnavailableBroker>>,
}

/// The counts of a group on a topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CountsAnswer {
    /// The counts.
    pub counts: JobCounts,
    /// With `by`: the largest groups, in descending order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<JobGroup>>,
    /// True if smaller groups were left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_groups: Option<bool>,
    /// True if a broker has estimated a count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approximate: Option<bool>,
    /// The brokers whose part is missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Vec<UnavailableBroker>>,
}

/// The jobs with one function, tenant or cause of failure.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobGroup {
    /// The function, tenant or cause. It is empty for jobs without a function or a tenant.
    pub name: String,
    /// The counts.
    pub counts: JobCounts,
}

/// The number of jobs in each state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobCounts {
    /// Jobs that are not yet due.
    #[schemars(extend("format" = "int64"))]
    pub scheduled: u64,
    /// Jobs that wait for a worker.
    #[schemars(extend("format" = "int64"))]
    pub waiting: u64,
    /// Jobs that are leased.
    #[schemars(extend("format" = "int64"))]
    pub running: u64,
    /// Jobs that wait for the delay of a retry or a snooze.
    #[schemars(extend("format" = "int64"))]
    pub retrying: u64,
    /// Successes whose results are stored.
    #[schemars(extend("format" = "int64"))]
    pub succeeded: u64,
    /// Dead letters that were neither redriven nor dismissed.
    #[schemars(extend("format" = "int64"))]
    pub failed: u64,
    /// Jobs that were cancelled.
    #[schemars(extend("format" = "int64"))]
    pub cancelled: u64,
    /// Jobs that did not begin by their deadlines.
    #[schemars(extend("format" = "int64"))]
    pub expired: u64,
}

/// Selects the jobs that meet all of its conditions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobChange {
    /// The message id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// One of the keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The tag, or a filter such as `a || b`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The value of the group's fairness key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// True selects the jobs without a tenant, instead of those of one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_tenant: Option<bool>,
    /// A part of the last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The cause of the failure, exactly as counts by cause name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The earliest time in Unix milliseconds: of a job's end, or else of its arrival.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub since: Option<u64>,
    /// The first such time that is too late.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub until: Option<u64>,
    /// The state, as in a status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// An SQL92 condition on the properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    /// True selects all jobs, instead of any condition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all: Option<bool>,
    /// True counts the jobs and changes nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// The `next` of the previous answer to the same request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

impl From<&jobs::JobFilter> for JobChange {
    /// States the conditions of a filter, and nothing else.
    fn from(filter: &jobs::JobFilter) -> Self {
        // Every field is named, because a condition that is left out would select more jobs.
        let jobs::JobFilter { selection, state, error, cause, since_ms, until_ms, reader: _ } =
            filter.clone();
        let time = |time_ms: i64| u64::try_from(time_ms).unwrap_or(0);
        Self {
            id: selection.id,
            key: selection.key,
            tag: selection.tags,
            no_tenant: if selection.tenant.as_deref() == Some("") { Some(true) } else { None },
            tenant: selection.tenant.filter(|tenant| !tenant.is_empty()),
            sql: selection.sql,
            error,
            cause,
            since: since_ms.map(time),
            until: until_ms.map(time),
            state: state.map(|state| state.word().to_owned()),
            ..Self::default()
        }
    }
}

/// The jobs that one call has changed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangeAnswer {
    /// Their number.
    #[schemars(extend("format" = "int64"))]
    pub jobs: u64,
    /// The number of those that were running, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub running: Option<u64>,
    /// The number of those that were scheduled, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub scheduled: Option<u64>,
    /// The ids of up to ten.
    pub examples: Vec<String>,
    /// The number of selected dead letters that cannot be redriven.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub refused: Option<u64>,
    /// Up to ten of those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusals: Option<Vec<Refusal>>,
    /// If more jobs remain to be examined, the `cursor` with which to repeat the call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The brokers whose part is missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Vec<UnavailableBroker>>,
}

/// A dead letter that stays where it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Refusal {
    /// The id.
    pub message_id: String,
    /// The reason.
    pub reason: String,
}

/// A broker that has not contributed to an answer.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnavailableBroker {
    /// Its name, or its address if the name is unknown.
    pub broker: String,
    /// The reason.
    pub message: String,
}

impl From<Unavailable> for UnavailableBroker {
    fn from(Unavailable { broker, message }: Unavailable) -> Self {
        Self { broker, message }
    }
}

impl From<tallies::JobGroup> for JobGroup {
    fn from(tallies::JobGroup { name, counts }: tallies::JobGroup) -> Self {
        Self { name, counts: counts.into() }
    }
}

impl From<JobCounts> for jobs::JobCounts {
    fn from(counts: JobCounts) -> Self {
        let JobCounts {
            scheduled,
            waiting,
            running,
            retrying,
            succeeded,
            failed,
            cancelled,
            expired,
        } = counts;
        Self { scheduled, waiting, running, retrying, succeeded, failed, cancelled, expired }
    }
}

impl From<UnavailableBroker> for Unavailable {
    fn from(UnavailableBroker { broker, message }: UnavailableBroker) -> Self {
        Self { broker, message }
    }
}

impl From<jobs::JobCounts> for JobCounts {
    fn from(counts: jobs::JobCounts) -> Self {
        let jobs::JobCounts {
            scheduled,
            waiting,
            running,
            retrying,
            succeeded,
            failed,
            cancelled,
            expired,
        } = counts;
        Self { scheduled, waiting, running, retrying, succeeded, failed, cancelled, expired }
    }
}
