//! The ends of lite topics, and their messages in the store's index by key.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use waybill_protocol::message::{peek_properties, properties};

use super::malformed;
use super::readers::Name;
use crate::core::ledger::LITE_QUEUE;
use crate::core::state::State;
use crate::error::BrokerError;
use crate::rows::lite::{self as rows, Cursor, Head};
use waybill_store::{Batch, Entry, KeyHash, Keyspace, QueueKey, StoreError};

/// The changes to a parent's lite topics that the store may not show yet.
///
/// Writers also keep the counter of [`LITE_QUEUE`] locked until they have submitted their batch.
#[derive(Debug, Default)]
pub(crate) struct Heads {
    /// `None` stands for a lite topic that expires.
    pub(in crate::core) unwritten: HashMap<Name, Option<Head>>,
    /// The parent's offsets and the names that groups have not heard of, in order.
    pub(in crate::core) arrivals: VecDeque<(u64, Name)>,
    /// The number of lite topics, once it has been read.
    pub(in crate::core) count: Option<u64>,
    /// No lite topic ends below this offset of the parent.
    pub(in crate::core) swept_below: u64,
    /// What retention has found at its last search.
    pub(in crate::core) first_unread: FirstUnread,
}

/// The oldest message of a parent that still awaits a group. By default, all do.
#[derive(Debug, Clone, Default)]
pub(in crate::core) struct FirstUnread {
    /// Its offset in the parent, or the parent's end.
    pub(in crate::core) offset: u64,
    /// The group that has yet to read it; empty if its lite topic has no reader.
    pub(in crate::core) group: String,
}

/// Returns the lite topic of a stored message.
pub(in crate::core) fn name_of(payload: &[u8]) -> Option<&str> {
    properties::get(peek_properties(payload).ok()?, properties::LITE_TOPIC)
}

pub(in crate::core) fn lite_queue(topic: u32) -> QueueKey {
    QueueKey { topic, queue: LITE_QUEUE }
}

impl State {
    /// Tells a parent's groups about the messages that have been committed since the last call.
    pub(in crate::core) fn announce_lite(&self, topic: u32) {
        let queues = self.topic_queues(topic);
        let (_, committed) = self.store.bounds(lite_queue(topic));
        // Locked throughout: once this returns, all groups know, whichever caller told them.
        let mut heads = queues.lite.lock();
        let ready = heads.arrivals.partition_point(|(offset, _)| *offset < committed);
        if ready == 0 {
            return;
        }
        let arrivals: Vec<_> = heads.arrivals.drain(..ready).collect();
        for (offset, name) in &arrivals {
            if heads.unwritten.get(name).copied().flatten().is_some_and(|it| it.last == *offset) {
                heads.unwritten.remove(name);
            }
        }
        for group_topic in queues.group_topics() {
            if let Some(state) = group_topic.lite.get() {
                let mut state = state.lock();
                arrivals.iter().for_each(|(_, name)| state.readers.offer(name));
                state.wake(&group_topic);
            }
        }
    }

    /// Returns the number of a parent's lite topics.
    pub(in crate::core) fn count_in(
        &self,
        topic: u32,
        heads: &mut Heads,
    ) -> Result<u64, BrokerError> {
        if let Some(count) = heads.count {
            return Ok(count);
        }
        let row = self.store.get(Keyspace::Lite, &rows::prefix(rows::COUNT, &[topic]))?;
        let count = row.map_or(Some(0), |row| rows::read_count(&row)).ok_or_else(malformed)?;
        Ok(*heads.count.insert(count))
    }

    /// Returns a lite topic as it is once all submitted batches are committed.
    pub(in crate::core) fn latest_head(
        &self,
        topic: u32,
        name: &str,
        heads: &Heads,
    ) -> Result<Option<Head>, BrokerError> {
        heads.unwritten.get(name).map_or_else(|| self.head(topic, name), |head| Ok(*head))
    }

    /// Returns a lite topic as it is committed, so that all its messages can be read.
    pub(in crate::core) fn head(
        &self,
        topic: u32,
        name: &str,
    ) -> Result<Option<Head>, BrokerError> {
        let row = self.store.get(Keyspace::Lite, &rows::head_key(topic, name))?;
        row.map(|row| Head::read(&row).ok_or_else(malformed)).transpose()
    }

    /// Returns up to `max` of a parent's lite topics, sorted, whose names follow `after`.
    pub(in crate::core) fn heads_after(
        &self,
        topic: u32,
        after: &str,
        max: usize,
    ) -> Result<Vec<(Name, Head)>, BrokerError> {
        let from = [rows::head_key(topic, after), vec![0]].concat();
        let to = rows::end_of(&rows::prefix(rows::HEAD, &[topic]));
        let page = self.store.range(Keyspace::Lite, &from, &to, max)?;
        let read = |key, value| Some((Name::from(rows::name_in(key)?), Head::read(value)?));
        page.iter().map(|(key, value)| read(key, value).ok_or_else(malformed)).collect()
    }

    /// Returns up to `max` messages of a name among the parent's offsets `range`, and the offset at
    /// which to go on. Rarely, one of them belongs to another name with the same hash.
    pub(in crate::core) fn lite_entries(
        &self,
        topic: u32,
        name: &str,
        range: Range<u64>,
        max: usize,
    ) -> Result<(Vec<Entry>, u64), StoreError> {
        let (queue, key) = (lite_queue(topic), KeyHash::of(name));
        let mut page =
            self.store.key_entries(queue, properties::LITE_TOPIC, key, range.start, max)?;
        page.entries.retain(|entry| entry.offset < range.end);
        Ok((page.entries, page.end.min(range.end)))
    }

    /// Moves a cursor past the messages that retention has dropped.
    pub(in crate::core) fn retained_from(
        &self,
        topic: u32,
        name: &str,
        head: &Head,
        cursor: Cursor,
    ) -> Result<Cursor, StoreError> {
        let (min, _) = self.floor.bounds(lite_queue(topic), &self.store);
        if cursor.parent >= min {
            return Ok(cursor);
        }
        let end = head.end().parent;
        let left = self.count_of_name(topic, name, min..end)?;
        Ok(Cursor { parent: min.min(end), offset: head.count.saturating_sub(left) })
    }

    /// Counts the messages of a name among these offsets of the parent.
    pub(in crate::core) fn count_of_name(
        &self,
        topic: u32,
        name: &str,
        offsets: Range<u64>,
    ) -> Result<u64, StoreError> {
        let (queue, key) = (lite_queue(topic), KeyHash::of(name));
        let (mut from, mut count) = (offsets.start, 0);
        while from < offsets.end {
            let range = from..offsets.end;
            let counts = self.store.key_counts(queue, properties::LITE_TOPIC, range, key, 1)?;
            count += counts.keys.iter().find(|it| it.key == key).map_or(0, |it| it.count);
            if counts.end <= from {
                break;
            }
            from = counts.end;
        }
        Ok(count)
    }
}

pub(in crate::core) fn set_count(topic: u32, count: u64, heads: &mut Heads, batch: &mut Batch) {
    heads.count = Some(count);
    batch.put(Keyspace::Lite, &rows::prefix(rows::COUNT, &[topic]), &rows::count_value(count));
}
