//! Jobs: the status of one, and those of a group by state.

use waybill_protocol::job::{JobList, JobName, JobState, JobStatus, status_request};
use waybill_protocol::remoting::codes::{own, response};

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
