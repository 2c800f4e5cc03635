//! Follows a mended log, to find the messages that it lacks.
//!
//! A queue's offsets have no gaps, so its next message shows what a hole has taken. An intact
//! index shows the same, and all rows, for everything before its position.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

use super::displaced::Displaced;
use super::layout::{self, DamagedArea, View};
use super::survey::{Hole, Survey, SurveyedSegment};
use crate::error::StoreError;
use crate::index::Index;
use crate::index::load::load_queues;
use crate::log::record::{HEADER, Header, Operation, Operations};
use crate::rows::parked::ParkedMessage;
use crate::rows::{self, Keyspace, QueueKey, moved};

/// An intact index of the damaged log.
pub(super) struct OldIndex {
    pub(super) index: Index,
    /// The end of the records that it covers.
    pub(super) position: u64,
}

/// What is known of a queue.
#[derive(Debug, Default)]
pub(super) struct QueueTally {
    pub(super) min: u64,
    pub(super) next: u64,
    /// The log position at which `next` was last certain.
    pub(super) seen_at: u64,
    /// The log position at which its bounds were last stated.
    trimmed_at: u64,
    pub(super) lost: Vec<Range<u64>>,
    /// The links whose payloads are gone unless they were copied.
    links: Vec<DisplacedLink>,
}

#[derive(Debug)]
struct DisplacedLink {
    position: u64,
    origin: u64,
    offset: u64,
}

/// The state at the end of the mended log.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) queues: BTreeMap<QueueKey, QueueTally>,
    /// The rows of [`Keyspace::Topic`].
    pub(super) topics: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The position and length of a payload of each topic.
    pub(super) samples: BTreeMap<u32, (u64, usize)>,
    /// The rows of the parked messages whose payloads are lost.
    pub(super) lost_parked: BTreeMap<(Keyspace, Vec<u8>), ParkedMessage>,
    /// The topics that were dropped by a lost operation.
    pub(super) dropped: BTreeSet<u32>,
    /// The keys that have changed since the index was written.
    pub(super) newer_keys: HashSet<(Keyspace, Vec<u8>)>,
    /// The records that link lost payloads, without those links, by the number of their segment.
    pub(super) relinked: Vec<(usize, DamagedArea)>,
    /// The holes, or parts of them, that the index does not cover.
    pub(super) unknown: Vec<Hole>,
    /// The store time of the last message before those.
    pub(super) known_until_ms: Option<i64>,
    pub(super) displaced: Displaced,
    /// The lower bounds of the queues with moved messages whose rows for that may be lost.
    pub(super) derived_bounds: BTreeMap<QueueKey, u64>,
    /// The topics that an intact operation has dropped.
    gone_topics: BTreeSet<u32>,
    is_past_index: bool,
}

