//! The versions of a job queue's settings, by which its brokers merge them. Pure.
//!
//! Each field and attribute of the group has its own, so that a change of one never undoes that of
//! another. A change that is meant for one broker has no version, and stays there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::remoting::{Command, SubscriptionGroupConfig};

/// The field of a request that changes a job queue's settings for all its brokers.
const SETTINGS_VERSION: &str = "settingsVersion";
const ATTRIBUTES: &str = "attributes";
/// The start of an attribute's name among the settings.
const ATTRIBUTE_PREFIX: &str = "+";
/// The fields that are chosen at a queue's creation.
const FIXED: [&str; 2] = ["groupName", "consumeMessageOrderly"];
/// The most settings with a version, which includes removed attributes.
const VERSIONS_MAX: usize = 128;

/// The version of a change: its time in milliseconds, raised above that of all earlier changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SettingsVersion(i64);

impl SettingsVersion {
    /// Returns the version of a change that follows this one.
    #[must_use]
    pub fn next(self, now_ms: i64) -> Self {
        Self(self.0.saturating_add(1).max(now_ms))
    }

    /// Reads the version of a request that is meant for all brokers.
    #[must_use]
    pub fn of(request: &Command) -> Option<Self> {
        request.ext.get(SETTINGS_VERSION)?.parse().ok().map(Self)
    }

    /// Marks a request as meant for all brokers. An older broker ignores that.
    pub fn add_to(self, request: &mut Command) {
        request.ext.set_number(SETTINGS_VERSION, self.0);
    }
}

/// The versions of the settings that have one, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions(BTreeMap<String, SettingsVersion>);

/// The same with their values. Null stands for a setting that was removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedSettings(BTreeMap<String, (SettingsVersion, Value)>);

impl Versions {
    /// Returns whether no setting has a version.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the version of the latest change.
    #[must_use]
    pub fn latest(&self) -> SettingsVersion {
        self.0.values().copied().max().unwrap_or_default()
    }

    /// Gives a version to the settings in which `after` differs.
    pub fn record(
        &mut self,
        before: &SubscriptionGroupConfig,
        after: &SubscriptionGroupConfig,
        version: SettingsVersion,
    ) {
        let before = values_of(before);
        let after = values_of(after);
        let mut names = Vec::from_iter(before.keys());
        names.extend(after.keys().filter(|name| !before.contains_key(*name)));
        for name in names.into_iter().filter(|name| before.get(*name) != after.get(*name)) {
            let known = self.0.entry(name.clone()).or_default();
            *known = known.next(version.0);
        }
        self.trim();
    }

    /// Returns what other brokers need to merge the settings of this group.
    #[must_use]
    pub fn with_values(&self, group: &SubscriptionGroupConfig) -> VersionedSettings {
        let mut values = values_of(group);
        let mut settings = BTreeMap::new();
        for (name, version) in &self.0 {
            settings.insert(name.clone(), (*version, values.remove(name).unwrap_or_default()));
        }
        VersionedSettings(settings)
    }

    /// Returns the group with those of the `other` settings that are newer, and takes their
    /// versions.
    ///
    /// # Errors
    /// A value has the wrong type.
    pub fn merge(
        &mut self,
        group: &SubscriptionGroupConfig,
        other: &VersionedSettings,
    ) -> Result<SubscriptionGroupConfig, serde_json::Error> {
        let mut fields: BTreeMap<String, Value> =
            serde_json::from_value(serde_json::to_value(group)?)?;
        let mut attributes = group.attributes.clone();
        for (name, (version, value)) in &other.0 {
            if self.0.get(name) >= Some(version) || FIXED.contains(&name.as_str()) {
                continue;
            }
            self.0.insert(name.clone(), *version);
            match (name.strip_prefix(ATTRIBUTE_PREFIX), value) {
                (Some(key), Value::String(text)) => _ = attributes.insert(key.into(), text.clone()),
                (Some(key), _) => _ = attributes.remove(key),
                (None, Value::Null) => _ = fields.remove(name),
                (None, _) => _ = fields.insert(name.clone(), value.clone()),
            }
        }
        self.trim();
        let merged: SubscriptionGroupConfig = serde_json::from_value(Value::from_iter(fields))?;
        Ok(SubscriptionGroupConfig { attributes, ..merged })
    }

    /// Forgets the oldest versions, so that attributes which come and go cannot fill the row.
    fn trim(&mut self) {
        if self.0.len() > VERSIONS_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut self.0));
            all.sort_by_key(|(_, version)| std::cmp::Reverse(*version));
            self.0.extend(all.into_iter().take(VERSIONS_MAX));
        }
    }
}

fn values_of(group: &SubscriptionGroupConfig) -> BTreeMap<String, Value> {
    let fields = serde_json::to_value(group).and_then(serde_json::from_value);
    let mut values: BTreeMap<String, Value> = fields.unwrap_or_default();
    values.retain(|name, _| name != ATTRIBUTES && !FIXED.contains(&name.as_str()));
    for (key, text) in &group.attributes {
        values.insert([ATTRIBUTE_PREFIX, key].concat(), text.as_str().into());
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, Default, PartialEq)]
    struct Replica(SubscriptionGroupConfig, Versions);

    impl Replica {
        fn change(&mut self, now_ms: i64, edit: impl FnOnce(&mut SubscriptionGroupConfig)) {
            let before = self.0.clone();
            edit(&mut self.0);
            self.1.record(&before, &self.0, SettingsVersion(now_ms));
        }

        fn learn(&mut self, other: &Self) {
            self.0 = self.1.merge(&self.0, &other.1.with_values(&other.0)).unwrap();
        }
    }

    #[test]
    fn changes_of_different_settings_both_hold_and_the_later_of_one_wins() {
        let mut first = Replica::default();
        first.change(1, |group| _ = group.attributes.insert("limit".into(), "1".into()));
        let mut second = first.clone();
        first.change(10, |group| (group.consume_enable, group.retry_max_times) = (false, 1));
        second.change(20, |group| group.retry_max_times = 2);
        second.change(21, |group| group.attributes.clear());
        first.learn(&second);
        second.learn(&first);
        assert_eq!(first, second);
        let Replica(group, _) = first;
        assert_eq!((group.consume_enable, group.retry_max_times), (false, 2));
        assert!(group.attributes.is_empty());
    }

    #[test]
    fn a_late_clock_does_not_undo_a_change_and_one_without_a_version_stays_local() {
        let mut first = Replica::default();
        first.change(100, |group| group.consume_enable = false);
        let mut second = first.clone();
        second.change(5, |group| group.consume_enable = true);
        first.learn(&second);
        assert!(first.0.consume_enable);
        first.0.consume_enable = false;
        first.learn(&second);
        second.learn(&first);
        assert_eq!((first.0.consume_enable, second.0.consume_enable), (false, true));
    }
}
