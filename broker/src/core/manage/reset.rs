//! Resets a group's offsets in a topic, forwards or backwards.

use std::collections::BTreeMap;

use tracing::info;

use super::Manager;
use crate::core::ledger::{LedgerChange, QueuePosition};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::record::{record_changes, record_reset};
use crate::error::BrokerError;
use crate::rows::clients::reset_key;
use crate::rows::lease::{lease_key, progress_key};
use waybill_store::{Admit, Batch, Commit, Keyspace, QueueKey};

/// The target of a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTo {
    /// The end of the queue.
    Latest,
    /// The first message stored at or after this time, in milliseconds since 1970.
    Time(i64),
    /// An exact offset.
    Offset(u64),
    /// An exact offset that a client has committed. Readers with offsets of their own keep them.
    Commit(u64),
}

/// A request to reset a group's offsets on a topic.
#[derive(Debug, Clone)]
pub struct Reset {
    /// Consumer group.
    pub group: String,
    /// Topic.
    pub topic: String,
    /// One queue, or `None` for all readable queues.
    pub queue: Option<u32>,
    /// The target position.
    pub to: ResetTo,
}

impl Manager {
    /// Resets a group's position and returns the new offset of each queue.
    ///
    /// Open leases in these queues are dropped, and acks with their handles have no effect. A
    /// leased message is redelivered if it is at or after the new offset, and is done otherwise.
    /// The reset is atomic, even across a crash.
    ///
    /// # Errors
    /// The group, topic or queue does not exist, the offset is out of range, or the store rejects
    /// writes.
    pub async fn reset(&self, reset: &Reset) -> Result<BTreeMap<u32, u64>, BrokerError> {
        let (group, topic) = (self.state.group(&reset.group)?, self.state.topic(&reset.topic)?);
        crate::core::state::lite::check_plain(&group, &reset.topic)?;
        let read_queues = u32::try_from(topic.config.read_queue_nums).unwrap_or(0);
        let queues = match reset.queue {
            None => 0..read_queues,
            Some(queue) if queue < read_queues => queue..queue + 1,
            Some(queue) => {
                return Err(BrokerError::InvalidParameter(format!(
                    "{} has no queue {queue}",
                    reset.topic
                )));
            }
        };
        self.state.store.admit(Admit::State)?;
        let group_topic = self.state.open_group_topic(&group, &topic)?;
        let (offsets, commit) = {
            let gone = || BrokerError::TopicNotFound(reset.topic.clone());
            let mut ledger = group_topic.open_ledger().ok_or_else(gone)?;
            // Read the floor under the lock, so that any later raise also applies to this ledger.
            let offset = |queue| {
                Ok((queue, self.reset_offset(QueueKey { topic: topic.id, queue }, reset.to)?))
            };
            let offsets =
                queues.map(offset).collect::<Result<BTreeMap<u32, u64>, BrokerError>>()?;
            let (mut changes, now) = (Vec::new(), self.state.now());
            let mut first = Batch::new();
            for (queue, offset) in &offsets {
                let (key, awaited) =
                    (reset_key(group.id, topic.id, *queue), ledger.awaits_pull(*queue));
                // A client that commits may have worked on the messages.
                if !matches!(reset.to, ResetTo::Commit(_)) || !ledger.is_pulled(now) {
                    self.state.mark_unread_skipped(&group_topic, &ledger, (*queue, *offset));
                }
                ledger.reset(now, *queue, *offset, &mut changes);
                if matches!(reset.to, ResetTo::Commit(_)) {
                    ledger.attribute_reset_to_commit(*queue);
                }
                // A running pull consumer must follow, even if the broker restarts first.
                match (awaited, ledger.awaits_pull(*queue)) {
                    (_, true) => first.put(Keyspace::Meta, &key, &[]),
                    (true, false) => first.delete(Keyspace::Meta, &key),
                    (false, false) => {}
                }
            }
            self.state.mark_rows_skipped(&group_topic, &changes);
            let commit = self.submit_reset(&group_topic, first, &changes);
            self.state.forget_reset_notes(&group_topic, &ledger);
            for (queue, offset) in &offsets {
                self.state.replay_ends(&group_topic, (*queue, *offset))?;
            }
            (offsets, commit)
        };
        commit.await?;
        group_topic.waiters.wake_each_queue();
        let queues = self.state.topic_queues(topic.id);
        offsets.keys().for_each(|queue| queues.wake_pulls(*queue));
        info!(
            group = reset.group,
            topic = reset.topic,
            to = ?reset.to,
            ?offsets,
            "offsets were reset"
        );
        Ok(offsets)
    }

