//! Deleting topics and consumer groups, with all state that refers to them.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tracing::{info, warn};
use waybill_protocol::remoting::turns::GroupLimits;

use super::Manager;
use crate::core::append::transactions::state::Transactions;
use crate::core::state::group_topic::{GroupTopic, LedgerSlot, lock_all};
use crate::error::BrokerError;
use crate::rows::filters;
use crate::rows::lease::{lease_key, progress_key};
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Keyspace, QueueKey};

impl Manager {
    /// Deletes a topic, its messages and all group state on it. A missing topic is not an error.
    ///
    /// # Errors
    /// The store rejects writes.
    pub async fn delete_topic(&self, name: &str) -> Result<(), BrokerError> {
        self.delete_topic_if(name, false).await
    }

    /// Deletes a topic only if it has no messages, including delayed and half messages.
    ///
    /// A concurrent send either prevents the deletion or is rejected, so no accepted message is
    /// lost.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotEmpty`], or the store rejects writes.
    pub async fn delete_empty_topic(&self, name: &str) -> Result<(), BrokerError> {
        // The delayed messages of a shipment count only once they are committed.
        let _no_arrival = self.pause_arrivals().await?;
        self.delete_topic_if(name, true).await
    }

    async fn delete_topic_if(&self, name: &str, only_empty: bool) -> Result<(), BrokerError> {
        self.state.store.admit(Admit::Deletion)?;
        let Some(topic) = self.state.catalog.topic(name) else { return Ok(()) };
        let commit = {
            let mut batch = Batch::new();
            let mut group_topics = self.state.topic_queues(topic.id).group_topics();
            group_topics.sort_by_key(|group_topic| group_topic.group);
            let mut slots = lock_all(&group_topics);
            let mut writer = self.state.catalog.writer();
            // Check again under the locks: a new topic of the same name has different ledgers.
            let topic = match self.state.catalog.topic(name) {
                Some(now) if now.id == topic.id => now,
                Some(_another) => {
                    return Err(BrokerError::Busy(format!(
                        "{name} was replaced by another topic just now, try again"
                    )));
                }
                None => return Ok(()),
            };
            // Keep all three locks until the topic has left the catalog, so that check and deletion
            // are atomic.
            let transactions = only_empty.then(|| self.append.transactions.lock());
            let mut redriven = self.state.redrive_marks.edit();
            let counters = if only_empty { self.counters_of(&topic) } else { Vec::new() };
            let ends: Vec<_> = counters.iter().map(|counter| counter.lock()).collect();
            if let Some(transactions) = &transactions {
                let ends: Vec<u64> = ends.iter().map(|end| **end).collect();
                // A leased message may lie below its queue's bounds.
                let has_open = slots.iter().any(|slot| slot.ledger.iter().next().is_some());
                if has_open || self.has_messages(&topic, &ends, transactions) {
                    return Err(BrokerError::TopicNotEmpty(name.to_owned()));
                }
            }
            if writer.delete_topic(name, &mut batch).is_none() {
                return Ok(());
            }
            for (group_topic, slot) in group_topics.iter().zip(&mut slots) {
                self.forget(group_topic, slot, &mut batch);
            }
            redriven.forget(topic.id, &mut batch);
            let commit = self.state.store.submit(batch);
            self.forget_leases(&group_topics, &slots);
            let leased: usize =
                slots.iter().map(|slot| slot.ledger.live(self.state.now()).count()).sum();
            if leased > 0 {
                self.state.metrics.leases_of_deleted(leased as u64);
                warn!(topic = name, messages = leased, "the deleted topic had leased messages");
            }
            commit
        };
        self.forget_late(|group_topic| group_topic.topic == topic.id);
        // A pull that slept on would keep its offset, and skip messages of a new topic of this name.
        if let Some(queues) = self.state.topics.write().remove(&topic.id) {
            queues.wake_all_pulls();
        }
        let groups: Vec<_> = self.state.catalog.groups();
        self.state
            .metrics
            .topic_deleted(name, groups.iter().map(|group| group.config.group_name.as_str()));
        commit.await?;
        self.state.store.drop_topic(topic.id).await?;
        self.append.forget_delayed(topic.id).await?;
        info!(topic = name, "topic deleted");
        Ok(())
    }

    /// Returns the counters of all queues of a topic.
    pub(super) fn counters_of(&self, topic: &TopicInfo) -> Vec<Arc<Mutex<u64>>> {
        let queues = topic.config.read_queue_nums.max(topic.config.write_queue_nums);
        self.state
            .topic_queues(topic.id)
            .counters(u32::try_from(queues).unwrap_or(0), &self.state.store)
    }

