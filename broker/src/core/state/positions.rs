//! Finds stored messages by log position, offset or store time.

use std::sync::Arc;

use bytes::Bytes;
use waybill_protocol::message::{StoredMessage, properties};

use super::State;
use super::create::is_hidden;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Entry, Location, QueueKey, StoreError};

/// A message that was found.
#[derive(Debug, Clone)]
pub struct Match {
    /// Queue id.
    pub queue: u32,
    /// The message's entry in the queue.
    pub entry: Entry,
    /// The stored encoding.
    pub payload: Bytes,
}

/// A message with its topic and its location.
pub(in crate::core) type StoredAt = (Arc<TopicInfo>, Location, Bytes);

/// Number of queue entries fetched at a time.
pub(in crate::core) const CHUNK: u64 = 256;

impl State {
    /// Returns the message at a log position with its topic, if it is in a queue.
    ///
    /// # Errors
    /// The store is unreadable.
    pub async fn at_position(
        &self,
        position: u64,
    ) -> Result<Option<(Arc<TopicInfo>, Match)>, BrokerError> {
        Ok(match self.stored_at(position).await? {
            Some((topic, Location::Queued(key, entry), payload)) => {
                Some((topic, Match { queue: key.queue, entry, payload }))
            }
            _ => None,
        })
    }

    /// Returns the message at a position, if it is in the topic that it names itself.
    pub(in crate::core) async fn stored_at(
        &self,
        position: u64,
    ) -> Result<Option<StoredAt>, BrokerError> {
        // Read first, because indexing may finish during the call.
        let is_indexed = self.store.is_indexed(None);
        let Some((payload, location)) = self.located(position).await? else { return Ok(None) };
        let Ok(message) = StoredMessage::decode(&mut payload.clone()) else { return Ok(None) };
        let topic = self.catalog.topic(&message.topic);
        let Some(topic) = topic.filter(|_| !is_hidden(&message.topic)) else { return Ok(None) };
        let location = match location {
            None if !is_indexed => self.scan_for(&topic, &message, position).await?,
            location => location.filter(|location| location.queue().topic == topic.id),
        };
        Ok(location.map(|location| (topic, location, payload)))
    }

    /// Searches the queues for a message that an older version parked and then queued.
    async fn scan_for(
        &self,
        topic: &TopicInfo,
        message: &StoredMessage,
        position: u64,
    ) -> Result<Option<Location>, BrokerError> {
        let queues = u32::try_from(topic.config.read_queue_nums.max(topic.config.write_queue_nums))
            .unwrap_or(0);
        let sent_to = message.queue_id.cast_unsigned();
        // A delayed message enters its queue when due, possibly days after it was stored.
        let due_ms = properties::get(&message.properties, properties::TIMER_OUT_MS)
            .and_then(|due| due.parse().ok());
        let due_ms = due_ms.filter(|due_ms| *due_ms <= self.date());
        let since_ms =
            due_ms.map_or(message.store_timestamp, |due_ms| message.store_timestamp.max(due_ms));
        let mut budget = limits::QUERY_ENTRIES_MAX;
        for queue in std::iter::once(sent_to).chain((0..queues).filter(|queue| *queue != sent_to)) {
            let key = QueueKey { topic: topic.id, queue };
            // A message that was parked has a later time in its queue, so scan forwards.
            // Concurrent sends can be slightly out of time order, so start a little earlier.
            let mut at = self.offset_at(key, since_ms)?.saturating_sub(CHUNK / 2);
            while budget > 0 {
                let entries = self.store.entries(key, at, CHUNK as usize)?;
                let Some(last) = entries.last() else { break };
                at = last.offset + 1;
                budget = budget.saturating_sub(entries.len());
                tokio::task::yield_now().await;
                if let Some(entry) = entries.into_iter().find(|entry| entry.position == position) {
                    return Ok(Some(Location::Queued(key, entry)));
                }
            }
        }
        Ok(None)
    }

    /// Reads the message at a position, if there is one, and finds out where it is.
    pub(in crate::core) async fn located(
        &self,
        position: u64,
    ) -> Result<Option<(Bytes, Option<Location>)>, BrokerError> {
        let Some(payload) = self.found_body(self.probe_body(position).await)? else {
            return Ok(None);
        };
        Ok(Some((payload, self.store.locate(position)?)))
    }

    /// Returns the first offset stored at or after `time_ms`, or the end of the queue.
    ///
    /// Concurrent sends can be out of time order by the duration of a write, in which case the
    /// result may be a neighbouring offset.
    pub(in crate::core) fn offset_at(
        &self,
        key: QueueKey,
        time_ms: i64,
    ) -> Result<u64, StoreError> {
        self.first_after(key, |stored_ms| stored_ms < time_ms)
    }

    /// Returns the first offset whose store time fails `is_early`, or the end of the queue.
    pub(in crate::core) fn first_after(
        &self,
        key: QueueKey,
        is_early: impl Fn(i64) -> bool,
    ) -> Result<u64, StoreError> {
        let (mut low, mut high) = self.store.bounds(key);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.entry(key, middle)? {
                Some(entry) if entry.offset < high && is_early(entry.store_time_ms) => {
                    low = entry.offset + 1
                }
                _later => high = middle,
            }
        }
        Ok(low)
    }

    /// Returns the first entry at or after `offset`.
    pub(in crate::core) fn entry(
        &self,
        key: QueueKey,
        offset: u64,
    ) -> Result<Option<Entry>, StoreError> {
        Ok(self.store.entries(key, offset, 1)?.into_iter().next())
    }

    /// Like [`Self::entry`], but never returns a later entry.
    pub(in crate::core) fn entry_at(
        &self,
        key: QueueKey,
        offset: u64,
    ) -> Result<Option<Entry>, StoreError> {
        Ok(self.entry(key, offset)?.filter(|entry| entry.offset == offset))
    }
}
