//! Finds trouble that the counts of groups do not show: unread topics, and recent losses.

use std::sync::Arc;

use waybill_protocol::blocked::{RecentLoss, UnreadTopic};
use waybill_store::QueueKey;

use super::Inspector;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::queues::queues;
use crate::metrics::ByTopicAndGroup;

/// The most findings of each kind.
const FINDINGS_MAX: usize = 100;

impl Inspector {
    /// Returns the first topics that have messages, and that no group reads or names.
    pub(crate) fn unread_topics(&self, has_listener: impl Fn(&str) -> bool) -> Vec<UnreadTopic> {
        let mut unread = Vec::new();
        for topic in self.state.catalog.topics() {
            let name = &topic.config.topic_name;
            let known = self.state.topics.read().get(&topic.id).cloned();
            let is_read = known.is_some_and(|queues| !queues.group_topics().is_empty());
            // Retries, dead letters and results need no reader.
            let is_derived = name.starts_with('%') || name.contains("%%");
            if is_read || is_derived || has_listener(name) {
                continue;
            }
            let mut found = UnreadTopic::default();
            for queue in 0..queues(&topic) {
                let key = QueueKey { topic: topic.id, queue };
                let (min, end) = self.state.floor.bounds(key, &self.state.store);
                if min < end {
                    found.messages += end - min;
                    found.oldest_ms = found.oldest_ms.max(self.age_ms(key, min));
                }
            }
            if found.messages > 0 {
                unread.push(UnreadTopic { topic: name.clone(), ..found });
            }
            if unread.len() == FINDINGS_MAX {
                break;
            }
        }
        unread
    }

    /// Returns the first groups that have recently lost jobs to retention, or workers with jobs.
    pub(crate) fn recent_losses(&self) -> Vec<RecentLoss> {
        let now_ms = self.state.now();
        let losses = self.labelled_readers().into_iter().map(|(labels, reader)| RecentLoss {
            group: labels.consumer_group,
            topic: labels.topic,
            ..reader.stats.recent_loss(now_ms)
        });
        losses.filter(|loss| loss.dropped > 0 || loss.deaths > 0).take(FINDINGS_MAX).collect()
    }

    /// Returns the state of every group on every topic, with their names.
    pub(crate) fn labelled_readers(&self) -> Vec<(ByTopicAndGroup, Arc<GroupTopic>)> {
        let readers: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        let labelled = readers.into_iter().filter_map(|reader| {
            let topic = self.state.catalog.topic_by_id(reader.topic)?.config.topic_name.clone();
            Some((ByTopicAndGroup { topic, consumer_group: reader.group_name.clone() }, reader))
        });
        labelled.collect()
    }
}
