//! Which settings of a job queue its code may change.
//!
//! A queue that code has made carries a record of the settings as code has left them. A setting
//! with another value was changed by an administrator, with a tool of any release, and stays. A
//! queue without a record, such as a JobQueue or one from before these records, is not the code's.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::settings::{FIELDS, Settings};
use crate::group_settings::FAIRNESS_KEY;
use crate::internal::shell::quote;
use crate::remoting::SubscriptionGroupConfig;

/// The group's attribute with the record. Older brokers reject unknown keys with Waybill's prefix.
pub const BY_CODE: &str = "job.queue.by.code";

/// The reason for which code states settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Intent {
    /// It opens the queue, which takes the settings only if no code has stated any yet.
    Open,
    /// It changes them on purpose.
    Update,
}

/// What code has made of a job queue's settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CodeRecord {
    is_stated: bool,
    values: BTreeMap<String, Value>,
    /// The settings that an administrator has stated, whatever their values are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    fixed: BTreeSet<String>,
}

impl CodeRecord {
    /// Returns a group's record, if code may change any of its settings.
    #[must_use]
    pub fn of(group: &SubscriptionGroupConfig) -> Option<Self> {
        serde_json::from_str(group.attributes.get(BY_CODE)?).ok()
    }

    /// Leaves all of a group's settings to code, which may have yet to state them.
    pub fn begin(group: &mut SubscriptionGroupConfig, is_stated: bool) {
        Self { is_stated, values: Settings::of(group).to_map(), ..Self::default() }.store(group);
    }

    /// Keeps code from changing the settings that an administrator states.
    pub fn fix(group: &mut SubscriptionGroupConfig, stated: &Settings) {
        if let Some(mut record) = Self::of(group) {
            record.fixed.extend(stated.rows().map(|(field, _)| field.name.to_owned()));
            record.store(group);
        }
    }

    /// Returns the settings that code has left, unless it has yet to state any.
    #[must_use]
    pub fn stated(&self) -> Option<Settings> {
        if self.is_stated { Settings::parse(&self.values).ok() } else { None }
    }

    /// Returns the names of the settings that code may not change.
    fn withheld(record: Option<&Self>, actual: &BTreeMap<String, Value>) -> BTreeSet<String> {
        let is_free = |name: &str| {
            record.is_some_and(|record| {
                !record.fixed.contains(name) && record.values.get(name) == actual.get(name)
            })
        };
        let names = FIELDS.iter().map(|field| field.name);
        names.filter(|name| !is_free(name)).map(str::to_owned).collect()
    }

    fn store(&self, group: &mut SubscriptionGroupConfig) {
        let text = serde_json::to_string(self).unwrap_or_default();
        group.attributes.insert(BY_CODE.to_owned(), text);
    }
}

/// The reason why code cannot have its settings. Each has a sentence for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodeError {
    /// An administrator or a JobQueue has decided one of them.
    #[error("{0}")]
    Withheld(String),
    /// Two exclude each other, or the order would change.
    #[error("{0}")]
    Invalid(String),
}

/// Returns a job queue's group after code has stated settings.
///
/// # Errors
/// The settings cannot take effect, and none has.
pub fn stated_by_code(
    group: &SubscriptionGroupConfig,
    settings: &Settings,
    intent: Intent,
) -> Result<SubscriptionGroupConfig, CodeError> {
    let record = CodeRecord::of(group);
    let before = Settings::of(group).to_map();
    let withheld = CodeRecord::withheld(record.as_ref(), &before);
    let mut changed = group.clone();
    let mut settings = settings.clone();
    if intent == Intent::Open {
        if record.as_ref().is_none_or(|record| record.is_stated) {
            return Ok(changed);
        }
        settings.remove(&withheld);
        if settings.is_ordered() {
            changed.consume_message_orderly = true;
            changed.attributes.remove(FAIRNESS_KEY.key);
        }
    }
    settings.apply(&mut changed).map_err(CodeError::Invalid)?;
    let values = Settings::of(&changed).to_map();
    if let Some(name) = withheld.iter().find(|name| values.get(*name) != before.get(*name)) {
        let queue = quote(&group.group_name);
        return Err(CodeError::Withheld(format!(
            "code may not change {name} of the job queue {queue}, which an administrator, a \
             JobQueue or an earlier release has set; change it in the JobQueue or with `waybill \
             queue update {queue}`, whose option `--code-may-change on` leaves it to code"
        )));
    }
    if record.is_none() {
        return Ok(group.clone());
    }
    CodeRecord { is_stated: true, values, fixed: withheld }.store(&mut changed);
    Ok(changed)
}
