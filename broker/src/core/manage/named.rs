//! The topics that a group names, and so counts before it has read them.
//!
//! Such a topic gets an empty ledger, which counts each queue from its start. The ledger is not
//! stored: the group's attribute is, and the next start opens it again.

use tracing::warn;
use waybill_protocol::group_settings as settings;

use crate::core::Core;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::Batch;

fn named(group: &GroupInfo) -> Vec<&str> {
    settings::TOPICS.list(&group.config.attributes)
}

impl Core {
    /// Follows a change of a group: opens the ledgers of its topics, and closes the unused ones of
    /// topics that only `old` names.
    ///
    /// # Errors
    /// The broker has as many ledgers as it may.
    pub(in crate::core) fn follow_named_topics(
        &self,
        old: Option<&GroupInfo>,
        group: &GroupInfo,
    ) -> Result<(), BrokerError> {
        let names = named(group);
        for dropped in old.into_iter().flat_map(named).filter(|name| !names.contains(name)) {
            self.close_if_unread(group, dropped);
        }
        let mut topics = names.into_iter().filter_map(|name| self.catalog.topic(name));
        topics.try_for_each(|topic| self.open_named(group, &topic))
    }

    /// Opens the ledgers of the groups that name a new topic.
    pub(in crate::core) fn open_for_new_topic(&self, topic: &TopicInfo) {
        let name = topic.config.topic_name.as_str();
        for group in self.catalog.groups().iter().filter(|group| named(group).contains(&name)) {
            log_failure(group, self.open_named(group, topic));
        }
    }

    /// Opens the ledgers of all named topics, after the stored ones were restored.
    pub(in crate::core) fn open_named_topics(&self) {
        for group in self.catalog.groups() {
            log_failure(&group, self.follow_named_topics(None, &group));
        }
    }

    fn open_named(&self, group: &GroupInfo, topic: &TopicInfo) -> Result<(), BrokerError> {
        match self.open_group_topic(group, topic) {
            // One of the two was deleted just now.
            Err(BrokerError::TopicNotFound(_) | BrokerError::GroupNotFound(_)) => Ok(()),
            opened => opened.map(drop),
        }
    }

    fn close_if_unread(&self, group: &GroupInfo, topic: &str) {
        let topic = self.catalog.topic(topic);
        let found = topic.and_then(|topic| self.find_group_topic(group.id, topic.id));
        let Some(group_topic) = found else { return };
        let mut slot = group_topic.ledger.lock();
        if !slot.closed && slot.ledger.progress().next().is_none() {
            // In this order, so that a ledger that a receive opens next is not removed too.
            self.topic_queues(group_topic.topic).remove_group_topic(group.id);
            self.forget(&group_topic, &mut slot, &mut Batch::new());
        }
    }
}

fn log_failure(group: &GroupInfo, result: Result<(), BrokerError>) {
    if let Err(error) = result {
        warn!(group = group.config.group_name, %error, "cannot count a topic that a group names");
    }
}
