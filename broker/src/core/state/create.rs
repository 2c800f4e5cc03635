//! Creating and changing topics and groups, on request or on first use.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::{info, warn};
use waybill_protocol::names::{self, validate_group, validate_topic};
use waybill_protocol::remoting::overrides::SLOTS;
use waybill_protocol::remoting::{GroupLimits, Slots, SubscriptionGroupConfig, TopicConfig};

use super::catalog::{MESSAGE_TYPE, reserved_hours};
use super::group_topic::lock_all;
use crate::core::Core;
use crate::core::ledger::Ledger;
use crate::core::manage::shrink::{ReadQueues, Reader};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Commit};

/// The topic to which clients send message traces by default.
pub(crate) const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// The default topic of RocketMQ's benchmark programs.
pub(in crate::core) const BENCHMARK_TOPIC: &str = "BenchmarkTest";
/// From this many topics on, the log warns of every thousandth that a first send creates.
const MANY_TOPICS: usize = 10_000;

impl Core {
    /// Creates or updates a topic. `make` derives the new settings from the old ones.
    ///
    /// # Errors
    /// The name or a setting is invalid, `reserve.time` exceeds the broker's retention time, or a
    /// queue to be removed still has unfinished messages.
    pub async fn put_topic(
        &self,
        name: &str,
        make: impl FnOnce(Option<&TopicConfig>) -> Result<TopicConfig, BrokerError>,
    ) -> Result<Arc<TopicInfo>, BrokerError> {
        check_topic_name(name)?;
        self.store.admit(Admit::State)?;
        let (info, is_new, commit) = {
            let mut batch = Batch::new();
            let queues = self.catalog.topic(name).map(|topic| self.topic_queues(topic.id));
            let mut group_topics =
                queues.as_ref().map(|queues| queues.group_topics()).unwrap_or_default();
            group_topics.sort_by_key(|group_topic| group_topic.group);
            let slots = lock_all(&group_topics);
            let mut writer = self.catalog.writer();
            let old = self.catalog.topic(name);
            let wanted = make(old.as_ref().map(|old| &old.config))?;
            self.check_reserved(old.as_ref().map(|old| &old.config), &wanted)?;
            let change = old
                .as_ref()
                .and_then(|old| Some((old, ReadQueues::lowered(&old.config, &wanted)?)));
            // Keep the counters locked until the new settings are visible, so that no send follows
            // the check.
            let counters = match (&queues, &change) {
                (Some(queues), Some((_, change))) => queues.counters(change.now, &self.store),
                _ => Vec::new(),
            };
            let ends: Vec<_> = counters.iter().map(|counter| counter.lock()).collect();
            if let Some((old, change)) = change {
                if queues.is_none_or(|queues| queues.id != old.id) {
                    return Err(BrokerError::Busy(format!(
                        "{name} was replaced by another topic just now, try again"
                    )));
                }
                let readers: Vec<_> = group_topics
                    .iter()
                    .zip(&slots)
                    .map(|(group_topic, slot)| Reader { group_topic, slot })
                    .collect();
                let ends: Vec<u64> = ends.iter().map(|end| **end).collect();
                self.check_emptied(old, change, &ends, &readers)?;
            }
            let info = writer.put_topic(wanted, self.date(), &mut batch)?;
            (info, old.is_none(), self.submit_if_changed(batch))
        };
        if is_new {
            self.open_for_new_topic(&info);
        }
        if let Some(commit) = commit {
            commit.await?;
            info!(
                topic = info.config.topic_name,
                queues = info.config.write_queue_nums,
                "topic created or changed"
            );
        }
        Ok(info)
    }

    /// Validates a topic's name and settings without changing anything.
    pub(crate) fn check_topic(
        &self,
        old: Option<&TopicConfig>,
        wanted: &TopicConfig,
    ) -> Result<(), BrokerError> {
        check_topic_name(&wanted.topic_name)?;
        super::validate::topic(wanted)?;
        self.check_reserved(old, wanted)
    }

