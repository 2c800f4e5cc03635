//! The age of the oldest message that a group has not finished.

use super::Inspector;
use crate::core::state::queues::queues;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::QueueKey;

impl Inspector {
    /// Like [`Inspector::oldest_unfinished_ms`], by names.
    pub(crate) fn oldest_unfinished_of(&self, group: &str, topic: &str) -> u64 {
        let found = self.state.catalog.group(group).zip(self.state.catalog.topic(topic));
        found.map_or(0, |(group, topic)| self.oldest_unfinished_ms(&group, &topic))
    }

    /// Returns the time since the oldest unfinished message entered its queue, or 0 without one.
    ///
    /// This reads one index entry for each queue with lag.
    pub(super) fn oldest_unfinished_ms(&self, group: &GroupInfo, topic: &TopicInfo) -> u64 {
        let Some(group_topic) = self.state.find_group_topic(group.id, topic.id) else { return 0 };
        let stored_ms = (0..queues(topic)).filter_map(|queue| {
            let key = QueueKey { topic: topic.id, queue };
            let (position, has_open) = {
                let ledger = group_topic.open_ledger()?;
                (
                    ledger.committed(queue).unwrap_or(0),
                    ledger.open_len(queue) > 0 || ledger.in_lanes(queue) > 0,
                )
            };
            let offset = match has_open {
                true => position,
                false if self.state.unread_in(group.id, key, position) == 0 => return None,
                false => position.max(self.state.floor.bounds(key, &self.state.store).0),
            };
            // An unreadable index fails the store, which is reported elsewhere.
            Some(self.state.entry(key, offset).ok()??.store_time_ms)
        });
        stored_ms.min().map_or(0, |ms| u64::try_from(self.state.date() - ms).unwrap_or(0))
    }
}
