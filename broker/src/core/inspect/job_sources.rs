//! The places that have the jobs of each state, and one bounded step through each.

use std::sync::Arc;

use waybill_protocol::expiry::Expiry;
use waybill_protocol::internal::jobs::ListPoint;
use waybill_protocol::job::{JobState, results};
use waybill_protocol::names::dlq_topic;
use waybill_store::{Keyspace, Location, ParkedMessage, QueueKey, StoreError};

use super::Inspector;
use crate::core::append::delay::deliver::readable;
use crate::core::ends::{self, JobFacts, keeps_results};
use crate::core::ledger::Lease;
use crate::core::ledger::census::RowKind;
use crate::core::state::filter::tag_hash;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// The entries of one step through a message queue, of which a topic may have hundreds.
const STEP: usize = 64;
/// The entries of one step through the timer or through a topic of ends.
const LONG_STEP: usize = 512;
/// The leases that are examined under one lock of a ledger.
const ROWS_MAX: usize = 4_096;
/// A list that runs backwards counts its offsets down from here, so that points always ascend.
const TOP: u64 = u64::MAX / 2;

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

    /// Returns a message's rank among all queues and brokers, and its point in its own queue.
    pub(super) fn order(self, location: &Location) -> (i64, ListPoint) {
        match location {
            Location::Parked(_, row) => (row.time_ms.cast_signed(), (row.time_ms, row.position)),
            Location::Queued(_, it) if self == Self::Ledger => (it.store_time_ms, (0, it.offset)),
            Location::Queued(_, it) => (-it.store_time_ms, (0, TOP.saturating_sub(it.offset))),
        }
    }
}

/// The messages of one step in order, and the start of the next step if there is one.
pub(super) type Step = (Vec<Location>, Option<ListPoint>);

/// The search for a group's jobs in one state.
#[derive(Clone, Copy)]
pub(super) struct Scan<'a> {
    pub(super) inspector: &'a Inspector,
    pub(super) group: &'a GroupInfo,
    pub(super) state: JobState,
    pub(super) source: Source,
}

impl Inspector {
    /// Returns a group's dead-letter topic or its result topic, if that exists.
    pub(super) fn end_topic(&self, group: &str, source: Source) -> Option<Arc<TopicInfo>> {
        let name = if source == Source::Results { results::topic(group) } else { dlq_topic(group) };
        self.state.catalog.topic(&name)
    }
}

