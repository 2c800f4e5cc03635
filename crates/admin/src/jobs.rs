//! Jobs: the status of one, and the lists, counts and changes of many.

mod cluster;
mod merge;
mod tally;

use waybill_protocol::internal::function_stats::QueueFunctions;
use waybill_protocol::internal::jobs::{
    ACTION, ChangedJobs, JobAction, JobFilter, JobPage, PageQuery,
};
use waybill_protocol::internal::tallies::{Tally, TallyQuery};
use waybill_protocol::job::{JobList, JobName, JobState, JobStatus, status_request};
use waybill_protocol::remoting::codes::{own, response};

pub use self::cluster::{Brokers, Changed, Counted, Jobs, JobsError, Listed, Unavailable};
pub use self::tally::{Measured, Tallied};
use crate::Request;
use crate::request::{field, with_fields};

/// Asks one broker for a job. [`JobStatus::choose`] merges the answers of all.
pub fn status(
    group: &str,
    topic: &str,
    name: JobName<'_>,
    wait_ms: i64,
) -> Request<Option<JobStatus>> {
    Request::json(status_request(group, topic, name, wait_ms)).unless(&[response::QUERY_NOT_FOUND])
}

/// Lists up to `max` jobs of a group that are in a state, in one topic or in all.
pub fn list(group: &str, topic: Option<&str>, state: JobState, max: usize) -> Request<JobList> {
    let fields = [
        ("consumerGroup", field(group)),
        ("topic", topic.and_then(field)),
        ("state", field(state.word())),
        ("max", field(max)),
    ];
    Request::json(with_fields(own::LIST_JOBS, &fields))
}

/// Counts one broker's jobs by state.
pub fn count(group: &str, topic: &str) -> Request<JobPage> {
    page(group, topic, &PageQuery::default())
}

fn page(group: &str, topic: &str, query: &PageQuery) -> Request<JobPage> {
    let fields = [("consumerGroup", field(group)), ("topic", field(topic))];
    let code =
        if query.filter.has_newer_conditions() { own::SEARCH_JOBS } else { own::BROWSE_JOBS };
    Request::json(with_fields(code, &fields).with_json(query))
}

fn tally(group: &str, topic: &str, query: &TallyQuery) -> Request<Tally> {
    let fields = [("consumerGroup", field(group)), ("topic", field(topic))];
    Request::json(with_fields(own::TALLY_JOBS, &fields).with_json(query))
}

/// Asks one broker for the outcomes and times of each function of a job queue.
pub fn function_stats(group: &str, topic: &str) -> Request<QueueFunctions> {
    let fields = [("consumerGroup", field(group)), ("topic", field(topic))];
    Request::json(with_fields(own::FUNCTION_STATS, &fields))
}

/// Changes one page of the selected jobs on one broker.
pub fn change(
    group: &str,
    topic: &str,
    action: JobAction,
    filter: &JobFilter,
) -> Request<ChangedJobs> {
    // Older brokers know the first two requests, but would ignore a state or an error in them.
    let code = match (action, filter.state, &filter.error) {
        _ if filter.has_newer_conditions() => own::CHANGE_FOUND_JOBS,
        (JobAction::Cancel, None, None) => own::CANCEL_JOBS,
        (JobAction::Retry, None, None) => own::RETRY_JOBS,
        _ => own::CHANGE_JOBS,
    };
    let fields =
        [("consumerGroup", field(group)), ("topic", field(topic)), (ACTION, field(action.word()))];
    Request::json(with_fields(code, &fields).with_json(filter))
}
