//! Finds and creates the two parts of a job queue, and gives it the settings that code states.

use waybill_protocol::internal::job_queue::{
    Ceilings, Definition, Intent, Parts, Placement, Settings, SettingsVersion, SharedChange,
    StatedSettings, check_name, is_queue_group, stated_by_code,
};
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};
use waybill_protocol::topic::{DEFAULT_PRIORITY, MessageType};

use super::Manager;
use crate::core::state::create::new_group;
use crate::error::BrokerError;
use crate::rows::home::QueueCopy;

impl Manager {
    /// Returns the topic and the group of a name.
    pub(crate) fn job_queue_parts(&self, name: &str) -> Parts {
        let (config, catalog) = (self.state.config.load(), &self.state.catalog);
        let group = catalog.group(name).filter(|group| {
            group.config != new_group(name) || !self.state.group_topics_of(group.id).is_empty()
        });
        let topics_max = config.auto_create_topic_max;
        let latest = group.as_ref().map(|group| group.versions.latest());
        let (jobs, bytes) = config.ceilings(name);
        Parts {
            ceilings: Ceilings::new(jobs, bytes),
            settings_version: Some(latest.unwrap_or_default()),
            topic: catalog.topic(name).map(|topic| topic.config.clone()),
            group: group.map(|group| group.config.clone()),
            may_create: config.auto_create_topic_enable
                && config.auto_create_subscription_group
                && (topics_max == 0 || catalog.topic_count() < topics_max),
            takes_settings: true,
            broker: config.broker_name.clone(),
            placement: catalog.homes.placement(name),
            ..Parts::default()
        }
    }

    /// Durably gives a job queue the settings that code states.
    ///
    /// # Errors
    /// The queue does not exist, code may not have these settings, or the store rejects writes.
    pub(crate) async fn state_job_queue(
        &self,
        name: &str,
        settings: &Settings,
        intent: Intent,
        version: Option<SettingsVersion>,
    ) -> Result<(), BrokerError> {
        let change = |old: Option<&SubscriptionGroupConfig>| {
            let old = old.filter(|old| is_queue_group(&old.attributes));
            let old = old.ok_or_else(|| BrokerError::GroupNotFound(name.to_owned()))?;
            stated_by_code(old, settings, intent)
                .map_err(|error| BrokerError::InvalidParameter(error.to_string()))
        };
        // The topic comes first, because only a group that has yet to change brings a repeat here.
        let before = self.state.group(name)?;
        let wanted = change(Some(&before.config))?;
        self.check_group(Some(&before), &wanted)?;
        if wanted.consume_message_orderly != before.config.consume_message_orderly {
            self.fit_topic(wanted).await?;
        }
        let shared = version
            .map(|version| SharedChange { version, stated: StatedSettings::of_update(settings) });
        let made = self.change_group(name, shared.as_ref(), change).await?;
        // Other code may have stated its settings in between.
        if intent == Intent::Open {
            self.fit_topic(made.config.clone()).await?;
        }
        self.state.store.barrier().await?;
        Ok(())
    }

    /// Gives a job queue's topic the type that suits the order of its group.
    async fn fit_topic(&self, group: SubscriptionGroupConfig) -> Result<(), BrokerError> {
        let model = Definition::of_group(group).topic;
        let name = &model.topic_name;
        let fit = |old: Option<&TopicConfig>| {
            let mut topic = old.cloned().ok_or_else(|| BrokerError::TopicNotFound(name.clone()))?;
            if MessageType::of(&topic.attributes) != MessageType::of(&model.attributes) {
                topic.attributes.remove(DEFAULT_PRIORITY);
                topic.attributes.extend(model.attributes.clone());
            }
            Ok(topic)
        };
        self.put_topic(name, fit).await.map(drop)
    }

    /// Returns what the other brokers keep of a job queue with this placement, if it is here.
    pub(crate) fn copy_of(&self, queue: &str, placement: &Placement) -> Option<QueueCopy> {
        let parts = self.job_queue_parts(queue);
        parts.check("").ok()?;
        Some(QueueCopy {
            placement: placement.version,
            created_ms: self.state.catalog.group(queue)?.created_ms,
            copied_ms: self.state.date(),
            definition: parts.definition()?,
        })
    }

    /// Returns whether this broker is the home of a job queue, and has nothing of it.
    ///
    /// During a move, the broker that the queue is leaving creates it here.
    pub(crate) fn lacks_own_queue(&self, queue: &str) -> bool {
        self.state.is_only_broker(queue) && !self.job_queue_parts(queue).exists()
    }

    /// Durably creates a job queue from a peer's copy, if this home has lost it and not deleted it.
    /// Returns whether it has.
    ///
    /// # Errors
    /// The definition is invalid, or the store rejects writes.
    pub(crate) async fn recover_queue(&self, copy: QueueCopy) -> Result<bool, BrokerError> {
        let queue = copy.definition.group.group_name.clone();
        // The record of a deletion may still await its commit.
        self.state.store.barrier().await?;
        let creation = SettingsVersion::default().next(copy.created_ms);
        let placement = self.state.catalog.homes.placement(&queue).unwrap_or_default();
        if !self.lacks_own_queue(&queue)
            || !copy.suits(&placement)
            || self.deletion_of(&queue)? >= Some(creation)
        {
            return Ok(false);
        }
        self.complete_job_queue(copy.definition).await.map(|()| true)
    }

    /// Durably creates the missing parts, unless the name has a plain topic or group, or its home
    /// is another broker.
    ///
    /// # Errors
    /// The definition is invalid, or the store rejects writes.
    pub(crate) async fn complete_job_queue(&self, wanted: Definition) -> Result<(), BrokerError> {
        let Definition { mut topic, group } = wanted;
        let name = group.group_name.clone();
        check_name(&name).map_err(BrokerError::InvalidParameter)?;
        if self.job_queue_parts(&name).check("").is_err() || self.state.other_home(&name).is_some()
        {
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
        self.state.renew_copies(&name);
        Ok(())
    }
}
