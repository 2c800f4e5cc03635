//! The expired jobs that one scan of a ledger has passed.

use bytes::Bytes;
use waybill_protocol::expiry::Expiry;
use waybill_protocol::message::peek_properties;
use waybill_protocol::names::DLQ_PREFIX;
use waybill_store::{Admit, Entry};

use super::State;
use crate::core::ledger::Lease;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// About the bytes that the end of a job writes beside a copy of its message.
pub(super) const END_BYTES: usize = 1_024;

/// A job that a scan has passed, and that its caller has to end.
pub(in crate::core) struct ExpiredJob {
    pub(in crate::core) queue: u32,
    pub(in crate::core) entry: Entry,
    pub(in crate::core) payload: Bytes,
    /// The row that it had.
    pub(in crate::core) lease: Lease,
}

/// A group's rule for expiry at one moment, and the jobs that it has caught.
pub(in crate::core) struct ExpiredJobs {
    pub(in crate::core) expiry: Expiry,
    pub(in crate::core) jobs: Vec<ExpiredJob>,
    /// The dead letters of a whole backlog must not use up the disk's reserve.
    pub(super) has_space: bool,
    /// The row of the job that is being examined.
    pub(super) row: Lease,
    date_ms: i64,
}

impl ExpiredJobs {
    /// Returns `None` if the group's jobs on this topic never expire.
    #[cold]
    pub(in crate::core) fn new(
        state: &State,
        group: &GroupInfo,
        topic: &TopicInfo,
    ) -> Option<Box<Self>> {
        // Dead letters keep the deadline that they have missed.
        if topic.config.topic_name.starts_with(DLQ_PREFIX) {
            return None;
        }
        let expiry = Expiry::of(&group.config.attributes)?;
        let has_space = !expiry.dead_letters || state.store.admit(Admit::Append).is_ok();
        Some(Box::new(Self {
            expiry,
            jobs: Vec::new(),
            has_space,
            row: Lease::DEFERRED,
            date_ms: state.date(),
        }))
    }

    #[inline(never)]
    pub(super) fn is_expired(&self, entry: &Entry, payload: &Bytes) -> bool {
        let raw = peek_properties(payload).unwrap_or_default();
        self.expiry.deadline_ms(entry.store_time_ms, raw).is_some_and(|ms| ms <= self.date_ms)
    }

    /// Adds a job, unless the scan has examined it before.
    #[cold]
    pub(super) fn add(&mut self, queue: u32, entry: Entry, payload: Bytes) {
        if self.find(queue, entry.offset).is_none() {
            self.jobs.push(ExpiredJob { queue, entry, payload, lease: Lease::DEFERRED });
        }
    }

    pub(super) fn find(&mut self, queue: u32, offset: u64) -> Option<&mut ExpiredJob> {
        self.jobs.iter_mut().rfind(|job| job.queue == queue && job.entry.offset == offset)
    }
}
