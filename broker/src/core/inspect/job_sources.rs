//! The places that have the jobs of each state.

use std::sync::Arc;

use waybill_protocol::expiry::Expiry;
use waybill_protocol::internal::jobs::ListPoint;
use waybill_protocol::job::{JobState, results};
use waybill_protocol::message::properties;
use waybill_protocol::names::dlq_topic;
use waybill_store::Location;

use super::Inspector;
use crate::core::ends::keeps_results;
use crate::core::state::queues::queues;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// A list that runs backwards counts its offsets down from here, so that points always ascend.
pub(super) const TOP: u64 = u64::MAX / 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Timer,
    /// The leases and the unread messages of each queue.
    Ledger,
    /// The notes on cancelled and dropped jobs.
    Notes,
    /// Without those that were redriven or dismissed.
    DeadLetters,
    Results,
}

impl Source {
    pub(super) fn of(state: JobState, group: &GroupInfo) -> Self {
        let drops = Expiry::of(&group.config.attributes).is_some_and(|it| !it.dead_letters);
        match state {
            JobState::Scheduled => Self::Timer,
            JobState::Waiting | JobState::Running | JobState::Retrying => Self::Ledger,
            JobState::Failed => Self::DeadLetters,
            JobState::Expired if !drops => Self::DeadLetters,
            JobState::Cancelled | JobState::Expired if !keeps_results(&group.config) => Self::Notes,
            _ => Self::Results,
        }
    }

    /// Returns the number of a topic's message queues that it has jobs in.
    pub(super) fn queues(self, topic: &TopicInfo) -> u32 {
        if matches!(self, Self::Ledger | Self::Notes) { queues(topic) } else { 1 }
    }

    /// Returns the property that has a job's tag. The own tag of a result is the state.
    pub(super) fn tag_name(self) -> &'static str {
        if self == Self::Results { results::JOB_TAG } else { properties::TAGS }
    }

    /// Returns a message's rank among all queues and brokers, and its point in its own queue.
    pub(super) fn order(self, location: &Location) -> (i64, ListPoint) {
        match location {
            Location::Parked(_, row) => (row.time_ms.cast_signed(), (row.time_ms, row.position)),
            Location::Queued(_, it) if self == Self::Ledger => (it.store_time_ms, (0, it.offset)),
            Location::Queued(_, it) => (-it.store_time_ms, (0, TOP.saturating_sub(it.offset))),
        }
    }
}

impl Inspector {
    /// Returns a group's dead-letter topic or its result topic, if that exists.
    pub(super) fn end_topic(&self, group: &str, source: Source) -> Option<Arc<TopicInfo>> {
        let name = if source == Source::Results { results::topic(group) } else { dlq_topic(group) };
        self.state.catalog.topic(&name)
    }
}
