//! Creates topics and groups on first use.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::{info, warn};
use waybill_protocol::internal::transient::{RETENTION_HOURS, is_transient};
use waybill_protocol::names;
use waybill_protocol::names::{validate_group, validate_topic};
use waybill_protocol::remoting::overrides::SLOTS;
use waybill_protocol::remoting::{Slots, SubscriptionGroupConfig, TopicConfig};
use waybill_protocol::topic::{RESERVE_TIME, TRACE_TOPIC};

use super::State;
use super::catalog::MESSAGE_TYPE;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::ids::IDS_TOPIC;
use crate::rows::join::JOIN_TOPIC;
use crate::rows::output::OUTPUT_TOPIC;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Commit};

/// The default topic of RocketMQ's benchmark programs.
pub(in crate::core) const BENCHMARK_TOPIC: &str = "BenchmarkTest";
/// From this many topics on, the log warns of every thousandth that a first send creates.
const MANY_TOPICS: usize = 10_000;

/// Returns whether a topic holds data of other topics' jobs, which its permissions cannot guard.
pub(in crate::core) fn is_hidden(topic: &str) -> bool {
    [JOIN_TOPIC, IDS_TOPIC, OUTPUT_TOPIC].contains(&topic)
}

impl State {
    /// Returns a topic, creating it on first use if that is enabled.
    ///
    /// The sender chooses the number of queues; `defaultTopicQueueNums` is both default and
    /// maximum.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], `autoCreateTopicMax` is reached, or creation failed.
    pub async fn topic_for_send(
        &self,
        name: &str,
        default_queues: i32,
    ) -> Result<Arc<TopicInfo>, BrokerError> {
        if self.awaits_first_exchange() && self.catalog.topic(name).is_none() {
            // On an emptied volume, an old route would put a plain topic in a job queue's place.
            Box::pin(self.await_exchange()).await;
        }
        let missing = match self.topic(name) {
            Err(missing) => missing,
            found => return found,
        };
        let fresh = self.auto_topic_config(name, default_queues).ok_or(missing)?;
        let (topics, max) = (self.catalog.topic_count(), self.config.load().auto_create_topic_max);
        if max != 0 && topics >= max {
            return Err(BrokerError::NoPermission(format!(
                "topic {name} is not created, because the broker has {topics} topics \
                 (autoCreateTopicMax); create it by hand, delete others or raise the limit"
            )));
        }
        if topics >= MANY_TOPICS && topics % 1_000 == 0 {
            warn!(
                topics,
                latest = name,
                "sends keep creating topics; check the producers' names, or set autoCreateTopicMax"
            );
        }
        self.create_topic(fresh).await
    }

    /// Returns the settings with which a first send would create the topic, if it would.
    pub(crate) fn auto_topic_config(&self, name: &str, default_queues: i32) -> Option<TopicConfig> {
        let config = self.config.load();
        if !config.auto_create_topic_enable
            || validate_topic(name).is_err()
            || (name.starts_with('%') && !is_transient(name))
            || self.catalog.is_job_queue(name)
        {
            return None;
        }
        if is_transient(name) {
            let retention = (RESERVE_TIME.to_owned(), RETENTION_HOURS.to_string());
            return Some(topic_config(name, 1, BTreeMap::from([retention])));
        }
        let most = i32::try_from(config.default_topic_queue_nums).unwrap_or(1);
        let queues = if default_queues > 0 { default_queues.min(most) } else { most };
        let kind = config.auto_create_topic_message_type.clone();
        Some(topic_config(name, queues, BTreeMap::from([(MESSAGE_TYPE.to_owned(), kind)])))
    }

    /// Returns a group, creating it on first use if that is enabled.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`], or creation failed.
    pub async fn group_for_pop(&self, name: &str) -> Result<Arc<GroupInfo>, BrokerError> {
        match self.group(name) {
            Err(_)
                if self.config.load().auto_create_subscription_group
                    && validate_group(name).is_ok()
                    && !self.catalog.is_job_queue(name) =>
            {
                // Boxed, so that waiting pops and pulls stay small.
                Box::pin(self.create_group(new_group(name))).await
            }
            found => found,
        }
    }

