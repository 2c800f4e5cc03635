//! The page of jobs that one request changes. Pure.

use bytes::Bytes;
use waybill_protocol::internal::jobs::EXAMPLES_MAX;
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::remoting::SelectedJobs;
use waybill_store::Location;

use crate::core::ends::Job;

/// The messages or rows that one request looks at.
pub(super) const PAGE_MAX: usize = 1_024;

/// Returns the queued messages among `named` from a job on, in order and with their positions.
pub(super) fn queued_from(named: &[Location], from: Job) -> Vec<(Job, u64)> {
    let queued = named.iter().filter_map(|location| match location {
        Location::Queued(key, entry) => Some(((key.queue, entry.offset), entry.position)),
        Location::Parked(..) => None,
    });
    let mut jobs = Vec::from_iter(queued.filter(|(job, _)| *job >= from));
    jobs.sort_unstable();
    jobs
}

pub(super) fn message_id(payload: &[u8]) -> String {
    let raw = peek_properties(payload).unwrap_or_default();
    properties::get(raw, properties::UNIQ_KEY).unwrap_or_default().to_owned()
}

/// Adds a job to a response.
pub(super) fn count(page: &mut SelectedJobs, payload: &Bytes) {
    page.jobs += 1;
    if page.examples.len() < EXAMPLES_MAX {
        page.examples.push(message_id(payload));
    }
}