impl Scan<'_> {
    /// Returns whether a message is worth reading for the list of this queue.
    pub(super) fn may_want(self, queue: QueueKey, location: &Location) -> bool {
        let Self { inspector, group, state, source } = self;
        let (key, entry) = match *location {
            Location::Parked(keyspace, row) => {
                return source == Source::Timer
                    && keyspace == Keyspace::Timer
                    && row.queue.topic == queue.topic;
            }
            Location::Queued(key, entry) => (key, entry),
        };
        key == queue
            && match source {
                Source::Timer => false,
                Source::Ledger => {
                    inspector.open_state(group.id, key.topic, (key.queue, entry.offset))
                        == Some(state)
                }
                Source::Notes => true,
                Source::DeadLetters => !inspector.state.redrive_marks.has(key, entry.offset),
                Source::Results => entry.tag_hash == tag_hash(Some(state.word())),
            }
    }

    pub(super) fn step(self, queue: QueueKey, from: ListPoint) -> Result<Step, StoreError> {
        match (self.source, TOP.checked_sub(from.1)) {
            (Source::Timer, _) => self.delayed(queue.topic, from),
            (_, None) => Ok(Step::default()),
            (Source::Ledger, _) => self.unfinished(queue, from.1),
            (Source::Notes, Some(last)) => self.skipped(queue, last),
            (Source::DeadLetters | Source::Results, Some(last)) => self.ends(queue, last),
        }
    }

    fn delayed(self, topic: u32, (time_ms, position): ListPoint) -> Result<Step, StoreError> {
        let store = &self.inspector.state.store;
        if store.delayed_count(topic) == 0 {
            return Ok(Step::default());
        }
        let found =
            store.range(Keyspace::Timer, &ParkedMessage::key(time_ms, position), &[], LONG_STEP)?;
        let is_full = found.len() == LONG_STEP;
        let rows = readable(found, &mut Vec::new());
        let next = rows.last().filter(|_| is_full).map(|row| (row.time_ms, row.position + 1));
        Ok((rows.into_iter().map(|row| Location::Parked(Keyspace::Timer, row)).collect(), next))
    }

    fn unfinished(self, key: QueueKey, from: u64) -> Result<Step, StoreError> {
        let state = &self.inspector.state;
        let of = state.find_group_topic(self.group.id, key.topic);
        let plain = of.as_ref().filter(|of| !state.reads_lite_topics(of));
        let unread = plain.and_then(|of| Some(of.open_ledger()?.first_unread(key.queue)));
        // Below this offset, only a job with a lease can be in the state.
        let unread = (self.state == JobState::Waiting)
            .then(|| unread.unwrap_or(0).max(state.floor.bounds(key, &state.store).0));
        let end = unread.unwrap_or(u64::MAX);
        if from < end {
            let (offsets, next) =
                of.and_then(|of| self.leased(&of, key.queue, from, end)).unwrap_or_default();
            return Ok((self.locate(key, offsets)?, next.or(unread).map(|offset| (0, offset))));
        }
        let entries = state.store.entries(key, from, STEP)?;
        let next = entries.last().map(|last| (0, last.offset + 1));
        Ok((entries.into_iter().map(|entry| Location::Queued(key, entry)).collect(), next))
    }

    /// Returns the offsets of some leases in the state, and the first that was not examined.
    fn leased(
        self,
        of: &GroupTopic,
        queue: u32,
        from: u64,
        end: u64,
    ) -> Option<(Vec<u64>, Option<u64>)> {
        let (mut ledger, now) = (of.open_ledger()?, self.inspector.state.now());
        let may_be_released = self.state == JobState::Retrying
            || (self.state == JobState::Waiting && ledger.has_due_retries(now));
        let rows: Box<dyn Iterator<Item = (u64, &Lease)> + '_> = match may_be_released {
            true => Box::new(ledger.rows(queue, from..end)),
            false => ledger.queue(queue)?.rows_of(RowKind::Unreleased, from..end),
        };
        let mut offsets = Vec::new();
        for (index, (offset, lease)) in rows.enumerate() {
            if index == ROWS_MAX || offsets.len() == STEP {
                return Some((offsets, Some(offset)));
            }
            if ends::state(&JobFacts::unfinished(Some(lease)), now) == self.state {
                offsets.push(offset);
            }
        }
        Some((offsets, None))
    }

    fn skipped(self, key: QueueKey, last: u64) -> Result<Step, StoreError> {
        let notes = self.inspector.state.notes.find(self.group.id, key.topic).unwrap_or_default();
        let offsets = notes.last_skipped((key.queue, last), STEP);
        let next = offsets.last().map(|lowest| (0, TOP - lowest + 1));
        Ok((self.locate(key, offsets)?, next))
    }

    fn ends(self, key: QueueKey, last: u64) -> Result<Step, StoreError> {
        let store = &self.inspector.state.store;
        let (min, end) = store.bounds(key);
        let end = end.min(last + 1);
        let first = end.saturating_sub(LONG_STEP as u64).max(min);
        let entries = store.entries(key, first, LONG_STEP)?.into_iter().rev();
        let found = entries.filter(|it| it.offset < end).map(|entry| Location::Queued(key, entry));
        Ok((found.collect(), (first > min).then(|| (0, TOP - first + 1))))
    }

    fn locate(self, key: QueueKey, offsets: Vec<u64>) -> Result<Vec<Location>, StoreError> {
        let mut found = Vec::with_capacity(offsets.len());
        for offset in offsets {
            let entry = self.inspector.state.entry_at(key, offset)?;
            found.extend(entry.map(|entry| Location::Queued(key, entry)));
        }
        Ok(found)
    }
}