    /// Like [`State::group_for_pop`], but a receive from a job queue creates no group.
    pub(crate) async fn group_to_read(
        &self,
        name: &str,
        topic: &str,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        match self.group(name) {
            Err(_) if !self.catalog.is_job_queue(topic) => self.group_for_pop(name).await,
            found => found,
        }
    }

    pub(in crate::core) fn submit_if_changed(&self, batch: Batch) -> Option<Commit> {
        (!batch.is_empty()).then(|| self.store.submit(batch))
    }

    /// Returns the id of a topic that only the broker can read and write, and creates it if needed.
    pub(in crate::core) async fn hidden_topic(&self, name: &str) -> Result<u32, BrokerError> {
        if let Some(topic) = self.catalog.topic(name) {
            return Ok(topic.id);
        }
        let mut config = topic_config(name, 1, BTreeMap::new());
        config.perm = 0;
        Ok(self.create_topic(config).await?.id)
    }

    /// Durably creates a topic, unless it exists.
    pub(in crate::core) async fn create_topic(
        &self,
        fresh: TopicConfig,
    ) -> Result<Arc<TopicInfo>, BrokerError> {
        if !is_hidden(&fresh.topic_name) {
            check_topic_name(&fresh.topic_name)?;
        }
        self.store.admit(Admit::State)?;
        let (info, commit) = {
            let mut writer = self.catalog.writer();
            if let Some(existing) = self.catalog.topic(&fresh.topic_name) {
                return Ok(existing);
            }
            let mut batch = Batch::new();
            let info = writer.put_topic(fresh, self.date(), &mut batch)?;
            (info, self.store.submit(batch))
        };
        self.open_for_new_topic(&info);
        commit.await?;
        let queues = info.config.write_queue_nums;
        info!(topic = info.config.topic_name, queues, "topic created or changed");
        Ok(info)
    }

    /// Durably creates a group that names no topics, unless it exists.
    async fn create_group(
        &self,
        fresh: SubscriptionGroupConfig,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        self.store.admit(Admit::State)?;
        let (info, commit) = {
            let mut writer = self.catalog.writer();
            if let Some(existing) = self.catalog.group(&fresh.group_name) {
                return Ok(existing);
            }
            let mut batch = Batch::new();
            let info = writer.put_group(fresh, self.date(), &mut batch)?;
            (info, self.store.submit(batch))
        };
        commit.await?;
        let ordered = info.config.consume_message_orderly;
        info!(group = info.config.group_name, ordered, "consumer group created or changed");
        Ok(info)
    }
}

/// Returns the group that a first use creates.
pub(in crate::core) fn new_group(name: &str) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        group_name: name.to_owned(),
        attributes: new_group_attributes(),
        ..SubscriptionGroupConfig::default()
    }
}

/// Returns the attributes with which a group starts. A group from before slots lacks them, and so
/// stays unlimited.
pub(crate) fn new_group_attributes() -> BTreeMap<String, String> {
    BTreeMap::from([(SLOTS.to_owned(), Slots::Auto.to_string())])
}

pub(in crate::core) fn topic_config(
    name: &str,
    queues: i32,
    attributes: BTreeMap<String, String>,
) -> TopicConfig {
    TopicConfig {
        topic_name: name.to_owned(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        attributes,
        ..TopicConfig::default()
    }
}

pub(in crate::core) fn check_topic_name(name: &str) -> Result<(), BrokerError> {
    // A name derived from a group may exceed the length limit for topics.
    let derived =
        name.strip_prefix(names::DLQ_PREFIX).or_else(|| name.strip_prefix(names::RETRY_PREFIX));
    let checked = match derived {
        Some(group) => validate_group(group),
        None if name == TRACE_TOPIC || name == BENCHMARK_TOPIC => Ok(()),
        None => validate_topic(name),
    };
    checked.map_err(|error| BrokerError::InvalidParameter(format!("topic {name:?}: {error}")))
}

pub(in crate::core) fn check_group_name(name: &str) -> Result<(), BrokerError> {
    validate_group(name)
        .map_err(|error| BrokerError::InvalidParameter(format!("consumer group {name:?}: {error}")))
}
