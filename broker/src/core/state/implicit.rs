//! Topics that remoting clients use without creating them: retries, dead letters and system topics.

use std::collections::BTreeMap;

use waybill_protocol::names::{RETRY_PREFIX, dlq_topic, validate_group, validate_topic};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::topic::TRACE_TOPIC;

use super::State;
use super::catalog::QUEUES_MAX;
use super::create::{BENCHMARK_TOPIC, topic_config};
use crate::error::BrokerError;

impl State {
    /// Returns the settings with which the topic would be created on first use, if it would.
    pub(crate) fn future_topic(&self, name: &str) -> Option<TopicConfig> {
        self.implicit_topic(name).or_else(|| self.auto_topic_config(name, 0))
    }

    /// Returns the settings of a topic that exists at Apache's broker without a first send.
    pub(crate) fn implicit_topic(&self, name: &str) -> Option<TopicConfig> {
        let config = self.config.load();
        let queues = if let Some(group) = name.strip_prefix(RETRY_PREFIX) {
            match self.catalog.group(group) {
                Some(group) => group.config.retry_queue_nums,
                None => i32::from(
                    config.auto_create_subscription_group && validate_group(group).is_ok(),
                ),
            }
        } else if name == TRACE_TOPIC {
            i32::from(config.trace_topic_enable || config.auto_create_topic_enable)
        } else if name == BENCHMARK_TOPIC {
            QUEUES_MAX
        } else {
            let is_own = name == config.broker_name || name == config.broker_cluster_name;
            i32::from(is_own && validate_topic(name).is_ok())
        };
        (queues > 0).then(|| topic_config(name, queues, BTreeMap::new()))
    }

    /// Creates a missing topic if it is an [`State::implicit_topic`].
    pub(crate) async fn create_system_topic(&self, name: &str) -> Result<(), BrokerError> {
        match self.implicit_topic(name) {
            Some(_) => Box::pin(self.create_future_topic(name)).await,
            None => Ok(()),
        }
    }

    /// Creates a missing topic if it is a [`State::future_topic`].
    pub(crate) async fn create_future_topic(&self, name: &str) -> Result<(), BrokerError> {
        if self.catalog.topic(name).is_none()
            && let Some(fresh) = self.future_topic(name)
        {
            self.create_topic(fresh).await?;
        }
        Ok(())
    }

    /// Creates a group's dead-letter topic if it is missing, and returns its name.
    pub(crate) async fn create_dead_letter_topic(
        &self,
        group: &str,
    ) -> Result<String, BrokerError> {
        let name = dlq_topic(group);
        let fresh = topic_config(&name, 1, BTreeMap::new());
        self.create_topic(fresh).await?;
        Ok(name)
    }
}
