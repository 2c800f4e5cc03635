//! Finds the state of every job in a range of one message queue, many at a time.

use std::ops::Range;
use std::sync::Arc;

use waybill_protocol::job::JobState;
use waybill_store::{QueueKey, StoreError};

use super::Inspector;
use super::job_columns::Column;
use super::job_sources::Source;
use crate::core::ends::{self, JobFacts};
use crate::core::state::filter::tag_hash;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::group::GroupInfo;

/// The most jobs that are examined at once, and so under one lock of a ledger.
pub(super) const CHUNK: usize = 4_096;

/// Reads the states of one source. Every dead letter reads as failed, also that of an expired job.
pub(super) struct StateReader<'a> {
    inspector: &'a Inspector,
    group: u32,
    source: Source,
    key: QueueKey,
    states: &'a [JobState],
    of: Option<Arc<GroupTopic>>,
    /// Below this offset, only jobs with leases are found.
    first: u64,
    /// The keys by which the ledger has sorted unread messages into lanes.
    lane_keys: Option<Column>,
}

impl<'a> StateReader<'a> {
    pub(super) fn new(
        inspector: &'a Inspector,
        group: &GroupInfo,
        source: Source,
        key: QueueKey,
        states: &'a [JobState],
    ) -> Self {
        let state = &inspector.state;
        let mut of = None;
        let mut first = state.store.bounds(key).0;
        if source == Source::Ledger {
            of = state.find_group_topic(group.id, key.topic);
            let plain = of.as_ref().filter(|of| !state.reads_lite_topics(of));
            let unread = plain.and_then(|of| Some(of.open_ledger()?.first_unread(key.queue)));
            first = unread.unwrap_or(0).max(state.floor.bounds(key, &state.store).0);
            if !states.contains(&JobState::Waiting) {
                first = u64::MAX;
            }
        }
        Self { inspector, group: group.id, source, key, states, of, first, lane_keys: None }
    }

    /// Returns the offsets among which all jobs lie.
    pub(super) fn offsets(&self) -> Range<u64> {
        let leased = self.of.as_ref().and_then(|of| of.open_ledger()?.first_open(self.key.queue));
        leased.unwrap_or(u64::MAX).min(self.first)..self.inspector.state.store.bounds(self.key).1
    }

    /// Leaves out the jobs without leases that lie below `offsets`. Returns whether there are any.
    pub(super) fn limit_to(&mut self, offsets: &Range<u64>) -> Result<bool, StoreError> {
        let is_cut = self.first < offsets.start;
        self.first = self.first.max(offsets.start);
        let ledger = self.of.as_ref().and_then(|of| of.open_ledger());
        let property = ledger.and_then(|ledger| ledger.fair_lane_property(self.key.queue));
        if let Some(property) = property
            && self.first < offsets.end
        {
            let store = &self.inspector.state.store;
            let unread = self.first..offsets.end;
            self.lane_keys = Some(Column::load(store, self.key, property.as_str(), &unread)?);
        }
        Ok(is_cut)
    }

    /// Adds the first jobs among `offsets` to `jobs`. Returns the offset from which to go on.
    pub(super) fn read(
        &self,
        offsets: Range<u64>,
        jobs: &mut Vec<(u64, JobState)>,
    ) -> Result<u64, StoreError> {
        if offsets.start < self.first {
            return Ok(self.add_leased(offsets.start..offsets.end.min(self.first), jobs));
        }
        let chunk = offsets.start..offsets.end.min(offsets.start + CHUNK as u64);
        let state = &self.inspector.state;
        match self.source {
            Source::Results => {
                let tags =
                    Vec::from_iter(self.states.iter().map(|state| tag_hash(Some(state.word()))));
                for entry in state.store.entries(self.key, chunk.start, CHUNK)? {
                    let found =
                        tags.iter().zip(self.states).find(|(tag, _)| **tag == entry.tag_hash);
                    if let Some((_, state)) = found
                        && entry.offset < chunk.end
                    {
                        jobs.push((entry.offset, *state));
                    }
                }
            }
            Source::DeadLetters => {
                let open = state.redrive_marks.open_among(self.key, chunk.clone());
                jobs.extend(open.into_iter().map(|offset| (offset, JobState::Failed)));
            }
            _ => {
                self.add_leased(chunk.clone(), jobs);
                self.add_unread(chunk.clone(), jobs);
            }
        }
        Ok(chunk.end)
    }

    fn add_leased(&self, offsets: Range<u64>, jobs: &mut Vec<(u64, JobState)>) -> u64 {
        let Some(of) = &self.of else { return offsets.end };
        let Some(ledger) = of.open_ledger() else { return offsets.end };
        let now = self.inspector.state.now();
        for (index, (offset, lease)) in ledger.rows(self.key.queue, offsets.clone()).enumerate() {
            if index == CHUNK {
                return offset;
            }
            let state = ends::state(&JobFacts::unfinished(Some(lease)), now);
            if self.states.contains(&state) && !of.notes.is_skipped(self.key.queue, offset) {
                jobs.push((offset, state));
            }
        }
        offsets.end
    }

    fn add_unread(&self, offsets: Range<u64>, jobs: &mut Vec<(u64, JobState)>) {
        let Self { inspector, group, key, .. } = *self;
        let state = &inspector.state;
        // Without cancelled jobs and copies for other groups, no offset needs a look at those.
        let are_all_wanted =
            state.wanted_among(group, key, offsets.clone()) == offsets.end - offsets.start;
        let is_wanted =
            |offset| are_all_wanted || state.wanted_among(group, key, offset..offset + 1) > 0;
        let Some(of) = &self.of else {
            let wanted = offsets.filter(|offset| is_wanted(*offset));
            return jobs.extend(wanted.map(|offset| (offset, JobState::Waiting)));
        };
        let is_lite = state.reads_lite_topics(of);
        let Some(ledger) = of.open_ledger() else { return };
        let next = ledger.next(key.queue).unwrap_or(0);
        let mut leased =
            ledger.rows(key.queue, offsets.clone()).map(|(offset, _)| offset).peekable();
        for offset in offsets {
            if leased.next_if_eq(&offset).is_some() || !is_wanted(offset) {
                continue;
            }
            let is_open = match self.lane_keys.as_ref().and_then(|keys| keys.value(offset)) {
                _ if offset >= next && !is_lite => true,
                Some(value) => ledger.is_in_fair_lane(key.queue, offset, value.0),
                None => state.is_unfinished(of, &ledger, key.queue, offset),
            };
            if is_open {
                jobs.push((offset, JobState::Waiting));
            }
        }
    }
}
