//! Finds topics and groups, and opens the state of a group on a topic.

use std::ops::Range;
use std::sync::Arc;

use super::State;
use super::group_topic::GroupTopic;
use super::queues::TopicQueues;
use super::subscriptions::Subscriptions;
use crate::core::ledger::Ledger;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::QueueKey;

impl State {
    /// Counts a queue's messages from `next` on, except cancelled ones and copies for others.
    pub(in crate::core) fn unread_in(&self, group: u32, key: QueueKey, next: u64) -> u64 {
        if let Some(unread) = self.unread_of_lite_group(group, key) {
            return unread;
        }
        let (min, end) = self.floor.bounds(key, &self.store);
        self.wanted_among(group, key, next.max(min)..end)
    }

    /// Counts the messages among `offsets`, except cancelled ones and copies for other groups.
    pub(in crate::core) fn wanted_among(
        &self,
        group: u32,
        key: QueueKey,
        offsets: Range<u64>,
    ) -> u64 {
        let Range { start, end } = offsets;
        if start >= end {
            return 0;
        }
        let cancelled = self.notes.cancelled(group, key, start..end);
        end.saturating_sub(start + cancelled + self.group_copies.foreign(key, start..end, group))
    }

    pub(in crate::core) fn topic(&self, name: &str) -> Result<Arc<TopicInfo>, BrokerError> {
        self.catalog.topic(name).ok_or_else(|| BrokerError::TopicNotFound(name.to_owned()))
    }

    pub(in crate::core) fn group(&self, name: &str) -> Result<Arc<GroupInfo>, BrokerError> {
        self.catalog.group(name).ok_or_else(|| BrokerError::GroupNotFound(name.to_owned()))
    }

    pub(in crate::core) fn topic_queues(&self, id: u32) -> Arc<TopicQueues> {
        if let Some(queues) = self.topics.read().get(&id) {
            return Arc::clone(queues);
        }
        Arc::clone(self.topics.write().entry(id).or_insert_with(|| Arc::new(TopicQueues::new(id))))
    }

    /// Returns a group's state on a topic, if the group has ever read the topic or names it.
    pub(in crate::core) fn find_group_topic(
        &self,
        group: u32,
        topic: u32,
    ) -> Option<Arc<GroupTopic>> {
        self.ledgers.read().get(&(group, topic)).cloned()
    }

    pub(in crate::core) fn open_group_topic(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
    ) -> Result<Arc<GroupTopic>, BrokerError> {
        if let Some(ledger) = self.find_group_topic(group.id, topic.id) {
            return Ok(ledger);
        }
        let mut ledgers = self.ledgers.write();
        if let Some(ledger) = ledgers.get(&(group.id, topic.id)) {
            return Ok(Arc::clone(ledger));
        }
        // Deletion removes the catalog entry first and closes ledgers afterwards. A ledger opened
        // in between would redeliver everything.
        if self.catalog.topic_by_id(topic.id).is_none() {
            return Err(BrokerError::TopicNotFound(topic.config.topic_name.clone()));
        }
        // An update that has not found this ledger is in the catalog by now.
        let current = self.catalog.group(&group.config.group_name).filter(|now| now.id == group.id);
        let Some(group) = current.as_deref() else {
            return Err(BrokerError::GroupNotFound(group.config.group_name.clone()));
        };
        if ledgers.len() >= crate::limits::LEDGERS_MAX {
            return Err(BrokerError::Busy(format!(
                "{} group subscriptions are open, which is the limit; delete unused groups",
                crate::limits::LEDGERS_MAX
            )));
        }
        let ordered = group.config.consume_message_orderly;
        let subscribed = self.subscribed_by(group.id);
        let notes = self.notes.open(group.id, topic.id);
        let fresh =
            Arc::new(GroupTopic::new(group, topic.id, Ledger::new(ordered), subscribed, notes));
        ledgers.insert((group.id, topic.id), Arc::clone(&fresh));
        self.topic_queues(topic.id).add_group_topic(Arc::clone(&fresh));
        Ok(fresh)
    }

    /// Returns the groups for whose sake a topic keeps its messages and their unique keys.
    ///
    /// In a job queue that is its own group alone, or one stray receive would fill the queue.
    pub(in crate::core) fn keeping_groups(&self, topic: u32) -> Vec<Arc<GroupTopic>> {
        let mut groups = self.topic_queues(topic).group_topics();
        if let Some(topic) = self.catalog.topic_by_id(topic) {
            groups.retain(|of| !of.is_stray(&topic));
        }
        groups
    }

    /// Returns a group's state on each topic, in lock order.
    pub(in crate::core) fn group_topics_of(&self, group: u32) -> Vec<Arc<GroupTopic>> {
        let ledgers = self.ledgers.read();
        ledgers.range((group, 0)..=(group, u32::MAX)).map(|(_, one)| Arc::clone(one)).collect()
    }

    /// Looks up a group's state on a topic. Returns `None` if the group never read the topic.
    pub(in crate::core) fn group_topic_by_name(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<Option<Arc<GroupTopic>>, BrokerError> {
        let topic = self.topic(topic)?;
        let Some(group) = self.catalog.group(group) else { return Ok(None) };
        Ok(self.find_group_topic(group.id, topic.id))
    }

    /// Returns the tracker of a group's subscribed topics.
    pub(in crate::core) fn subscribed_by(&self, group: u32) -> Arc<Subscriptions> {
        Arc::clone(self.subscribed.lock().entry(group).or_default())
    }
}
