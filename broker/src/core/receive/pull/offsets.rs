//! Offsets: queue bounds, lookup by store time, and the commits of pull consumers.

use waybill_protocol::names::RETRY_PREFIX;

use crate::core::ledger::LedgerChange;
use crate::core::receive::Receiver;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::offset;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Keyspace, QueueKey};

/// Time in which a running consumer finds a new queue: a route refresh and a rebalance.
const NEW_QUEUE_MS: i64 = 60_000;

/// The source of a commit, which decides whether it may move the position back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Committer {
    /// A push consumer, which never goes back.
    Follower,
    /// A pull consumer, whose application may choose a lower offset. It may repeat an old commit.
    Seeker,
    /// The application of a pull consumer, which has just chosen the offset.
    Application,
}

impl Receiver {
    /// Finds an offset by store time, within the bounds of the queue.
    ///
    /// Returns the first message stored at or after `time_ms` or, with `upper`, the last one stored
    /// at or before it.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], or the store is unreadable.
    pub fn search_offset(
        &self,
        topic: &str,
        queue: u32,
        time_ms: i64,
        upper: bool,
    ) -> Result<u64, BrokerError> {
        let key = QueueKey { topic: self.state.topic(topic)?.id, queue };
        if !upper {
            return Ok(self.state.offset_at(key, time_ms)?);
        }
        let behind = self.state.offset_at(key, time_ms.saturating_add(1))?;
        Ok(behind.saturating_sub(1).max(self.state.store.bounds(key).0))
    }

    /// Returns the store time of a queue's oldest message, or `None` for an empty queue.
    ///
    /// # Errors
    /// See [`Receiver::search_offset`].
    pub fn earliest_store_time(&self, topic: &str, queue: u32) -> Result<Option<i64>, BrokerError> {
        let key = QueueKey { topic: self.state.topic(topic)?.id, queue };
        Ok(self.state.entry(key, self.state.store.bounds(key).0)?.map(|entry| entry.store_time_ms))
    }

    /// Returns whether a queue has all its messages, and may be new to a running consumer.
    pub(crate) fn is_new_queue(&self, topic: &str, queue: u32) -> Result<bool, BrokerError> {
        let is_recent = |stored_ms: i64| self.state.date().saturating_sub(stored_ms) < NEW_QUEUE_MS;
        Ok(self.bounds(topic, queue)?.0 == 0
            && self.earliest_store_time(topic, queue)?.is_none_or(is_recent))
    }

    /// Starts a group at the end of each queue that it has never read, except in new queues.
    pub(crate) async fn start_at_end(&self, group: &str, name: &str) -> Result<(), BrokerError> {
        let topic = self.state.catalog.topic(name).filter(|_| !name.starts_with(RETRY_PREFIX));
        let Some(topic) = topic else { return Ok(()) };
        let group = self.state.group_to_read(group, name).await?;
        crate::core::state::lite::check_plain(&group, name)?;
        self.state.store.admit(Admit::State)?;
        let group_topic = self.state.open_group_topic(&group, &topic)?;
        let Some(mut ledger) = group_topic.open_ledger() else { return Ok(()) };
        for queue in 0..u32::try_from(topic.config.read_queue_nums).unwrap_or(0) {
            if ledger.committed(queue).is_none() {
                // Recording the start of a new queue keeps it from ageing into an old one.
                let is_new = self.is_new_queue(name, queue)?;
                let start = if is_new { 0 } else { self.bounds(name, queue)?.1 };
                let mut changes = Vec::new();
                self.state.mark_unread_skipped(&group_topic, &ledger, (queue, start));
                ledger.commit(self.state.now(), queue, start, &mut changes);
                self.submit_position(&group_topic, queue, &changes);
            }
        }
        Ok(())
    }

    /// Returns a queue's first offset and one past its last.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`].
    pub fn bounds(&self, topic: &str, queue: u32) -> Result<(u64, u64), BrokerError> {
        let topic = self.state.topic(topic)?;
        Ok(self.state.store.bounds(QueueKey { topic: topic.id, queue }))
    }