    /// Rejects a `reserve.time` that the log, which all topics share, cannot honour.
    ///
    /// An unchanged value passes, so that other settings stay editable after the broker's retention
    /// time has been lowered.
    fn check_reserved(
        &self,
        old: Option<&TopicConfig>,
        wanted: &TopicConfig,
    ) -> Result<(), BrokerError> {
        let all = self.config.load().file_reserved_time;
        match reserved_hours(wanted) {
            Some(hours)
                if hours.unsigned_abs() > all && old.and_then(reserved_hours) != Some(hours) =>
            {
                Err(BrokerError::InvalidParameter(format!(
                    "reserve.time is {hours} hours, but this broker keeps messages of all topics \
                     for {all} hours at most (fileReservedTime)"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks a group's name and settings without changing anything.
    pub(crate) fn check_group(
        &self,
        old: Option<&GroupInfo>,
        wanted: &SubscriptionGroupConfig,
    ) -> Result<(), BrokerError> {
        check_group_name(&wanted.group_name)?;
        super::validate::group(wanted)?;
        self.check_rebinding(old, wanted)
    }

    /// Creates or updates a consumer group. `make` derives the new settings from the old ones.
    ///
    /// # Errors
    /// The name or a setting is invalid.
    pub async fn put_group(
        &self,
        name: &str,
        make: impl FnOnce(
            Option<&SubscriptionGroupConfig>,
        ) -> Result<SubscriptionGroupConfig, BrokerError>,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        check_group_name(name)?;
        self.store.admit(Admit::State)?;
        let (old, info, commit) = {
            let mut batch = Batch::new();
            let mut writer = self.catalog.writer();
            let old = self.catalog.group(name);
            let wanted = make(old.as_ref().map(|old| &old.config))?;
            self.check_rebinding(old.as_deref(), &wanted)?;
            let info = writer.put_group(wanted, self.date(), &mut batch)?;
            (old, info, self.submit_if_changed(batch))
        };
        let opened = self.follow_named_topics(old.as_deref(), &info);
        let ordered = info.config.consume_message_orderly;
        if old.as_ref().is_some_and(|old| old.config.consume_message_orderly != ordered) {
            self.reorder(info.id, ordered);
        }
        if old.as_ref().is_some_and(|old| old.config.attributes != info.config.attributes) {
            self.limits_changed(info.id, GroupLimits::of(&info.config.attributes));
        }
        if old.is_some_and(|old| old.config.retry_max_times != info.config.retry_max_times) {
            self.group_topics_of(info.id)
                .iter()
                .for_each(|group_topic| self.reschedule_last_attempts(group_topic, &info));
        }
        if let Some(commit) = commit {
            commit.await?;
            info!(group = info.config.group_name, ordered, "consumer group created or changed");
        }
        opened.map(|()| info)
    }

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
        self.put_topic(name, |old| Ok(old.cloned().unwrap_or(fresh))).await
    }

    /// Returns the settings with which a first send would create the topic, if it would.
    pub(crate) fn auto_topic_config(&self, name: &str, default_queues: i32) -> Option<TopicConfig> {
        let config = self.config.load();
        if !config.auto_create_topic_enable
            || validate_topic(name).is_err()
            || name.starts_with('%')
        {
            return None;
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
                    && validate_group(name).is_ok() =>
            {
                let fresh = SubscriptionGroupConfig {
                    group_name: name.to_owned(),
                    attributes: new_group_attributes(),
                    ..SubscriptionGroupConfig::default()
                };
                // Boxed, so that waiting pops and pulls stay small.
                Box::pin(self.put_group(name, |old| Ok(old.cloned().unwrap_or(fresh)))).await
            }
            found => found,
        }
    }

    pub(in crate::core) fn submit_if_changed(&self, batch: Batch) -> Option<Commit> {
        (!batch.is_empty()).then(|| self.store.submit(batch))
    }

    /// Rebuilds a group's ledgers after ordered consumption was switched on or off.
    fn reorder(&self, group: u32, ordered: bool) {
        for group_topic in self.group_topics_of(group) {
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let progress: Vec<_> = ledger.progress().collect();
            let leases: Vec<_> =
                ledger.iter().map(|(queue, offset, lease)| (queue, offset, *lease)).collect();
            let lanes: Vec<_> = ledger.lane_rows().collect();
            *ledger = Ledger::restore(ordered, progress, leases);
            ledger.restore_lanes(lanes);
            drop(ledger);
            group_topic.waiters.wake_each_queue();
        }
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

fn check_topic_name(name: &str) -> Result<(), BrokerError> {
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

fn check_group_name(name: &str) -> Result<(), BrokerError> {
    validate_group(name)
        .map_err(|error| BrokerError::InvalidParameter(format!("consumer group {name:?}: {error}")))
}
