//! Changes the settings of a job queue for all its brokers, and merges what others have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::internal::job_queue::{
    SettingsVersion, SharedChange, VersionedSettings, Versions, is_queue_group,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use waybill_store::{Batch, Keyspace};

use super::Manager;
use crate::error::BrokerError;
use crate::rows::deleted_queue;
use crate::rows::group::GroupInfo;

/// The deletions that are remembered.
const DELETIONS_MAX: usize = 1_024;

impl Manager {
    /// Like [`Self::put_group`]. Other brokers get a `shared` change of a job queue too.
    ///
    /// # Errors
    /// The name or a setting is invalid.
    pub(crate) async fn change_group(
        &self,
        name: &str,
        shared: Option<&SharedChange>,
        make: impl FnOnce(
            Option<&SubscriptionGroupConfig>,
        ) -> Result<SubscriptionGroupConfig, BrokerError>,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        let record = |old: Option<&SubscriptionGroupConfig>, versions: &mut Versions| {
            let wanted = make(old)?;
            let queue = old.filter(|old| is_queue_group(&old.attributes));
            if let Some((before, shared)) = queue.zip(shared) {
                versions.record(before, &wanted, shared);
            }
            Ok(wanted)
        };
        let made = self.put_versioned_group(name, record).await?;
        if shared.is_some() && self.state.shares_settings_of(&made) {
            self.state.exchanges.due.notify_one();
        }
        self.state.renew_copies(name);
        Ok(made)
    }

    /// Records the deletion of a job queue, since other brokers may still have it or a copy.
    pub(super) fn record_deletion(&self, group: &GroupInfo) -> Result<Batch, BrokerError> {
        let mut batch = Batch::new();
        // The end of a move deletes a part too, but not the queue.
        let name = &group.config.group_name;
        let is_recorded = if self.state.catalog.homes.has_home(name) {
            self.state.other_home(name).is_none() && is_queue_group(&group.config.attributes)
        } else {
            self.state.shares_settings_of(group)
        };
        if !is_recorded {
            return Ok(batch);
        }
        let rows = self.state.store.scan(Keyspace::Meta, deleted_queue::PREFIX)?;
        if rows.len() >= DELETIONS_MAX
            && let Some((oldest, _)) =
                rows.iter().min_by_key(|(_, value)| deleted_queue::read(value))
        {
            batch.delete(Keyspace::Meta, oldest);
        }
        let version = group.versions.latest().next(self.state.date());
        batch.put(Keyspace::Meta, &deleted_queue::key(name), &deleted_queue::value(version));
        Ok(batch)
    }

    /// Returns the version with which a job queue of this name was deleted, unless one exists.
    pub(super) fn deletion_of(&self, name: &str) -> Result<Option<SettingsVersion>, BrokerError> {
        if self.state.catalog.group(name).is_some_and(|old| is_queue_group(&old.config.attributes))
        {
            return Ok(None);
        }
        let value = self.state.store.get(Keyspace::Meta, &deleted_queue::key(name))?;
        Ok(value.and_then(|value| deleted_queue::read(&value)))
    }

    /// Returns the settings that have a version, for each spread or moving job queue that has any.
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
        let Some(group) = group.filter(|group| is_behind(group)) else { return Ok(()) };
        let merge = |old: Option<&SubscriptionGroupConfig>, versions: &mut Versions| {
            let old = old.ok_or_else(|| BrokerError::GroupNotFound(name.to_owned()))?;
            versions
                .merge(old, group.created_ms, other)
                .map_err(|error| BrokerError::InvalidParameter(error.to_string()))
        };
        self.put_versioned_group(name, merge).await.map(drop)
    }
}