    /// Returns whether a topic has messages. `ends` are the queue counters, locked by the caller.
    fn has_messages(&self, topic: &TopicInfo, ends: &[u64], transactions: &Transactions) -> bool {
        let bounds = |queue| self.state.store.bounds(QueueKey { topic: topic.id, queue });
        (0..).zip(ends).any(|(queue, end)| *end > bounds(queue).0)
            || self.append.delayed(topic) > 0
            || transactions.iter().any(|half| half.queue.topic == topic.id)
    }

    /// Deletes a consumer group with its leases and progress. A missing group is not an error.
    ///
    /// # Errors
    /// The store rejects writes.
    pub async fn delete_group(&self, name: &str) -> Result<(), BrokerError> {
        self.state.store.admit(Admit::Deletion)?;
        let Some(group) = self.state.catalog.group(name) else { return Ok(()) };
        let commit = {
            let mut batch = self.record_deletion(&group)?;
            let group_topics = self.state.group_topics_of(group.id);
            let mut slots = lock_all(&group_topics);
            let mut writer = self.state.catalog.writer();
            if writer.delete_group(name, &mut batch).is_none() {
                return Ok(());
            }
            for (group_topic, slot) in group_topics.iter().zip(&mut slots) {
                self.forget(group_topic, slot, &mut batch);
                self.state.topic_queues(group_topic.topic).remove_group_topic(group.id);
            }
            let commit = self.state.store.submit(batch);
            self.forget_leases(&group_topics, &slots);
            commit
        };
        self.forget_late(|group_topic| group_topic.group == group.id);
        let topics: Vec<_> = self.state.catalog.topics();
        self.state.subscribed.lock().remove(&group.id);
        self.state.members.lock().inferred.forget_group(&group.config.group_name);
        self.receive.limits_changed(group.id, GroupLimits::default());
        self.state
            .metrics
            .group_deleted(name, topics.iter().map(|topic| topic.config.topic_name.as_str()));
        commit.await?;
        info!(group = name, "consumer group deleted");
        Ok(())
    }

    /// Closes a ledger against further writes and deletes its progress and its filters.
    pub(in crate::core) fn forget(
        &self,
        group_topic: &Arc<GroupTopic>,
        slot: &mut LedgerSlot,
        batch: &mut Batch,
    ) {
        self.state.ledgers.write().remove(&(group_topic.group, group_topic.topic));
        slot.closed = true;
        for (queue, _) in slot.ledger.progress() {
            let key = progress_key(group_topic.group, group_topic.topic, queue);
            batch.delete(Keyspace::Progress, &key);
            batch.delete(Keyspace::Offset, &key);
        }
        if group_topic.filters.has_row() {
            batch.delete(Keyspace::Meta, &filters::key(group_topic.group, group_topic.topic));
        }
        group_topic.waiters.wake_all();
    }

    /// Closes ledgers that a concurrent receive opened just before the deletion.
    ///
    /// No new ledger can be opened once the catalog entry is gone.
    fn forget_late(&self, is_deleted: impl Fn(&GroupTopic) -> bool) {
        let mut late: Vec<_> = self
            .state
            .ledgers
            .read()
            .values()
            .filter(|group_topic| is_deleted(group_topic))
            .cloned()
            .collect();
        late.sort_by_key(|group_topic| (group_topic.group, group_topic.topic));
        let mut batch = Batch::new();
        let mut slots = lock_all(&late);
        for (group_topic, slot) in late.iter().zip(&mut slots) {
            self.forget(group_topic, slot, &mut batch);
            self.state.topic_queues(group_topic.topic).remove_group_topic(group_topic.group);
        }
        // If this fails, the core is rebuilt, which removes leftover rows.
        drop(self.state.submit_if_changed(batch));
        self.forget_leases(&late, &slots);
    }

    /// Deletes the leases of closed ledgers.
    ///
    /// This may take several batches. After a crash, the next start removes the rest.
    fn forget_leases(
        &self,
        group_topics: &[Arc<GroupTopic>],
        slots: &[MutexGuard<'_, LedgerSlot>],
    ) {
        for (group_topic, slot) in group_topics.iter().zip(slots) {
            let key =
                |(queue, offset, _)| lease_key(group_topic.group, group_topic.topic, queue, offset);
            self.state.store.clean_up(Keyspace::Lease, slot.ledger.iter().map(key));
            let lanes = slot.ledger.lane_rows();
            let lanes =
                lanes.map(|(queue, row)| row.key(group_topic.group, group_topic.topic, queue));
            self.state.store.clean_up(Keyspace::Lane, lanes);
        }
    }
}
