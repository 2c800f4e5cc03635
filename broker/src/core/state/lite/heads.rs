//! Appends messages to lite topics, and finds them again through the store's index by key.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;

use waybill_protocol::lite::validate_name;
use waybill_protocol::message::{peek_properties, properties, sys_flag};
use waybill_store::{Batch, Entry, KeyHash, Keyspace, QueueKey, StoreError};

use super::readers::Name;
use super::{is_parent, malformed};
use crate::core::ledger::LITE_QUEUE;
use crate::core::{Core, Send};
use crate::error::BrokerError;
use crate::rows::lite::{self as rows, Cursor, Head};
use crate::rows::topic::TopicInfo;

/// The changes to a parent's lite topics that the store may not show yet.
///
/// Writers also keep the counter of [`LITE_QUEUE`] locked until they have submitted their batch.
#[derive(Debug, Default)]
pub(crate) struct Heads {
    /// `None` stands for a lite topic that expires.
    pub(in crate::core) unwritten: HashMap<Name, Option<Head>>,
    /// The parent's offsets and the names that groups have not heard of, in order.
    arrivals: VecDeque<(u64, Name)>,
    /// The number of lite topics, once it has been read.
    pub(in crate::core) count: Option<u64>,
    /// No lite topic ends below this offset of the parent.
    pub(in crate::core) swept_below: u64,
}

/// Whether an append may create a lite topic beyond `maxLmqConsumeQueueNum`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum Quota {
    Enforced,
    /// The message was accepted long ago.
    Waived,
}

/// Checks the messages of a send to a parent, and returns the queue for them.
pub(in crate::core) fn queue_for(send: &Send) -> Result<u32, BrokerError> {
    if send.sys_flag & sys_flag::TRANSACTION == sys_flag::TRANSACTION_PREPARED {
        return Err(only_lite(&send.topic));
    }
    for message in &send.messages {
        let name = properties::get(&message.properties, properties::LITE_TOPIC);
        validate_name(name.ok_or_else(|| only_lite(&send.topic))?)
            .map_err(|error| BrokerError::Illegal(error.to_string()))?;
    }
    Ok(LITE_QUEUE)
}

/// Returns the error for a message of another type.
pub(in crate::core) fn only_lite(topic: &str) -> BrokerError {
    BrokerError::Illegal(format!(
        "topic {topic} has the type LITE: give each message a lite topic, and no delay or \
         transaction"
    ))
}

/// Returns the lite topic of a stored message.
pub(in crate::core) fn name_of(payload: &[u8]) -> Option<&str> {
    properties::get(peek_properties(payload).ok()?, properties::LITE_TOPIC)
}

pub(in crate::core) fn lite_queue(topic: u32) -> QueueKey {
    QueueKey { topic, queue: LITE_QUEUE }
}

impl Core {
    /// Rejects a message with a lite topic for an ordinary topic, where no subscriber would get it.
    ///
    /// The retries and dead letters of an ordinary group that reads a parent keep the property.
    pub(crate) fn check_lite_send(&self, send: &Send) -> Result<(), BrokerError> {
        let mut all = send.messages.iter().map(|message| &message.properties);
        if send.topic.starts_with('%')
            || self.catalog.topic(&send.topic).is_some_and(|topic| is_parent(&topic))
            || all.all(|raw| properties::get(raw, properties::LITE_TOPIC).is_none())
        {
            return Ok(());
        }
        Err(BrokerError::Illegal(format!(
            "topic {} has no lite topics; give it the type LITE, or send without the property {}",
            send.topic,
            properties::LITE_TOPIC
        )))
    }

    /// Adds to `batch` the rows for messages that it will append at `offset` and after.
    ///
    /// Does nothing for other topics than parents. The caller holds the queue's counter, and after
    /// a success must submit the batch with these messages.
    pub(in crate::core) fn join_lite_topics<'a>(
        &self,
        topic: &TopicInfo,
        (queue, offset): (u32, u64),
        payloads: impl IntoIterator<Item = &'a [u8]>,
        quota: Quota,
        batch: &mut Batch,
    ) -> Result<(), BrokerError> {
        if queue != LITE_QUEUE || !is_parent(topic) {
            return Ok(());
        }
        self.store.index_property(lite_queue(topic.id), properties::LITE_TOPIC);
        let (queues, last_ms) = (self.topic_queues(topic.id), self.date());
        let mut heads = queues.lite.lock();
        let before = self.count_in(topic.id, &mut heads)?;
        let (mut changed, mut count) = (BTreeMap::<&str, Head>::new(), before);
        for (last, payload) in (offset..).zip(payloads) {
            let Some(name) = name_of(payload).filter(|name| validate_name(name).is_ok()) else {
                continue;
            };
            let old = match changed.get(name) {
                Some(head) => Some(*head),
                None => self.latest_head(topic.id, name, &heads)?,
            };
            count += u64::from(old.is_none());
            let (first, sent) = old.map_or((last, 0), |old| (old.first, old.count));
            changed.insert(name, Head { first, last, count: sent + 1, last_ms });
        }
        if count > before {
            self.check_quota(topic, count, quota)?;
            set_count(topic.id, count, &mut heads, batch);
        }
        let mut changed: Vec<_> = changed.into_iter().collect();
        changed.sort_unstable_by_key(|(_, head)| head.last);
        for (name, head) in changed {
            batch.put(Keyspace::Lite, &rows::head_key(topic.id, name), &head.value());
            let name = Name::from(name);
            heads.arrivals.push_back((head.last, Name::clone(&name)));
            heads.unwritten.insert(name, Some(head));
        }
        Ok(())
    }

    fn check_quota(&self, topic: &TopicInfo, count: u64, quota: Quota) -> Result<(), BrokerError> {
        let config = self.config.load();
        let max = config.max_lmq_consume_queue_num;
        if quota == Quota::Waived || !config.enable_lmq_quota || count <= max {
            return Ok(());
        }
        self.metrics.lite_refused();
        Err(BrokerError::LiteTopicQuota(format!(
            "topic {} may have {max} lite topics on this broker; raise maxLmqConsumeQueueNum, or \
             let idle ones expire (lite.topic.expiration)",
            topic.config.topic_name
        )))
    }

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
