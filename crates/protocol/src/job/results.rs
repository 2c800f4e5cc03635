//! The messages that a group with results gets, one for each end of a job.
//!
//! The tag is the [`JobState`](super::JobState), the keys are the job's id and then its keys, and
//! the body is the worker's result. An error is in `WAYBILL_LAST_ERROR`.

use crate::names::NAMESPACE_SEPARATOR;

/// Precedes the group in the name of its result topic.
pub const PREFIX: &str = "%RESULT%";
/// The property with the job's message id.
pub const JOB_ID: &str = "WAYBILL_JOB_ID";
/// The property with the job's topic.
pub const JOB_TOPIC: &str = "WAYBILL_JOB_TOPIC";
/// The property with the number of attempts.
pub const ATTEMPTS: &str = "WAYBILL_ATTEMPTS";
/// The property with the time at which the job was stored, in Unix milliseconds.
pub const STORED_AT: &str = "WAYBILL_STORED_AT";
/// The property with the time of the job's send, if a redrive or a move has stored it again.
pub const BORN_AT: &str = "WAYBILL_BORN_AT";
/// The property with the start of the delivery that ended the job, if one did.
pub const STARTED_AT: &str = "WAYBILL_STARTED_AT";
/// The property with the job's tag.
pub const JOB_TAG: &str = "WAYBILL_JOB_TAG";
/// The property with the job's priority.
pub const JOB_PRIORITY: &str = "WAYBILL_JOB_PRIORITY";
/// The property with the last [`Attempt`](super::Attempt)s, as a JSON array.
pub const HISTORY: &str = "WAYBILL_HISTORY";
/// The property with the [`JobJoins`](super::JobJoins) of a parent, as JSON.
pub const JOINS: &str = "WAYBILL_JOINS";
/// The property with the pop times of the deliveries whose outcomes were accepted, as a JSON array.
pub const REPORTED: &str = "WAYBILL_REPORTED";

/// Returns a group's result topic: `%RESULT%group`, or `namespace%%RESULT%group`.
///
/// The namespace stays in front, where every client puts it for a topic with an unknown prefix.
#[must_use]
pub fn topic(group: &str) -> String {
    match group.split_once(NAMESPACE_SEPARATOR) {
        Some((namespace, bare)) => format!("{namespace}{NAMESPACE_SEPARATOR}{PREFIX}{bare}"),
        None => format!("{PREFIX}{group}"),
    }
}
