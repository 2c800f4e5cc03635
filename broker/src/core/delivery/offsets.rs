//! Offsets by store time.

use crate::core::Core;
use crate::error::BrokerError;
use crate::rows::offset;
use crate::store::{Admit, Batch, Entry, Keyspace, QueueKey, StoreError};

impl Core {
    /// The first offset of a queue whose message was stored at `time_ms` or later; one past the highest if there is none. Senders that
    /// store at the same time may swap by as much as their writes took: then one of the neighbours is found.
    pub(in crate::core) fn offset_at(
        &self,
        key: QueueKey,
        time_ms: i64,
    ) -> Result<u64, StoreError> {
        self.first_after(key, |stored_ms| stored_ms < time_ms)
    }

    /// The first offset of a queue whose message was not stored early; one past the highest if there is none.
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

    /// The entry at an offset, or the first one behind it.
    pub(in crate::core) fn entry(
        &self,
        key: QueueKey,
        offset: u64,
    ) -> Result<Option<Entry>, StoreError> {
        Ok(self.store.entries(key, offset, 1)?.into_iter().next())
    }

    /// The offset of a queue by store time: the first message stored at `time_ms` or later, or with `upper` the last one stored then
    /// or earlier. Within the bounds of the queue.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], a store that cannot be read.
    pub fn search_offset(
        &self,
        topic: &str,
        queue: u32,
        time_ms: i64,
        upper: bool,
    ) -> Result<u64, BrokerError> {
        let key = QueueKey { topic: self.topic(topic)?.id, queue };
        if !upper {
            return Ok(self.offset_at(key, time_ms)?);
        }
        let behind = self.offset_at(key, time_ms.saturating_add(1))?;
        Ok(behind.saturating_sub(1).max(self.store.bounds(key).0))
    }

    /// When the oldest message of a queue was stored, milliseconds since 1970; `None` if it is empty.
    ///
    /// # Errors
    /// As [`Core::search_offset`].
    pub fn earliest_store_time(&self, topic: &str, queue: u32) -> Result<Option<i64>, BrokerError> {
        let key = QueueKey { topic: self.topic(topic)?.id, queue };
        Ok(self.entry(key, self.store.bounds(key).0)?.map(|entry| entry.store_time_ms))
    }

    /// Lowest offset and one past the highest of a queue.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`].
    pub fn bounds(&self, topic: &str, queue: u32) -> Result<(u64, u64), BrokerError> {
        let topic = self.topic(topic)?;
        Ok(self.store.bounds(QueueKey { topic: topic.id, queue }))
    }

    /// The offset below which a group is done: what a pull consumer committed, else what the group's ledger says.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], [`BrokerError::GroupNotFound`], a store that cannot be read.
    pub fn consumer_offset(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
    ) -> Result<Option<u64>, BrokerError> {
        let (group, topic) = (self.group(group)?, self.topic(topic)?);
        let committed =
            self.store.get(Keyspace::Offset, &offset::key(group.id, topic.id, queue))?;
        if let Some(offset) = committed.and_then(|value| offset::read(&value)) {
            return Ok(Some(offset));
        }
        Ok(self
            .find_group_topic(group.id, topic.id)
            .and_then(|group_topic| group_topic.open_ledger()?.committed(queue)))
    }

    /// Remembers the offset that a pull consumer commits. Key as of the group's progress; value: offset u64 big-endian.
    ///
    /// # Errors
    /// As [`Core::consumer_offset`].
    pub async fn set_consumer_offset(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        offset: u64,
    ) -> Result<(), BrokerError> {
        let (group, topic) = (self.group(group)?, self.topic(topic)?);
        if queue >= u32::try_from(topic.config.read_queue_nums).unwrap_or(0) {
            return Err(BrokerError::InvalidParameter(format!(
                "{} has no queue {queue}",
                topic.config.topic_name
            )));
        }
        self.store.admit(Admit::State)?;
        let mut batch = Batch::new();
        batch.put(
            Keyspace::Offset,
            &offset::key(group.id, topic.id, queue),
            &offset::value(offset),
        );
        self.store.submit(batch).await?;
        Ok(())
    }
}
