//! One bounded step through a source of jobs or through its index, and the read of what it finds.

use std::ops::Range;

use bytes::Bytes;
use waybill_protocol::internal::jobs::ListPoint;
use waybill_protocol::job::{JobRecord, JobState, JobStatus};
use waybill_store::{Direction, KeyHash, Keyspace, Location, ParkedMessage, QueueKey, StoreError};

use super::Inspector;
use super::job_filter::Conditions;
use super::job_sources::{Source, TOP};
use super::job_status::peek_property;
use crate::core::append::delay::deliver::readable;
use crate::core::ends::{self, JobFacts};
use crate::core::ledger::Lease;
use crate::core::ledger::census::RowKind;
use crate::core::state::filter::tag_hash;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

/// The entries of one step through a message queue, of which a topic may have hundreds.
const STEP: usize = 64;
/// The entries of one step through the timer or through a topic of ends.
const LONG_STEP: usize = 512;
/// The leases that are examined under one lock of a ledger.
const ROWS_MAX: usize = 4_096;
/// The messages of one step in order, and the start of the next step if there is one.
pub(super) type Step = (Vec<Location>, Option<ListPoint>);

/// The same with offsets, whose entries are looked up only if the step is taken.
type IndexedStep = (Vec<u64>, Option<ListPoint>);

pub(super) fn position(location: &Location) -> u64 {
    match location {
        Location::Queued(_, entry) => entry.position,
        Location::Parked(_, row) => row.position,
    }
}

/// The search for a group's jobs in one state.
#[derive(Clone, Copy)]
pub(super) struct Scan<'a> {
    pub(super) inspector: &'a Inspector,
    pub(super) group: &'a GroupInfo,
    pub(super) conditions: &'a Conditions<'a>,
    pub(super) state: JobState,
    pub(super) source: Source,
}

impl Scan<'_> {
    /// Returns whether a message is worth reading for the list of this queue.
    pub(super) fn may_want(self, queue: QueueKey, location: &Location) -> bool {
        let Self { inspector, group, state, source, .. } = self;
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

    /// Returns the points of a queue between which the jobs within the range of time lie.
    pub(super) fn points_in_time(self, queue: QueueKey) -> Result<Range<ListPoint>, StoreError> {
        if matches!(self.source, Source::Timer | Source::Notes) {
            return Ok((0, 0)..(u64::MAX, u64::MAX));
        }
        let Range { start, end } = self.conditions.offsets_in_time(&self.inspector.state, queue)?;
        if self.source == Source::Ledger {
            return Ok((0, start)..(0, end));
        }
        Ok((0, (TOP + 1).saturating_sub(end))..(0, (TOP + 1).saturating_sub(start)))
    }

    /// Takes a step through the source, or through the index if that gets further.
    pub(super) fn step(self, queue: QueueKey, from: ListPoint) -> Result<Step, StoreError> {
        let (plain, mut next) = self.plain_step(queue, from)?;
        let mut indexed = None;
        for wanted in self.conditions.indexed_values(self.source) {
            let Some(reached) = next else { break };
            if let Some((offsets, further)) = self.indexed_step(queue, wanted, from)?
                && further.is_none_or(|further| further > reached)
            {
                indexed = Some(offsets);
                next = further;
            }
        }
        match indexed {
            Some(offsets) => Ok((self.locate(queue, offsets)?, next)),
            None => Ok((plain, next)),
        }
    }

    /// Returns the offsets of the next messages with a value, unless the index lacks the first.
    fn indexed_step(
        self,
        key: QueueKey,
        wanted: (&str, KeyHash),
        from: ListPoint,
    ) -> Result<Option<IndexedStep>, StoreError> {
        let store = &self.inspector.state.store;
        let (min, end) = store.bounds(key);
        let (offsets, direction) = match self.source {
            Source::Timer | Source::Notes => return Ok(None),
            Source::Ledger => (from.1..end, Direction::Ascending),
            Source::DeadLetters | Source::Results => {
                (min..end.min((TOP + 1).saturating_sub(from.1)), Direction::Descending)
            }
        };
        let (found, searched) = store.nearest_offsets(key, wanted, offsets, direction, STEP)?;
        if searched.is_empty() {
            return Ok(None);
        }
        let next = match direction {
            Direction::Ascending if searched.end < end => Some((0, searched.end)),
            Direction::Descending if searched.start > min => Some((0, TOP - searched.start + 1)),
            _ => None,
        };
        Ok(Some((found, next)))
    }

    /// Reads a candidate, and returns it with its message if it meets all conditions.
    ///
    /// The cost of the read is added to `bytes`.
    pub(super) async fn read(
        self,
        topic: Option<&str>,
        location: Location,
        bytes: &mut usize,
    ) -> Result<Option<(JobRecord, Bytes)>, BrokerError> {
        let Self { inspector, group, conditions, source, .. } = self;
        tokio::task::coop::consume_budget().await;
        let payload = inspector.state.search_body(position(&location), bytes).await?;
        let Some(payload) = payload else { return Ok(None) };
        *bytes += payload.len();
        let job = match location {
            Location::Parked(_, row) => {
                inspector.scheduled_status(group, &row, &payload, row.time_ms)
            }
            Location::Queued(key, entry) => {
                let found = Match { queue: key.queue, entry, payload: payload.clone() };
                match source {
                    Source::DeadLetters => {
                        inspector.letter_status(&group.config.group_name, &found)
                    }
                    Source::Results => inspector.result_status(&found),
                    _ => inspector.queued_status(group, key.topic, &found)?,
                }
            }
        };
        let Some(job) = job else { return Ok(None) };
        let time_ms = match location {
            Location::Queued(_, entry) if source != Source::Notes => entry.store_time_ms,
            _ => job.ended_at.unwrap_or(job.stored_at),
        };
        if topic.is_some_and(|topic| topic != job.topic)
            || !conditions.matches_time(time_ms)
            || !conditions.matches_status(&job, &payload, source.tag_name())
        {
            return Ok(None);
        }
        let status = JobStatus { checkpoint: None, result: None, ..job };
        let mut record = JobRecord::tagged(status, peek_property(&payload, source.tag_name()));
        record.tenant = conditions.tenant_of(&payload);
        Ok(Some((record, payload)))
    }

    fn plain_step(self, queue: QueueKey, from: ListPoint) -> Result<Step, StoreError> {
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
