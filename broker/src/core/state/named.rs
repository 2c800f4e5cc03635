//! The topics that a group names, and so counts before it has read them.
//!
//! Such a topic gets an empty ledger, which counts each queue from its start. The ledger is not
//! stored: the group's attribute is, and the next start opens it again.

use tracing::warn;
use waybill_protocol::group_settings as settings;

use super::State;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

pub(in crate::core) fn named_topics(group: &GroupInfo) -> Vec<&str> {
    settings::TOPICS.list(&group.config.attributes)
}

impl State {
    /// Opens the ledgers of the topics that a group names.
    ///
    /// # Errors
    /// The broker has as many ledgers as it may.
    pub(in crate::core) fn open_topics_named_by(
        &self,
        group: &GroupInfo,
    ) -> Result<(), BrokerError> {
        let mut topics =
            named_topics(group).into_iter().filter_map(|name| self.catalog.topic(name));
        topics.try_for_each(|topic| self.open_named(group, &topic))
    }

    /// Opens the ledgers of the groups that name a new topic.
    pub(in crate::core) fn open_for_new_topic(&self, topic: &TopicInfo) {
        let name = topic.config.topic_name.as_str();
        for group in
            self.catalog.groups().iter().filter(|group| named_topics(group).contains(&name))
        {
            log_failure(group, self.open_named(group, topic));
        }
    }

    /// Opens the ledgers of all named topics, after the stored ones were restored.
    pub(in crate::core) fn open_named_topics(&self) {
        for group in self.catalog.groups() {
            log_failure(&group, self.open_topics_named_by(&group));
        }
    }

    fn open_named(&self, group: &GroupInfo, topic: &TopicInfo) -> Result<(), BrokerError> {
        match self.open_group_topic(group, topic) {
            // One of the two was deleted just now.
            Err(BrokerError::TopicNotFound(_) | BrokerError::GroupNotFound(_)) => Ok(()),
            opened => opened.map(drop),
        }
    }
}

fn log_failure(group: &GroupInfo, result: Result<(), BrokerError>) {
    if let Err(error) = result {
        warn!(group = group.config.group_name, %error, "cannot count a topic that a group names");
    }
}
