//! Changes the settings of a job queue for all its brokers, and merges what others have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::internal::job_queue::{
    SettingsVersion, VersionedSettings, Versions, is_queue_group,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::Manager;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

impl Manager {
    /// Like [`Self::put_group`]. With a version, other brokers get the change of a job queue too.
    ///
    /// # Errors
    /// The name or a setting is invalid.
    pub(crate) async fn change_group(
        &self,
        name: &str,
        version: Option<SettingsVersion>,
        make: impl FnOnce(
            Option<&SubscriptionGroupConfig>,
        ) -> Result<SubscriptionGroupConfig, BrokerError>,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        let record = |old: Option<&SubscriptionGroupConfig>, versions: &mut Versions| {
            let wanted = make(old)?;
            let queue = old.filter(|old| is_queue_group(&old.attributes));
            if let Some((before, version)) = queue.zip(version) {
                versions.record(before, &wanted, version);
            }
            Ok(wanted)
        };
        let made = self.put_versioned_group(name, record).await?;
        if version.is_some() && self.state.shares_settings_of(&made) {
            self.state.exchanges.due.notify_one();
        }
        Ok(made)
    }

    /// Returns the settings that have a version, for each spread job queue that has any.
    pub(crate) fn shared_settings(&self) -> BTreeMap<String, VersionedSettings> {
        let mut all = BTreeMap::new();
        for group in self.state.catalog.groups() {
            if !group.versions.is_empty() && self.state.shares_settings_of(&group) {
                let settings = group.versions.with_values(&group.config);
                all.insert(group.config.group_name.clone(), settings);
            }
        }
        all
    }

    /// Durably takes those settings of another broker that are newer, if the queue is here too.
    ///
    /// # Errors
    /// The merged settings are invalid, or the store rejects writes.
    pub(crate) async fn merge_settings(
        &self,
        name: &str,
        other: &VersionedSettings,
    ) -> Result<(), BrokerError> {
        let group = self.state.catalog.group(name);
        let is_behind = |group: &GroupInfo| {
            self.state.shares_settings_of(group)
                && group.versions.with_values(&group.config) != *other
        };
        if !group.is_some_and(|group| is_behind(&group)) {
            return Ok(());
        }
        let merge = |old: Option<&SubscriptionGroupConfig>, versions: &mut Versions| {
            let old = old.ok_or_else(|| BrokerError::GroupNotFound(name.to_owned()))?;
            versions
                .merge(old, other)
                .map_err(|error| BrokerError::InvalidParameter(error.to_string()))
        };
        self.put_versioned_group(name, merge).await.map(drop)
    }
}
