//! The age of the oldest message that a group has not finished.

use std::ops::Range;

use super::Inspector;
use crate::core::ledger::{LITE_QUEUE, Ledger};
use crate::core::state::State;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::group::COUNTED_MAX;
use crate::core::state::queues::queues;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::QueueKey;

/// The messages of a queue that are read to find a waiting one behind a cancelled one.
const READS_MAX: usize = 128;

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
        let ages = (0..queues(topic)).filter_map(|queue| {
            let key = QueueKey { topic: topic.id, queue };
            let ledger = group_topic.open_ledger()?;
            let waiting = if group_topic.lite.get().is_none() {
                self.first_undelivered(&group_topic, &ledger, key)
            } else if queue == LITE_QUEUE {
                self.first_of_lite_topics(group, &group_topic)
            } else {
                None
            };
            let offset = waiting.into_iter().chain(ledger.first_open(queue)).min()?;
            drop(ledger);
            Some(self.age_ms(key, offset))
        });
        ages.max().unwrap_or(0)
    }

    /// Returns the time since the oldest job that has not begun entered its queue, or 0.
    pub(crate) fn oldest_waiting_ms(&self, group: &GroupInfo, topic: &str) -> u64 {
        let Some(topic) = self.state.catalog.topic(topic) else { return 0 };
        let of = self.state.find_group_topic(group.id, topic.id);
        let ages = (0..queues(&topic)).filter_map(|queue| {
            let key = QueueKey { topic: topic.id, queue };
            let offset = match &of {
                None => {
                    let (min, end) = self.state.floor.bounds(key, &self.state.store);
                    self.first_wanted(group.id, key, min..end)
                }
                Some(of) if of.lite.get().is_none() => {
                    self.first_undelivered(of, &*of.open_ledger()?, key)
                }
                Some(of) if queue == LITE_QUEUE => {
                    let _ledger = of.open_ledger()?;
                    self.first_of_lite_topics(group, of)
                }
                Some(_) => None,
            };
            Some(self.age_ms(key, offset?))
        });
        ages.max().unwrap_or(0)
    }

    /// Returns the age of the first message from `offset` on, or 0.
    pub(super) fn age_ms(&self, key: QueueKey, offset: u64) -> u64 {
        // An unreadable index fails the store, which is reported elsewhere.
        let Ok(Some(entry)) = self.state.entry(key, offset) else { return 0 };
        u64::try_from(self.state.date() - entry.store_time_ms).unwrap_or(0)
    }

    /// Returns the first message that is unread or in a lane, and that the group will receive.
    fn first_undelivered(&self, of: &GroupTopic, ledger: &Ledger, key: QueueKey) -> Option<u64> {
        let (min, end) = self.state.floor.bounds(key, &self.state.store);
        let first = ledger.first_unread(key.queue).max(min);
        let next = ledger.next(key.queue).unwrap_or(0);
        let mut reader =
            LogCandidates::of_topic(&self.state, of.topic, &of.group_name, &Filter::All, 0);
        let mut offset = self.first_wanted(of.group, key, first..end)?;
        // Finished messages lie between those of lanes.
        for _read in 0..READS_MAX {
            if offset == first
                || offset >= next
                || ledger.is_in_lane(key.queue, offset, &mut reader)
            {
                break;
            }
            offset = self.first_wanted(of.group, key, offset + 1..end)?;
        }
        Some(offset)
    }

    /// Skips the messages that are cancelled or for other groups, in steps that grow and shrink.
    fn first_wanted(&self, group: u32, key: QueueKey, offsets: Range<u64>) -> Option<u64> {
        let mut start = offsets.start;
        let mut step = 1;
        while start < offsets.end {
            let end = start.saturating_add(step).min(offsets.end);
            if self.state.wanted_among(group, key, start..end) == 0 {
                start = end;
                step = step.saturating_mul(2);
            } else if step > 1 {
                step /= 2;
            } else {
                return Some(start);
            }
        }
        None
    }

    /// Returns the first unread message among the lite topics that the group's lag counts.
    fn first_of_lite_topics(&self, group: &GroupInfo, of: &GroupTopic) -> Option<u64> {
        self.state.announce_lite(of.topic);
        let lite = self.state.open_lite(group, of);
        let (min, _) = self
            .state
            .floor
            .bounds(QueueKey { topic: of.topic, queue: LITE_QUEUE }, &self.state.store);
        let mut unread = Vec::new();
        for name in State::active_names(&lite).into_iter().take(COUNTED_MAX) {
            if let Ok(Some(standing)) = self.state.standing(of, &lite, name)
                && standing.has_unread()
            {
                unread.push((
                    standing.position.next.parent.max(min),
                    standing.head.last,
                    name.clone(),
                ));
            }
        }
        drop(lite);
        // A position is only a lower bound: it may lie just behind the last message that was read.
        unread.sort_unstable();
        let mut first = None;
        for (from, last, name) in unread {
            let end = first.unwrap_or(u64::MAX).min(last + 1);
            if from < end
                && let Ok((entries, _)) = self.state.lite_entries(of.topic, &name, from..end, 1)
                && let Some(entry) = entries.first()
            {
                first = Some(entry.offset);
            }
        }
        first
    }
}
