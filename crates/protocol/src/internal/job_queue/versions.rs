//! The versions of a job queue's settings, by which its brokers merge them. Pure.
//!
//! Each field and attribute of the group has its own, so that a change of one never undoes that of
//! another. A change that is meant for one broker has no version, and stays there.
//!
//! A queue that follows a deleted one of its name has the version of that deletion. No older change
//! counts for it, and a broker that has missed the deletion takes all its settings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{BY_CODE, Settings};
use crate::remoting::{Command, SubscriptionGroupConfig};

/// The field of a request that changes a job queue's settings for all its brokers.
const SETTINGS_VERSION: &str = "settingsVersion";
/// The field of such a request with its [`StatedSettings`], between spaces.
const STATED_SETTINGS: &str = "statedSettings";
/// The name of the predecessor's deletion among the settings. Its value has all of them.
const DELETION: &str = "*";
const ATTRIBUTES: &str = "attributes";
/// The start of an attribute's name among the settings.
const ATTRIBUTE_PREFIX: &str = "+";
/// The fields that are chosen at a queue's creation.
const FIXED: [&str; 2] = ["groupName", "consumeMessageOrderly"];
/// The most settings with a version, which includes removed attributes.
const VERSIONS_MAX: usize = 128;
const NAME_BYTES_MAX: usize = 64;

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

/// The settings that a change states. Each gets a version even where it has the stated value,
/// since a broker that is away may have another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatedSettings(BTreeSet<String>);

impl StatedSettings {
    /// Returns those of a pause, or of its end.
    #[must_use]
    pub fn of_pause() -> Self {
        Self(BTreeSet::from(["consumeEnable".to_owned()]))
    }

    /// Returns those of an update, which include the record of what code may change.
    #[must_use]
    pub fn of_update(settings: &Settings) -> Self {
        let mut names = BTreeSet::from([attribute(BY_CODE)]);
        names.extend(settings.rows().filter_map(|(field, _)| field.name_in_group()));
        Self(names)
    }

    /// Reads the field. Without it, a request states only what it changes.
    #[must_use]
    pub fn of(request: &Command) -> Self {
        let names = request.ext.get(STATED_SETTINGS).unwrap_or_default().split_whitespace();
        let is_setting = |name: &&str| *name != DELETION && name.len() <= NAME_BYTES_MAX;
        Self(names.filter(is_setting).take(VERSIONS_MAX).map(str::to_owned).collect())
    }

    /// Sets the field.
    pub fn add_to(&self, request: &mut Command) {
        request.ext.set(STATED_SETTINGS, Vec::from_iter(self.0.iter().cloned()).join(" "));
    }
}

/// A change of settings that is meant for all brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedChange {
    /// Its version.
    pub version: SettingsVersion,
    /// What it states, beside what it changes.
    pub stated: StatedSettings,
}

impl SharedChange {
    /// Reads the fields, if the request is meant for all brokers.
    #[must_use]
    pub fn of(request: &Command) -> Option<Self> {
        Some(Self { version: SettingsVersion::of(request)?, stated: StatedSettings::of(request) })
    }

    /// Sets the fields.
    pub fn add_to(&self, request: &mut Command) {
        self.version.add_to(request);
        self.stated.add_to(request);
    }
}

/// The versions of the settings that have one, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions(BTreeMap<String, SettingsVersion>);

/// The same with their values. Null stands for a setting that was removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedSettings(BTreeMap<String, (SettingsVersion, Value)>);

impl Versions {
    /// Returns those of a new queue whose predecessor was deleted with this version.
    #[must_use]
    pub fn after_deletion(version: SettingsVersion) -> Self {
        Self(BTreeMap::from([(DELETION.to_owned(), version)]))
    }

    /// Returns the version that another value of a setting must exceed.
    fn of(&self, name: &str) -> Option<SettingsVersion> {
        self.0.get(name).max(self.0.get(DELETION)).copied()
    }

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

    /// Gives a version to the settings that a change states, or in which `after` differs.
    pub fn record(
        &mut self,
        before: &SubscriptionGroupConfig,
        after: &SubscriptionGroupConfig,
        change: &SharedChange,
    ) {
        let before = values_of(before);
        let after = values_of(after);
        let mut names = BTreeSet::from_iter(before.keys().chain(after.keys()));
        names.retain(|name| before.get(*name) != after.get(*name));
        names.extend(&change.stated.0);
        for name in names {
            self.0.insert(name.clone(), self.of(name).unwrap_or_default().next(change.version.0));
        }
        self.trim();
    }

