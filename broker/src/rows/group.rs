//! Keyspace `Group`: one row per group.
//!
//! - Key: the name, UTF-8.
//! - Value: [`GroupInfo`] as JSON, `{"form":1,"id":u32,"createdMs":i64,"config":{…as on the wire}}`,
//!   and optionally `resultsSinceMs` and `versions`. A row without `form` is converted when it is read.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use waybill_protocol::group_settings::KEEP_FAILED;
use waybill_protocol::internal::job_queue::{OwnSettings, Versions, held_tenants, is_queue_group};
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_store::KeyHash;

use super::settings;

/// The form of the rows that this release writes.
pub(crate) const FORM: u8 = 1;
/// What a job queue in a row without a form means by leaving out its time for failed jobs.
const IMPLIED_KEEP_FAILED_MS: i64 = 30 * 86_400_000;

/// A consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupInfo {
    /// Always [`FORM`], once the row is read.
    #[serde(default)]
    pub(crate) form: u8,
    /// The group's id: at least 1, and never reused.
    pub id: u32,
    /// Creation time in milliseconds since 1970.
    pub created_ms: i64,
    /// The time at which results were last switched on, if they have ever been off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub results_since_ms: Option<i64>,
    /// The versions of those settings of a job queue that were changed for all its brokers.
    #[serde(default, skip_serializing_if = "Versions::is_empty")]
    pub versions: Versions,
    /// The settings.
    pub config: SubscriptionGroupConfig,
    /// The [`held_keys`] of `config`, which every receive needs.
    #[serde(skip)]
    pub(crate) held_keys: Option<Arc<BTreeMap<u64, String>>>,
}

impl GroupInfo {
    /// Returns the settings that a message with these properties has instead of the group's.
    pub(crate) fn own_settings(&self, raw_properties: &str) -> OwnSettings {
        if is_queue_group(&self.config.attributes) {
            OwnSettings::of(raw_properties)
        } else {
            OwnSettings::default()
        }
    }

    /// Returns the retries of a remoting consumer that may have `asked` for a number of its own.
    ///
    /// Such a client always names one, by default 16, which must not lift a job queue's limit.
    pub(crate) fn retries_for(&self, asked: Option<i32>, job: &OwnSettings) -> i32 {
        if let Some(retries) = job.retries {
            return retries.try_into().unwrap_or(i32::MAX);
        }
        let own = self.config.retry_max_times;
        match asked {
            Some(asked) if is_queue_group(&self.config.attributes) => asked.min(own),
            Some(asked) => asked,
            None => own,
        }
    }
}

/// Returns the names of the held tenants by fairness key, if there are any.
pub(crate) fn held_keys(config: &SubscriptionGroupConfig) -> Option<Arc<BTreeMap<u64, String>>> {
    let tenants = held_tenants(&config.attributes);
    let held = BTreeMap::from_iter(tenants.map(|name| (KeyHash::of(name).0, name.to_owned())));
    if held.is_empty() { None } else { Some(Arc::new(held)) }
}

/// Decodes a row, or returns the reason why it is unreadable.
pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<GroupInfo, String> {
    let mut info = settings::read(key, value, |info: &GroupInfo| info.config.group_name.as_str())?;
    let attributes = &mut info.config.attributes;
    if info.form < FORM && is_queue_group(attributes) {
        // The queue has shown this setting to its users, and opens with the settings that it had.
        attributes.entry(KEEP_FAILED.key.to_owned()).or_insert(IMPLIED_KEEP_FAILED_MS.to_string());
    }
    Ok(GroupInfo { form: FORM, held_keys: held_keys(&info.config), ..info })
}