    /// Returns the offset below which a group is done, or `None` if it never read the queue.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], [`BrokerError::GroupNotFound`], or the store is unreadable.
    pub fn consumer_offset(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
    ) -> Result<Option<u64>, BrokerError> {
        let (group, topic) = (self.state.group(group)?, self.state.topic(topic)?);
        let legacy =
            self.state.store.get(Keyspace::Offset, &offset::key(group.id, topic.id, queue))?;
        if let Some(offset) = legacy.and_then(|value| offset::read(&value)) {
            return Ok(Some(offset));
        }
        Ok(self
            .state
            .find_group_topic(group.id, topic.id)
            .and_then(|group_topic| group_topic.open_ledger()?.start_offset(queue)))
    }

    /// Acknowledges all messages below `offset`. The store's next barrier makes that durable.
    ///
    /// # Errors
    /// The group, topic or queue does not exist, the offset lies beyond the end of the queue, or
    /// the store rejects writes.
    pub fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        offset: u64,
    ) -> Result<(), BrokerError> {
        self.commit_position((group, topic, queue), offset, Committer::Follower).map(drop)
    }

    /// Like [`Receiver::commit_offset`], and returns the group's position afterwards.
    pub(crate) fn commit_position(
        &self,
        (group, topic, queue): (&str, &str, u32),
        offset: u64,
        by: Committer,
    ) -> Result<u64, BrokerError> {
        let (group, topic) = (self.state.group(group)?, self.state.topic(topic)?);
        check_read_queue(&topic, queue)?;
        let (_, end) = self.state.store.bounds(QueueKey { topic: topic.id, queue });
        if offset > end {
            return Err(BrokerError::InvalidParameter(format!(
                "commitOffset is {offset}, but queue {queue} ends at {end}"
            )));
        }
        self.state.store.admit(Admit::State)?;
        let legacy_key = offset::key(group.id, topic.id, queue);
        let has_legacy = self.has_legacy_offsets
            && self.state.store.get(Keyspace::Offset, &legacy_key)?.is_some();
        let group_topic = self.state.open_group_topic(&group, &topic)?;
        let deleted = || BrokerError::TopicNotFound(topic.config.topic_name.clone());
        let mut ledger = group_topic.open_ledger().ok_or_else(deleted)?;
        let mut changes = Vec::new();
        if by == Committer::Application {
            ledger.expect_choice(queue);
        }
        if by != Committer::Follower {
            ledger.commit_chosen(self.state.now(), queue, offset, &mut changes);
        } else {
            ledger.commit(self.state.now(), queue, offset, &mut changes);
        }
        self.submit_position(&group_topic, queue, &changes);
        if has_legacy {
            self.state.store.clean_up(Keyspace::Offset, [legacy_key]);
        }
        Ok(ledger.committed(queue).unwrap_or(offset))
    }

    /// Submits the changes of a pull or commit. The caller holds the ledger's lock.
    pub(crate) fn submit_position(
        &self,
        group_topic: &GroupTopic,
        queue: u32,
        changes: &[LedgerChange],
    ) {
        for part in changes.chunks(self.state.rows_at_once()) {
            let mut batch = Batch::new();
            record_changes(&mut batch, group_topic.group, group_topic.topic, part);
            self.state.store.submit_lazily(batch);
            // The commit may have ended a claim.
            group_topic.waiters.wake_queue(queue);
        }
    }
}

/// Checks that consumers can read this queue of the topic.
pub(crate) fn check_read_queue(topic: &TopicInfo, queue: u32) -> Result<(), BrokerError> {
    if i64::from(queue) < i64::from(topic.config.read_queue_nums) {
        return Ok(());
    }
    let name = &topic.config.topic_name;
    Err(BrokerError::InvalidParameter(format!("{name} has no queue {queue}")))
}
