//! Creates and updates topics and groups on request.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::info;
use waybill_protocol::expiry::Expiry;
use waybill_protocol::internal::job_queue::{Versions, is_queue_group};
use waybill_protocol::lite::parent_of;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};

use super::Manager;
use super::shrink::{ReadQueues, Reader};
use crate::core::ledger::Ledger;
use crate::core::state::catalog::reserved_hours;
use crate::core::state::create::{check_group_name, check_topic_name};
use crate::core::state::group_topic::{has_jitter, lock_all};
use crate::core::state::named::named_topics;
use crate::core::state::validate;
use crate::error::BrokerError;
use crate::rows::deleted_queue;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Keyspace};

impl Manager {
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
        self.state.store.admit(Admit::State)?;
        let (info, is_new, commit) = {
            let mut batch = Batch::new();
            let queues =
                self.state.catalog.topic(name).map(|topic| self.state.topic_queues(topic.id));
            let mut group_topics =
                queues.as_ref().map(|queues| queues.group_topics()).unwrap_or_default();
            group_topics.sort_by_key(|group_topic| group_topic.group);
            let slots = lock_all(&group_topics);
            let mut writer = self.state.catalog.writer();
            let old = self.state.catalog.topic(name);
            if old.is_none() {
                self.state.check_home(name)?;
            }
            let wanted = make(old.as_ref().map(|old| &old.config))?;
            self.check_reserved(old.as_ref().map(|old| &old.config), &wanted)?;
            let change = old
                .as_ref()
                .and_then(|old| Some((old, ReadQueues::lowered(&old.config, &wanted)?)));
            // Keep the counters locked until the new settings are visible, so that no send follows
            // the check.
            let counters = match (&queues, &change) {
                (Some(queues), Some((_, change))) => queues.counters(change.now, &self.state.store),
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
            let info = writer.put_topic(wanted, self.state.date(), &mut batch)?;
            (info, old.is_none(), self.state.submit_if_changed(batch))
        };
        if is_new {
            self.state.open_for_new_topic(&info);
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
        validate::topic(wanted)?;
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
        let all = self.state.config.load().file_reserved_time;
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
        validate::group(wanted)?;
        self.settle.check_results(wanted)?;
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
        self.put_versioned_group(name, |old, _versions| make(old)).await
    }

    /// Like [`Self::put_group`]. `make` may change the versions of the settings too.
    pub(super) async fn put_versioned_group(
        &self,
        name: &str,
        make: impl FnOnce(
            Option<&SubscriptionGroupConfig>,
            &mut Versions,
        ) -> Result<SubscriptionGroupConfig, BrokerError>,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        check_group_name(name)?;
        self.state.store.admit(Admit::State)?;
        let deletion = self.deletion_of(name)?;
        let (old, info, commit) = {
            let mut batch = Batch::new();
            let mut writer = self.state.catalog.writer();
            let old = self.state.catalog.group(name);
            if old.is_none() {
                self.state.check_home(name)?;
            }
            let mut versions = old.as_ref().map(|old| old.versions.clone()).unwrap_or_default();
            let wanted = make(old.as_ref().map(|old| &old.config), &mut versions)?;
            if let Some(deletion) = deletion
                && versions.is_empty()
                && is_queue_group(&wanted.attributes)
            {
                versions = Versions::after_deletion(deletion);
                batch.delete(Keyspace::Meta, &deleted_queue::key(name));
            }
            self.check_rebinding(old.as_deref(), &wanted)?;
            self.settle.check_results(&wanted)?;
            let info =
                writer.put_versioned_group(wanted, versions, self.state.date(), &mut batch)?;
            (old, info, self.state.submit_if_changed(batch))
        };
        let named = named_topics(&info);
        for topic in old.as_deref().map(named_topics).unwrap_or_default() {
            if !named.contains(&topic) {
                self.close_if_unread(&info, topic);
            }
        }
        let opened = self.state.open_topics_named_by(&info);
        let expires = Expiry::of(&info.config.attributes).is_some();
        for group_topic in self.state.group_topics_of(info.id) {
            group_topic.expires.store(expires, Ordering::Relaxed);
            group_topic.has_jitter.store(has_jitter(&info), Ordering::Relaxed);
        }
        let ordered = info.config.consume_message_orderly;
        if old.as_ref().is_some_and(|old| old.config.consume_message_orderly != ordered) {
            self.reorder(info.id, ordered);
        }
        if old.as_ref().is_some_and(|old| old.config.attributes != info.config.attributes) {
            self.receive.limits_changed(info.id, GroupLimits::of(&info.config.attributes));
        }
        if old.is_some_and(|old| old.config.retry_max_times != info.config.retry_max_times) {
            self.state
                .group_topics_of(info.id)
                .iter()
                .for_each(|group_topic| self.settle.reschedule_last_attempts(group_topic, &info));
        }
        self.settle.configure_jobs(&info).await?;
        if let Some(commit) = commit {
            commit.await?;
            info!(group = info.config.group_name, ordered, "consumer group created or changed");
        }
        opened.map(|()| info)
    }

    /// Rebuilds a group's ledgers after ordered consumption was switched on or off.
    fn reorder(&self, group: u32, ordered: bool) {
        for group_topic in self.state.group_topics_of(group) {
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let progress: Vec<_> = ledger.progress().collect();
            let leases: Vec<_> =
                ledger.iter().map(|(queue, offset, lease)| (queue, offset, *lease)).collect();
            let lanes: Vec<_> = ledger.lane_rows().collect();
            let leaving = ledger.leaving().to_vec();
            *ledger = Ledger::restore(ordered, progress, leases);
            ledger.add_leaving(&leaving);
            ledger.restore_lanes(lanes);
            drop(ledger);
            group_topic.waiters.wake_each_queue();
        }
    }

    /// Rejects a new parent for a group that has read it or the old one. Positions do not convert.
    pub(super) fn check_rebinding(
        &self,
        old: Option<&GroupInfo>,
        wanted: &SubscriptionGroupConfig,
    ) -> Result<(), BrokerError> {
        let Some(old) = old else { return Ok(()) };
        let parents = [parent_of(&old.config.attributes), parent_of(&wanted.attributes)];
        let has_read = |name: &&str| {
            let topic = self.state.catalog.topic(name);
            topic.is_some_and(|topic| self.state.find_group_topic(old.id, topic.id).is_some())
        };
        match parents.into_iter().flatten().find(has_read) {
            Some(topic) if parents[0] != parents[1] => Err(BrokerError::InvalidParameter(format!(
                "lite.bind.topic of group {} cannot change, because the group has read {topic}; \
                 delete the group first, or use another",
                wanted.group_name
            ))),
            _ => Ok(()),
        }
    }

    fn close_if_unread(&self, group: &GroupInfo, topic: &str) {
        let topic = self.state.catalog.topic(topic);
        let found = topic.and_then(|topic| self.state.find_group_topic(group.id, topic.id));
        let Some(group_topic) = found else { return };
        let mut slot = group_topic.ledger.lock();
        if !slot.closed && slot.ledger.progress().next().is_none() {
            // In this order, so that a ledger that a receive opens next is not removed too.
            self.state.topic_queues(group_topic.topic).remove_group_topic(group.id);
            let mut batch = Batch::new();
            self.forget(&group_topic, &mut slot, &mut batch);
            drop(self.state.submit_if_changed(batch));
        }
    }
}
