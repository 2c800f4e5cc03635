//! The settings that a job has instead of its queue's. They are properties of its message.
//!
//! Only a job queue's own group heeds them, so a sender has no say in any other group.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::settings::{Field, backoff};
use crate::group_settings::RETRY_JITTER;
use crate::message::properties;
use crate::remoting::{ExponentialRetryPolicy, RetrySchedule, SubscriptionGroupConfig};

/// The name in JSON and the property of each setting, in the order of [`OwnSettings::values`].
const NAMES: [(&str, &str); 5] = [
    ("retries", "WAYBILL_RETRIES"),
    ("retryDelayMs", "WAYBILL_RETRY_DELAY_MS"),
    ("maxRetryDelayMs", "WAYBILL_MAX_RETRY_DELAY_MS"),
    ("retryJitterPercent", "WAYBILL_RETRY_JITTER_PERCENT"),
    ("jobTimeoutMs", "WAYBILL_JOB_TIMEOUT_MS"),
];
const PREFIX: &str = "WAYBILL_";

/// A job's own settings, which mean the same as those of its queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnSettings {
    /// The attempts after the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<i64>,
    /// The delay of the first retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_delay_ms: Option<i64>,
    /// The longest delay of a retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_retry_delay_ms: Option<i64>,
    /// The most by which chance shortens a delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_jitter_percent: Option<i64>,
    /// The longest attempt. The queue's job timeout applies too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_timeout_ms: Option<i64>,
}

impl OwnSettings {
    /// Reads the raw properties of a message.
    #[must_use]
    #[inline]
    pub fn of(raw: &str) -> Self {
        // Most jobs have none, and a substring search is faster than parsing.
        if !raw.contains(PREFIX) {
            return Self::default();
        }
        Self::read(|name| properties::get(raw, name))
    }

    /// Reads the user properties of a message.
    #[must_use]
    #[inline]
    pub fn of_map(all: &HashMap<String, String>) -> Self {
        if !all.keys().any(|name| name.starts_with(PREFIX)) {
            return Self::default();
        }
        Self::read(|name| all.get(name).map(String::as_str))
    }

    /// Removes the settings from the properties of a schedule's job, and returns them.
    #[must_use]
    pub fn take(all: &mut BTreeMap<String, String>) -> Self {
        let stated = &*all;
        let own = Self::read(|name| stated.get(name).map(String::as_str));
        for ((_, key), value) in NAMES.into_iter().zip(own.values()) {
            if value.is_some() {
                all.remove(key);
            }
        }
        own
    }

    /// An invalid value counts as absent, since any client can set any property.
    fn read<'a>(property: impl Fn(&str) -> Option<&'a str>) -> Self {
        let value = |(name, key): (&str, &str)| {
            let number: i64 = property(key)?.parse().ok()?;
            Field::find(name)?.check(&number.into()).ok()?.as_i64()
        };
        let [retries, retry_delay_ms, max_retry_delay_ms, retry_jitter_percent, job_timeout_ms] =
            NAMES.map(value);
        Self { retries, retry_delay_ms, max_retry_delay_ms, retry_jitter_percent, job_timeout_ms }
    }

    fn values(&self) -> [Option<i64>; 5] {
        [
            self.retries,
            self.retry_delay_ms,
            self.max_retry_delay_ms,
            self.retry_jitter_percent,
            self.job_timeout_ms,
        ]
    }

    /// Returns whether the job has only its queue's settings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the properties that state these settings.
    ///
    /// # Errors
    /// A value is invalid, or two exclude each other. The text names the field.
    pub fn to_properties(&self) -> Result<Vec<(String, String)>, String> {
        let mut stated = Vec::new();
        for ((name, key), value) in NAMES.into_iter().zip(self.values()) {
            let Some(value) = value else { continue };
            if let Some(Err(expected)) = Field::find(name).map(|field| field.check(&value.into())) {
                return Err(format!("{name} is invalid, {expected}"));
            }
            stated.push((key.to_owned(), value.to_string()));
        }
        if self.retry_delay_ms.zip(self.max_retry_delay_ms).is_some_and(|(first, max)| first > max)
        {
            return Err("retryDelayMs exceeds maxRetryDelayMs; raise that one".to_owned());
        }
        Ok(stated)
    }

    /// Returns the job's own number of attempts.
    #[must_use]
    pub fn max_attempts(&self) -> Option<u32> {
        Some(u32::try_from(self.retries?).ok()?.saturating_add(1))
    }

    /// Returns whether the job's delays differ from those that a client knows of its group.
    #[must_use]
    pub fn has_backoff(&self) -> bool {
        self.retry_delay_ms.or(self.max_retry_delay_ms).or(self.retry_jitter_percent).is_some()
    }

    /// Returns the delay after an attempt, with jitter. Equal values of `chance` give equal delays.
    #[must_use]
    pub fn delay_ms(&self, group: &SubscriptionGroupConfig, attempt: u32, chance: u64) -> i64 {
        let delay_ms = self.schedule(group).delay_ms(attempt);
        let percent = self.retry_jitter_percent.or_else(|| RETRY_JITTER.number(&group.attributes));
        let span_ms = delay_ms.saturating_mul(percent.unwrap_or(0)) / 100;
        delay_ms - (chance % (span_ms.unsigned_abs() + 1)).cast_signed()
    }

    /// A delay of the queue gives way to the one that the job states.
    fn schedule(&self, group: &SubscriptionGroupConfig) -> RetrySchedule {
        let usual = backoff(group);
        let (initial, max) = match (self.retry_delay_ms, self.max_retry_delay_ms) {
            (None, None) => return RetrySchedule::of(group),
            (Some(first), None) => (first, usual.max.max(first)),
            (first, Some(longest)) => (first.unwrap_or(usual.initial).min(longest), longest),
        };
        RetrySchedule::Formula(ExponentialRetryPolicy { initial, max, ..usual })
    }
}