    /// Submits a reset, in several batches if it drops too many leases for one.
    ///
    /// The first batch then marks the reset as begun, which voids the queues' leases, and the last
    /// one completes it. The caller holds the ledger's lock throughout, so no other write comes in
    /// between and [`Manager::end_reset`] can finish the job after a crash.
    fn submit_reset(
        &self,
        group_topic: &GroupTopic,
        mut first: Batch,
        changes: &[LedgerChange],
    ) -> Commit {
        let GroupTopic { group, topic, .. } = group_topic;
        let moved = changes.iter().filter_map(|change| match change {
            LedgerChange::Progress(queue, progress) => Some((*queue, *progress)),
            _ => None,
        });
        for (queue, _) in moved.clone() {
            // A pull consumer's committed offset would override the new position.
            first.delete(Keyspace::Offset, &progress_key(*group, *topic, queue));
        }
        if changes.len() <= self.state.rows_max() {
            record_changes(&mut first, *group, *topic, changes);
            return self.state.store.submit(first);
        }
        let moved: Vec<(u32, QueuePosition)> = moved.collect();
        for (queue, progress) in &moved {
            record_reset(&mut first, *group, *topic, *queue, progress);
        }
        // Without the row of their property, the lanes are void too.
        let (properties, lanes): (Vec<LedgerChange>, Vec<LedgerChange>) = changes
            .iter()
            .filter(|it| matches!(it, LedgerChange::LaneProperty(..) | LedgerChange::Lane(..)))
            .partition(|it| matches!(it, LedgerChange::LaneProperty(..)));
        record_changes(&mut first, *group, *topic, &properties);
        // Waiting for the last batch is enough.
        drop(self.state.store.submit(first));
        drop(self.settle.submit_if_any(group_topic, &lanes));
        let void = changes.iter().filter_map(|change| match change {
            LedgerChange::Delete(queue, offset) => Some((*queue, *offset)),
            _ => None,
        });
        self.end_reset(*group, *topic, void, &moved)
    }

    /// Deletes the voided leases (queue, offset) in batches, the last of which completes the reset.
    pub(in crate::core) fn end_reset(
        &self,
        group: u32,
        topic: u32,
        void: impl Iterator<Item = (u32, u64)>,
        moved: &[(u32, QueuePosition)],
    ) -> Commit {
        let mut batch = Batch::new();
        for (number, (queue, offset)) in (1..).zip(void) {
            batch.delete(Keyspace::Lease, &lease_key(group, topic, queue, offset));
            if number % self.state.rows_at_once() == 0 {
                drop(self.state.store.submit(std::mem::take(&mut batch)));
            }
        }
        let done: Vec<LedgerChange> = moved
            .iter()
            .map(|(queue, progress)| LedgerChange::Progress(*queue, *progress))
            .collect();
        record_changes(&mut batch, group, topic, &done);
        self.state.store.submit(batch)
    }

    fn reset_offset(&self, key: QueueKey, to: ResetTo) -> Result<u64, BrokerError> {
        let (min, next) = self.state.floor.bounds(key, &self.state.store);
        match to {
            ResetTo::Latest => Ok(next),
            ResetTo::Time(time_ms) => Ok(self.state.offset_at(key, time_ms)?.max(min)),
            ResetTo::Offset(offset) | ResetTo::Commit(offset) if (min..=next).contains(&offset) => {
                Ok(offset)
            }
            ResetTo::Offset(offset) | ResetTo::Commit(offset) => {
                Err(BrokerError::InvalidParameter(format!(
                    "offset {offset} is outside the readable range of queue {}: {min} to {next}",
                    key.queue
                )))
            }
        }
    }
}
