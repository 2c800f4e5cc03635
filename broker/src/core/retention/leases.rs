//! Coordinates retention with leases, and applies per-topic retention times.

use std::collections::HashMap;
use std::sync::Arc;

use super::Retainer;
use super::pins::PinScope;
use crate::core::append::transactions::GIVEN_UP_TOPIC;
use crate::core::state::catalog::reserved_hours;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::meta::Uptime;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Commit, QueueKey, QueuePins, StoreError};

/// Number of queue entries read at a time.
const ENTRIES: usize = 256;

impl Retainer {
    /// Marks unpinned messages below these offsets as done for all present and future groups.
    pub(super) async fn raise_floor(
        &self,
        mins: &HashMap<QueueKey, u64>,
        keep: PinScope,
    ) -> Result<(), BrokerError> {
        let unread = self.count_unread(mins, keep).await?;
        self.end_messages(mins, keep).await?;
        self.report_dropped(&unread);
        Ok(())
    }

    /// Like [`Self::raise_floor`], but does not report unfinished messages as lost.
    pub(super) async fn end_messages(
        &self,
        mins: &HashMap<QueueKey, u64>,
        keep: PinScope,
    ) -> Result<(), BrokerError> {
        let mut of_topic: HashMap<u32, Vec<(u32, u64)>> = HashMap::new();
        for (key, min) in mins {
            of_topic.entry(key.topic).or_default().push((key.queue, *min));
        }
        // Raise the floor before visiting the ledgers, so that a new ledger starts above it.
        self.state.floor.raise(mins, &self.state.store);
        for group_topic in self.group_topics() {
            let Some(mins) = of_topic.get(&group_topic.topic) else { continue };
            self.state.store.admit(Admit::Deletion)?;
            if let Some(commit) = self.raise_ledger_floor(&group_topic, mins, keep) {
                commit.await?;
            }
        }
        Ok(())
    }

    fn raise_ledger_floor(
        &self,
        group_topic: &GroupTopic,
        mins: &[(u32, u64)],
        keep: PinScope,
    ) -> Option<Commit> {
        let mut ledger = group_topic.open_ledger()?;
        let (now, mut changes) = (self.state.now(), Vec::new());
        // Another group may keep these messages. The last space of a disk is for deletions.
        let has_space = self.state.store.admit(Admit::State).is_ok();
        for min in mins.iter().filter(|_| has_space) {
            self.state.mark_unread_skipped(group_topic, &ledger, *min);
        }
        ledger.raise_floor(now, mins, self.pinned_rows(group_topic, now, keep), &mut changes);
        if has_space {
            self.state.mark_rows_skipped(group_topic, &changes);
        }
        self.settle.submit_if_any(group_topic, &changes)
    }

    /// Trims unleased messages older than their topic's `reserve.time` and returns their number.
    ///
    /// Their bytes stay in the log until the segment is dropped.
    pub(crate) async fn apply_topic_retention(&self, uptime: &Uptime) -> Result<u64, BrokerError> {
        let mut messages = 0;
        for topic in self.state.catalog.topics() {
            let own_ms = reserved_hours(&topic.config).map(|it| it.saturating_mul(3_600_000));
            if let Some(age_ms) = own_ms.into_iter().chain(self.state.keep_failed_ms(&topic)).min()
            {
                messages += self.drop_old_of_topic(&topic, age_ms, uptime).await?;
            }
        }
        Ok(messages)
    }

    async fn drop_old_of_topic(
        &self,
        topic: &TopicInfo,
        age_ms: i64,
        uptime: &Uptime,
    ) -> Result<u64, BrokerError> {
        let is_old = |stored_ms| uptime.age_ms(stored_ms) > age_ms;
        let queues = topic.config.read_queue_nums.max(topic.config.write_queue_nums);
        self.find_unread_name(topic).await?;
        let mut mins = HashMap::new();
        let mut pins = self.pins_of(topic, PinScope::Waiting);
        if self.outlasts_time(topic) {
            self.pin_failed(topic, &mut pins);
        }
        for queue in 0..u32::try_from(queues).unwrap_or(0) {
            let key = QueueKey { topic: topic.id, queue };
            let unread = pins.get(&key).and_then(QueuePins::bound).unwrap_or(u64::MAX);
            let young = self.first_younger(key, is_old).await?.min(unread);
            if young > self.state.store.bounds(key).0 {
                mins.insert(key, young);
            }
        }
        if mins.is_empty() {
            return Ok(0);
        }
        self.raise_floor(&mins, PinScope::Waiting).await?;
        for (key, pins) in self.pins_of(topic, PinScope::All) {
            // The messages below the bound have moved, and stay anyway.
            let low = self.state.store.bounds(key).0;
            let first = pins.offsets.into_iter().find(|offset| *offset >= low);
            if let Some((min, first)) = mins.get_mut(&key).zip(first) {
                *min = first.min(*min);
            }
        }
        let messages =
            mins.iter().map(|(key, min)| min.saturating_sub(self.state.store.bounds(*key).0)).sum();
        self.state.store.trim(mins).await?;
        Ok(messages)
    }

    /// Returns the offset of the first message in a queue that is not old.
    async fn first_younger(
        &self,
        key: QueueKey,
        is_old: impl Fn(i64) -> bool,
    ) -> Result<u64, StoreError> {
        let (mut at, next) = self.state.store.bounds(key);
        while at < next {
            let entries = self.state.store.entries(key, at, ENTRIES)?;
            let Some(last) = entries.last() else { break };
            if let Some(young) = entries.iter().find(|entry| !is_old(entry.store_time_ms)) {
                return Ok(young.offset);
            }
            at = last.offset + 1;
            tokio::task::yield_now().await;
        }
        Ok(at)
    }

    /// Returns the lowest log position of a given-up half message that has not moved.
    ///
    /// It can outlive its own topic, and older versions noted no arrival for it.
    pub(crate) fn lowest_given_up(&self) -> Result<Option<u64>, StoreError> {
        let Some(topic) = self.state.catalog.topic(GIVEN_UP_TOPIC) else { return Ok(None) };
        let key = QueueKey { topic: topic.id, queue: 0 };
        let (mut at, next) = self.state.store.bounds(key);
        let start = self.state.store.segments().first().map_or(0, |first| first.base);
        let mut lowest = None;
        while at < next {
            let entries = self.state.store.entries(key, at, ENTRIES)?;
            let Some(last) = entries.last() else { break };
            let positions = entries.iter().map(|entry| entry.position);
            lowest = positions.filter(|position| *position >= start).chain(lowest).min();
            at = last.offset + 1;
        }
        Ok(lowest)
    }

    fn group_topics(&self) -> Vec<Arc<GroupTopic>> {
        self.state.ledgers.read().values().cloned().collect()
    }
}