    /// Returns what other brokers need to merge the settings of this group.
    #[must_use]
    pub fn with_values(&self, group: &SubscriptionGroupConfig) -> VersionedSettings {
        let values = values_of(group);
        let mut settings = BTreeMap::new();
        for (name, version) in &self.0 {
            let value = if name == DELETION {
                Value::from_iter(values.clone())
            } else {
                values.get(name).cloned().unwrap_or_default()
            };
            settings.insert(name.clone(), (*version, value));
        }
        VersionedSettings(settings)
    }

    /// Returns the group with those of the `other` settings that are newer, and takes their
    /// versions. `created_ms` is the time at which this broker got the group.
    ///
    /// # Errors
    /// A value has the wrong type.
    pub fn merge(
        &mut self,
        group: &SubscriptionGroupConfig,
        created_ms: i64,
        other: &VersionedSettings,
    ) -> Result<SubscriptionGroupConfig, serde_json::Error> {
        let mut fields: BTreeMap<String, Value> =
            serde_json::from_value(serde_json::to_value(group)?)?;
        let mut attributes = group.attributes.clone();
        let mut newer = self.learn_deletion(group, created_ms, other);
        for (name, (version, value)) in &other.0 {
            if name != DELETION && self.of(name) < Some(*version) {
                self.0.insert(name.clone(), *version);
                newer.insert(name.clone(), value.clone());
            }
        }
        newer.retain(|name, _| !FIXED.contains(&name.as_str()));
        for (name, value) in newer {
            match (name.strip_prefix(ATTRIBUTE_PREFIX), value) {
                (Some(key), Value::String(text)) => _ = attributes.insert(key.into(), text),
                (Some(key), _) => _ = attributes.remove(key),
                (None, Value::Null) => _ = fields.remove(&name),
                (None, value) => _ = fields.insert(name.clone(), value),
            }
        }
        self.trim();
        let merged: SubscriptionGroupConfig = serde_json::from_value(Value::from_iter(fields))?;
        Ok(SubscriptionGroupConfig { attributes, ..merged })
    }

    /// Takes the version of a later deletion. Returns the values that the group gets, if it is the
    /// deleted one.
    fn learn_deletion(
        &mut self,
        group: &SubscriptionGroupConfig,
        created_ms: i64,
        other: &VersionedSettings,
    ) -> BTreeMap<String, Value> {
        let mut values = BTreeMap::new();
        let Some((deletion, Value::Object(all))) = other.0.get(DELETION) else { return values };
        if self.0.get(DELETION) >= Some(deletion) {
            return values;
        }
        self.0.retain(|_name, version| *version > *deletion);
        if created_ms < deletion.0 {
            values.extend(values_of(group).into_keys().map(|name| (name, Value::Null)));
            values.extend(all.clone());
            values.retain(|name, _| !self.0.contains_key(name));
        }
        self.0.insert(DELETION.to_owned(), *deletion);
        values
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

/// Returns the name of an attribute among the settings.
pub(super) fn attribute(key: &str) -> String {
    [ATTRIBUTE_PREFIX, key].concat()
}

fn values_of(group: &SubscriptionGroupConfig) -> BTreeMap<String, Value> {
    let fields = serde_json::to_value(group).and_then(serde_json::from_value);
    let mut values: BTreeMap<String, Value> = fields.unwrap_or_default();
    values.retain(|name, _| name != ATTRIBUTES && !FIXED.contains(&name.as_str()));
    for (key, text) in &group.attributes {
        values.insert(attribute(key), text.as_str().into());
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
            let version = SettingsVersion(now_ms);
            self.1.record(&before, &self.0, &SharedChange { version, ..SharedChange::default() });
        }

        fn learn(&mut self, other: &Self) {
            self.0 = self.1.merge(&self.0, 0, &other.1.with_values(&other.0)).unwrap();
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
    fn each_setting_states_the_name_under_which_it_changes() {
        use crate::internal::job_queue::{Definition, FIELDS};
        let before = Definition::new("q", &Settings::default()).unwrap().group;
        for field in FIELDS.iter().filter(|field| field.name != "ordered") {
            let mut settings = Settings::default();
            settings.set(field, &(field.range().start() + 7).into()).unwrap();
            let mut after = before.clone();
            settings.apply(&mut after).unwrap();
            let mut changed = Versions::default();
            changed.record(&before, &after, &SharedChange::default());
            assert_eq!(Vec::from_iter(changed.0.into_keys()), [field.name_in_group().unwrap()]);
        }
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