impl Tally {
    /// Reads the mended log, and reports the bytes done and their total to `progress`.
    pub(super) fn of(
        survey: &Survey,
        index: Option<&OldIndex>,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Self, StoreError> {
        let indexed = index.map_or(0, |index| index.position);
        let unknown = survey.holes.iter().filter(|hole| hole.range.end > indexed).map(|hole| {
            let range = hole.range.start.max(indexed)..hole.range.end;
            let messages_max = match range == hole.range {
                true => hole.messages_max,
                false => hole.messages_max.min(layout::messages_max(range.end - range.start)),
            };
            Hole { range, messages_max, may_have_rows: hole.may_have_rows, saved: Vec::new() }
        });
        let mut tally = Self { unknown: unknown.collect(), ..Self::default() };
        let (mut index, total) = (index, survey.segments.len() as u64 * survey.segment_bytes);
        for (number, surveyed) in survey.segments.iter().enumerate() {
            let (segment, bytes) = (&surveyed.layout.segment, survey.mended(number)?);
            let (view, mut position) = (View { segment, bytes: &bytes }, segment.first());
            while let Some(header) = view.header(position) {
                for stored in Operations::new(view.body(&header)) {
                    let at = position + (HEADER + stored.at) as u64;
                    if let Some(index) = index.take_if(|index| index.position <= at) {
                        tally.adopt(survey, index)?;
                    }
                    tally.apply(survey, at, stored.operation);
                }
                position += header.record_len();
            }
            progress((number as u64 + 1) * survey.segment_bytes, total);
        }
        index.map_or(Ok(()), |index| tally.adopt(survey, index))?;
        tally.derive_bounds();
        for number in tally.settle_copies(survey) {
            tally.relink(survey, number)?;
        }
        Ok(tally)
    }

    /// Makes moved messages reachable if the statement of their queue's bounds may be lost.
    fn derive_bounds(&mut self) {
        let Some(hole) = self.unknown.iter().rfind(|hole| hole.may_have_rows) else { return };
        for (key, moved) in self.displaced.spans() {
            // The rows of a dropped topic stay until their copies are dropped.
            if self.gone_topics.contains(&key.topic) || self.dropped.contains(&key.topic) {
                continue;
            }
            let queue = self.queues.entry(key).or_default();
            if queue.trimmed_at < hole.range.end {
                (queue.min, queue.next) = (queue.min.max(moved.end), queue.next.max(moved.end));
                self.derived_bounds.insert(key, self.displaced.bound(key).unwrap_or(moved.start));
            }
        }
    }

    /// Decides which of the displaced messages are lost, now that all copies are known.
    ///
    /// Returns the numbers of the segments that link them.
    fn settle_copies(&mut self, survey: &Survey) -> BTreeSet<usize> {
        self.displaced.keep_lost_entries(survey);
        let (displaced, mut linking) = (&self.displaced, BTreeSet::new());
        self.lost_parked.retain(|_, row| displaced.is_gone(survey, row.position));
        for (key, queue) in &mut self.queues {
            let links = std::mem::take(&mut queue.links);
            for link in links.iter().filter(|link| displaced.is_gone(survey, link.origin)) {
                let is_earlier = |it: &SurveyedSegment| it.layout.segment.end() <= link.position;
                linking.insert(survey.segments.partition_point(is_earlier));
                if !displaced.has_expired(survey, link.origin, *key, link.offset) {
                    queue.lost.push(link.offset..link.offset + 1);
                }
            }
        }
        linking
    }

    /// Notes the records of a segment that link lost payloads.
    fn relink(&mut self, survey: &Survey, number: usize) -> Result<(), StoreError> {
        let Some(surveyed) = survey.segments.get(number) else { return Ok(()) };
        let (segment, bytes) = (&surveyed.layout.segment, survey.mended(number)?);
        let (view, mut position) = (View { segment, bytes: &bytes }, segment.first());
        while let Some(header) = view.header(position) {
            let is_gone = |origin| self.displaced.is_gone(survey, origin);
            let area = without_lost_links(&header, view.body(&header), is_gone);
            self.relinked.extend(area.map(|area| (number, area)));
            position += header.record_len();
        }
        Ok(())
    }

    /// Returns the most offsets that a queue may have used since it was last seen.
    pub(super) fn unseen_max(&self, queue: QueueKey) -> u64 {
        let seen_at = self.queues.get(&queue).map_or(0, |queue| queue.seen_at);
        let later = self.unknown.iter().filter(|hole| hole.range.end > seen_at);
        later.map(|hole| hole.messages_max).sum()
    }

    fn apply(&mut self, survey: &Survey, position: u64, operation: Operation<'_>) {
        match operation {
            Operation::Put { keyspace, key, value } => self.set(survey, keyspace, key, Some(value)),
            Operation::Delete { keyspace, key } => self.set(survey, keyspace, key, None),
            Operation::Append { queue, offset, meta, payload } => {
                self.observe(survey, queue, position, offset).next = offset + 1;
                self.note_payload(queue, position, payload, meta.store_time_ms);
            }
            Operation::Park { keyspace, time_ms, queue, meta, payload } => {
                self.set(survey, keyspace, &ParkedMessage::key(time_ms, position), None);
                self.note_payload(queue, position, payload, meta.store_time_ms);
            }
            Operation::Link { queue, entry } => {
                let arrival = moved::position_key(moved::ARRIVAL, entry.position);
                self.set(survey, Keyspace::Moved, &arrival, None);
                let queue = self.observe(survey, queue, position, entry.offset);
                queue.next = entry.offset + 1;
                if survey.lacks(entry.position) {
                    let (origin, offset) = (entry.position, entry.offset);
                    queue.links.push(DisplacedLink { position, origin, offset });
                }
            }
            Operation::Copy { origin, queue, payload, is_damaged, .. } => {
                self.set(survey, Keyspace::Moved, &moved::position_key(moved::COPY, origin), None);
                self.displaced.note_copy(origin, position);
                if !is_damaged {
                    self.samples.insert(queue.topic, (position, payload.len()));
                }
            }
            Operation::Trim { queue, min, next } => {
                let queue = self.observe(survey, queue, position, next);
                (queue.min, queue.trimmed_at) = (queue.min.max(min), position);
            }
            Operation::DropTopic { topic } => {
                self.queues.retain(|queue, _| queue.topic != topic);
                self.samples.remove(&topic);
                self.gone_topics.insert(topic);
            }
            Operation::Start { position } => self.displaced.note_start(position),
        }
    }

    fn set(&mut self, survey: &Survey, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) {
        if self.is_past_index {
            self.newer_keys.insert((keyspace, key.to_vec()));
        }
        if keyspace == Keyspace::Topic {
            match value {
                Some(value) => self.topics.insert(key.to_vec(), value.to_vec()),
                None => self.topics.remove(key),
            };
        }
        if keyspace == Keyspace::Moved {
            self.displaced.set_row(survey, key, value);
        }
        if ParkedMessage::KEYSPACES.contains(&keyspace)
            && ParkedMessage::position(key).is_some_and(|position| survey.lacks(position))
        {
            match value.and_then(|value| ParkedMessage::read(key, value)) {
                Some(row) => self.lost_parked.insert((keyspace, key.to_vec()), row),
                None => self.lost_parked.remove(&(keyspace, key.to_vec())),
            };
        }
    }

    fn note_payload(&mut self, queue: QueueKey, position: u64, payload: &[u8], time_ms: i64) {
        self.samples.insert(queue.topic, (position, payload.len()));
        if self.unknown.first().is_some_and(|hole| position < hole.range.start) {
            self.known_until_ms = Some(time_ms);
        }
    }

    /// Notes that the next offset of a queue was `next` at `position`.
    fn observe(
        &mut self,
        survey: &Survey,
        key: QueueKey,
        position: u64,
        next: u64,
    ) -> &mut QueueTally {
        let queue = self.queues.entry(key).or_default();
        if next > queue.next {
            let later = survey.holes.partition_point(|hole| hole.range.end <= queue.seen_at);
            // Without a hole, an earlier repair has skipped these offsets.
            if survey.holes.get(later).is_some_and(|hole| hole.range.start < position) {
                queue.lost.push(queue.next..next);
            }
            queue.next = next;
        }
        queue.seen_at = position;
        queue
    }

    /// Takes over what the index knows.
    fn adopt(&mut self, survey: &Survey, old: &OldIndex) -> Result<(), StoreError> {
        let mut topics = HashSet::new();
        for (key, min, next) in load_queues(&old.index)?.all_bounds() {
            let queue = self.observe(survey, key, old.position, next);
            (queue.min, queue.trimmed_at) = (queue.min.max(min), old.position);
            topics.insert(key.topic);
        }
        self.dropped = self.queues.keys().map(|queue| queue.topic).collect();
        self.dropped.retain(|topic| !topics.contains(topic));
        self.queues.retain(|queue, _| topics.contains(&queue.topic));
        self.samples.retain(|topic, _| !self.dropped.contains(topic));
        self.topics.clear();
        self.lost_parked.clear();
        self.displaced.clear_rows();
        for keyspace in [Keyspace::Topic, Keyspace::Timer, Keyspace::Half, Keyspace::Moved] {
            let prefix = rows::index::user_key(keyspace, &[]);
            old.index.visit(&prefix, &prefix, |key, value| {
                self.set(survey, keyspace, key.get(prefix.len()..)?, Some(value));
                Some(true)
            })?;
        }
        self.is_past_index = true;
        Ok(())
    }
}

/// Returns a record as an area without its links to lost payloads, if it has any.
fn without_lost_links(
    header: &Header,
    body: &[u8],
    is_gone: impl Fn(u64) -> bool,
) -> Option<DamagedArea> {
    let is_lost = |operation: Operation<'_>| match operation {
        Operation::Link { entry, .. } => is_gone(entry.position),
        _ => false,
    };
    Operations::new(body).find(|stored| is_lost(stored.operation))?;
    let kept = Operations::new(body).filter(|stored| !is_lost(stored.operation));
    let saved = kept.map(|stored| {
        let start = header.position + (HEADER + stored.at) as u64;
        start..start + stored.len()
    });
    let range = header.position..header.position + header.record_len();
    Some(DamagedArea { range, saved: saved.collect(), operations: None, may_have_rows: false })
}
