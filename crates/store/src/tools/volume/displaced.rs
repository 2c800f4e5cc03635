//! Follows the copies of messages, to tell which of those that left their place are lost.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use super::survey::Survey;
use crate::rows::moved::{self, ArrivalRow, CopyRow};
use crate::rows::{QueueKey, u64_at};

/// What the log and the index say about moved messages. Ask only after the whole log was read.
#[derive(Debug, Default)]
pub(super) struct Displaced {
    /// The origins of the entry rows whose payloads are not in place, by queue and offset.
    pub(super) entries: BTreeMap<(QueueKey, u64), u64>,
    /// The position of the latest intact copy, by origin.
    copies: HashMap<u64, u64>,
    /// The origins of the copies that are known to be lost.
    lost_copies: HashSet<u64>,
    /// The lower bounds that consumers see, where they are not those of the blocks.
    bounds: HashMap<QueueKey, u64>,
    /// The declared start of the log. Files before it are about to be removed.
    start: u64,
}

impl Displaced {
    pub(super) fn note_copy(&mut self, origin: u64, position: u64) {
        self.copies.insert(origin, position);
    }

    pub(super) fn note_start(&mut self, position: u64) {
        self.start = self.start.max(position);
    }

    /// Follows a change of a row in keyspace Moved.
    pub(super) fn set_row(&mut self, survey: &Survey, key: &[u8], value: Option<&[u8]>) {
        let number = key.last_chunk().copied().map(u64::from_be_bytes);
        if let Some(at) = moved::queue_of(moved::ENTRY, key).zip(number) {
            let origin = value.and_then(|it| moved::read_entry(key, it)).map(|it| it.position);
            match origin.filter(|origin| survey.lacks(*origin)) {
                Some(origin) => self.entries.insert(at, origin),
                None => self.entries.remove(&at),
            };
        } else if let Some(queue) = moved::queue_of(moved::BOUND, key) {
            match value.and_then(|value| u64_at(value, 0)) {
                Some(bound) => self.bounds.insert(queue, bound),
                None => self.bounds.remove(&queue),
            };
        } else if let (Some(&moved::COPY), Some(origin)) = (key.first(), number) {
            match value {
                Some(value) if self.is_void(survey, key, value) => {
                    self.lost_copies.insert(origin);
                }
                Some(_) => {}
                None => {
                    self.copies.remove(&origin);
                }
            }
        }
    }

    /// Forgets the rows that an index replaces. Only the log shows which copies are intact.
    pub(super) fn clear_rows(&mut self) {
        self.entries.clear();
        self.bounds.clear();
    }

    /// Returns the lower bound of a queue, if a row has it.
    pub(super) fn bound(&self, queue: QueueKey) -> Option<u64> {
        self.bounds.get(&queue).copied()
    }

    /// Returns for each queue the offsets from its first moved message to its last.
    pub(super) fn spans(&self) -> BTreeMap<QueueKey, Range<u64>> {
        let mut spans = BTreeMap::new();
        for (queue, offset) in self.entries.keys() {
            spans.entry(*queue).or_insert(*offset..*offset).end = offset.saturating_add(1);
        }
        spans
    }

    /// Reduces [`Self::entries`] to those whose payloads are gone.
    pub(super) fn keep_lost_entries(&mut self, survey: &Survey) {
        let mut entries = std::mem::take(&mut self.entries);
        entries.retain(|_, origin| self.is_gone(survey, *origin));
        self.entries = entries;
    }

    /// Returns true if the repaired store cannot read the message at `origin`.
    pub(super) fn is_gone(&self, survey: &Survey, origin: u64) -> bool {
        // A copy stands in for its message only once the log starts after the origin.
        let has_left = origin < self.start || survey.precedes_log(origin);
        let is_copied = || self.copies.get(&origin).is_some_and(|copy| *copy >= self.start);
        survey.lacks(origin) && !(has_left && is_copied())
    }

    /// Returns true if retention, and not the damage, has taken the payload of an entry.
    pub(super) fn has_expired(
        &self,
        survey: &Survey,
        origin: u64,
        queue: QueueKey,
        offset: u64,
    ) -> bool {
        self.bounds.get(&queue).is_some_and(|bound| offset < *bound)
            && !survey.is_lost(origin)
            && !self.lost_copies.contains(&origin)
    }

    /// Returns true if a row of keyspace Moved leads to a lost copy, or pins a lost message.
    pub(super) fn is_void(&self, survey: &Survey, key: &[u8], value: &[u8]) -> bool {
        match key.first().copied() {
            Some(moved::COPY) => {
                CopyRow::read(key, value).is_some_and(|row| survey.is_lost(row.position))
            }
            Some(moved::ARRIVAL) => {
                ArrivalRow::read(key, value).is_some_and(|row| self.is_gone(survey, row.origin))
            }
            _ => false,
        }
    }
}
