//! Finds and creates the two parts of a job queue.

use waybill_protocol::internal::job_queue::{Definition, Parts, check_name, is_queue_group};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::Manager;
use crate::core::state::create::new_group;
use crate::error::BrokerError;

impl Manager {
    /// Returns the topic and the group of a name.
    pub(crate) fn job_queue_parts(&self, name: &str) -> Parts {
        let (config, catalog) = (self.state.config.load(), &self.state.catalog);
        let group = catalog.group(name).filter(|group| {
            group.config != new_group(name) || !self.state.group_topics_of(group.id).is_empty()
        });
        let topics_max = config.auto_create_topic_max;
        Parts {
            topic: catalog.topic(name).map(|topic| topic.config.clone()),
            group: group.map(|group| group.config.clone()),
            may_create: config.auto_create_topic_enable
                && config.auto_create_subscription_group
                && (topics_max == 0 || catalog.topic_count() < topics_max),
            ..Parts::default()
        }
    }

    /// Durably creates the missing parts, unless the name has a plain topic or group.
    ///
    /// # Errors
    /// The definition is invalid, or the store rejects writes.
    pub(crate) async fn complete_job_queue(&self, wanted: Definition) -> Result<(), BrokerError> {
        let Definition { mut topic, group } = wanted;
        let name = group.group_name.clone();
        check_name(&name).map_err(BrokerError::InvalidParameter)?;
        if self.job_queue_parts(&name).check("").is_err() {
            return Ok(());
        }
        topic.topic_name.clone_from(&name);
        self.check_topic(None, &topic)?;
        let is_ordered = group.consume_message_orderly;
        // The group comes first, so that no job is stored without its settings.
        let unless_made = |old: Option<&SubscriptionGroupConfig>| {
            Ok(old.filter(|old| is_queue_group(&old.attributes)).cloned().unwrap_or(group))
        };
        let made = self.put_group(&name, unless_made).await?;
        if made.config.consume_message_orderly != is_ordered {
            topic = Definition::of_group(made.config.clone()).topic;
        }
        self.state.create_topic(topic).await?;
        // A concurrent request may have made the parts, and still await its commit.
        self.state.store.barrier().await?;
        Ok(())
    }
}
