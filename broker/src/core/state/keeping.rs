//! The messages that stay until they are finished. Retention pins them; admission counts them.

use std::ops::Range;
use std::sync::Arc;

use waybill_protocol::group_settings::KEEP_FAILED;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::job::results;
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX};
use waybill_store::QueueKey;

use super::State;
use super::lite::{is_bound, is_parent};
use crate::core::ledger::LITE_QUEUE;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

impl State {
    /// Returns the offset from which a queue keeps every message, unless its topic keeps none so.
    ///
    /// Below it, the messages with open rows are unfinished too.
    pub(in crate::core) fn first_kept(&self, topic: &TopicInfo, queue: u32) -> Option<u64> {
        let name = &topic.config.topic_name;
        if !topic.config.keeps_unfinished() || name.starts_with(DLQ_PREFIX) {
            return None;
        }
        if is_parent(topic) && queue == LITE_QUEUE {
            let of_names = self.topic_queues(topic.id).lite.lock().first_unread.offset;
            return Some(self.first_unread(topic, queue).map_or(of_names, |at| at.min(of_names)));
        }
        // A topic's first group may come later. Callers read results by their job, without one.
        let without_group = if name.contains(results::PREFIX) { None } else { Some(0) };
        self.first_unread(topic, queue).or(without_group)
    }

    /// Returns the offsets among which a queue of dead letters keeps those without a redrive mark.
    pub(in crate::core) fn kept_letters(
        &self,
        topic: &TopicInfo,
        queue: u32,
    ) -> Option<Range<u64>> {
        let owner = self.catalog.group(topic.config.topic_name.strip_prefix(DLQ_PREFIX)?);
        let (min, end) = self.store.bounds(QueueKey { topic: topic.id, queue });
        let keeps_failed = |group: Arc<GroupInfo>| {
            let attributes = &group.config.attributes;
            is_queue_group(attributes) || KEEP_FAILED.number(attributes).is_some()
        };
        if owner.is_some_and(keeps_failed) {
            return Some(min..end);
        }
        // RocketMQ's users deal with dead letters by consuming their topic.
        let first = self.first_unread(topic, queue).unwrap_or(min).clamp(min, end);
        if topic.config.keeps_unfinished() { Some(first..end) } else { None }
    }

    /// Returns the time after which a topic's dead letters are dropped, if their group has one.
    pub(in crate::core) fn keep_failed_ms(&self, topic: &TopicInfo) -> Option<i64> {
        let group = self.catalog.group(topic.config.topic_name.strip_prefix(DLQ_PREFIX)?)?;
        KEEP_FAILED.number(&group.config.attributes)
    }

    /// Returns whether a topic has the results, retries or dead letters of a group.
    ///
    /// They end deliveries, so only a producer's own sends to them are ever refused. The group's
    /// own topics answer for the rest.
    pub(in crate::core) fn ends_deliveries(&self, topic: &TopicInfo) -> bool {
        let name = &topic.config.topic_name;
        let owner = name.strip_prefix(DLQ_PREFIX).or_else(|| name.strip_prefix(RETRY_PREFIX));
        name.contains(results::PREFIX)
            || owner.is_some_and(|group| self.catalog.group(group).is_some())
    }

    /// Returns the first offset that the slowest group has yet to read, if a group reads the queue.
    fn first_unread(&self, topic: &TopicInfo, queue: u32) -> Option<u64> {
        let mut readers = self.keeping_groups(topic.id);
        if is_parent(topic) {
            // A lite group has its positions in the lite topics, not in its ledger.
            let is_lite = |group: Arc<GroupInfo>| is_bound(&group, &topic.config.topic_name);
            readers.retain(|of| !self.catalog.group(&of.group_name).is_some_and(is_lite));
        }
        readers.iter().filter_map(|of| Some(of.open_ledger()?.first_unread(queue))).min()
    }
}
