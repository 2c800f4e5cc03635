//! The settings of a job queue, and where its group keeps each.
//!
//! The fields over HTTP, their schema and the options of `waybill queue` follow from [`FIELDS`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::Serialize;
use serde_json::Value;

use super::versions::attribute;
use super::{DAY_MS, DELAY_MAX_MS};
use crate::group_settings::{self as rows, Setting};
use crate::internal::shell::quote;
use crate::internal::unfinished::{MAX_BYTES, MAX_JOBS};
use crate::remoting::{
    ExponentialRetryPolicy, GroupRetryPolicy, GroupRetryPolicyType, Rate, RetrySchedule,
    SubscriptionGroupConfig,
};

const RETRIES: i64 = 5;
const BACKOFF: ExponentialRetryPolicy =
    ExponentialRetryPolicy { initial: 5_000, max: 3_600_000, multiplier: 2 };

/// A setting of a job queue.
#[derive(Debug)]
pub struct Field {
    /// Its name in JSON.
    pub name: &'static str,
    /// The option of `waybill queue create`, without dashes.
    pub option: &'static str,
    /// Its name in a description.
    pub label: &'static str,
    /// What it does, without a full stop.
    pub meaning: &'static str,
    /// The type of its values.
    pub kind: Kind,
    target: Target,
}

/// The type of a setting's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A boolean.
    Switch,
    /// A whole number.
    Number,
    /// A size in bytes.
    Bytes,
    /// A duration in milliseconds.
    Millis,
    /// A text such as `30/m`.
    Rate,
}

#[derive(Debug, Clone, Copy)]
enum Target {
    Ordered,
    Retries,
    RetryDelay,
    MaxRetryDelay,
    Attribute(&'static Setting),
}

/// All settings, in the order in which they are shown.
pub const FIELDS: &[Field] = &[
    Field {
        name: "ordered",
        option: "ordered",
        label: "ordered",
        meaning: "Run the jobs of each message group one at a time, in order; chosen at creation",
        kind: Kind::Switch,
        target: Target::Ordered,
    },
    Field {
        name: "retries",
        option: "retries",
        label: "retries",
        meaning: "Attempts after the first; 5 by default",
        kind: Kind::Number,
        target: Target::Retries,
    },
    Field {
        name: "retryDelayMs",
        option: "retry-delay",
        label: "first retry delay",
        meaning: "Delay of the first retry, which doubles with each further one; 5 s by default",
        kind: Kind::Millis,
        target: Target::RetryDelay,
    },
    Field {
        name: "maxRetryDelayMs",
        option: "max-retry-delay",
        label: "longest retry delay",
        meaning: "Longest delay of a retry; 1 h by default",
        kind: Kind::Millis,
        target: Target::MaxRetryDelay,
    },
    Field {
        name: "retryJitterPercent",
        option: "retry-jitter-percent",
        label: "retry jitter in percent",
        meaning: "Shorten each retry's delay by a random part of up to this percentage",
        kind: Kind::Number,
        target: Target::Attribute(&rows::RETRY_JITTER),
    },
    Field {
        name: "jobTimeoutMs",
        option: "job-timeout",
        label: "job timeout",
        meaning: "How long one attempt may take; by default the sidecar's limit, normally 3 h",
        kind: Kind::Millis,
        target: Target::Attribute(&rows::RENEW_MAX_TIME),
    },
    Field {
        name: "stallTimeoutMs",
        option: "stall-timeout",
        label: "stall timeout",
        meaning: "How long an attempt may run without a progress or a checkpoint",
        kind: Kind::Millis,
        target: Target::Attribute(&rows::STALL_TIMEOUT),
    },
    Field {
        name: "expireAfterMs",
        option: "expire-after",
        label: "jobs expire after",
        meaning: "Time in the queue after which no attempt of a job begins",
        kind: Kind::Millis,
        target: Target::Attribute(&rows::EXPIRE_AFTER),
    },
    Field {
        name: "lateAfterMs",
        option: "late-after",
        label: "jobs are late after",
        meaning: "Wait in the queue after which a job counts as late, which raises an alert",
        kind: Kind::Millis,
        target: Target::Attribute(&rows::LATE_AFTER),
    },
    Field {
        name: "keepFailedMs",
        option: "keep-failed",
        label: "failed jobs stay for",
        meaning: "Drop a failed job after this time; by default it stays until it is dealt with",
        kind: Kind::Millis,
        target: Target::Attribute(&rows::KEEP_FAILED),
    },
    Field {
        name: "keepResultsMs",
        option: "keep-results",
        label: "results stay for",
        meaning: "How long a result stays at least, however short space is",
        kind: Kind::Millis,
        target: Target::Attribute(&rows::KEEP_RESULTS),
    },
    Field {
        name: "concurrencyLimit",
        option: "concurrency-limit",
        label: "concurrency limit",
        meaning: "Jobs that all workers together may run at once",
        kind: Kind::Number,
        target: Target::Attribute(&rows::MAX_LEASES),
    },
    Field {
        name: "rateLimit",
        option: "rate-limit",
        label: "rate limit",
        meaning: "Attempts that may begin in a second, minute or hour: 10/s, 30/m or 100/h",
        kind: Kind::Rate,
        target: Target::Attribute(&rows::MAX_RATE),
    },
    Field {
        name: "tenantConcurrencyLimit",
        option: "tenant-concurrency-limit",
        label: "concurrency limit per tenant",
        meaning: "The concurrency limit of each tenant",
        kind: Kind::Number,
        target: Target::Attribute(&rows::MAX_KEY_LEASES),
    },
    Field {
        name: "tenantRateLimit",
        option: "tenant-rate-limit",
        label: "rate limit per tenant",
        meaning: "The rate limit of each tenant",
        kind: Kind::Rate,
        target: Target::Attribute(&rows::MAX_KEY_RATE),
    },
    Field::like(&MAX_JOBS, Kind::Number),
    Field::like(&MAX_BYTES, Kind::Bytes),
];

impl Field {
    const fn like(row: &'static Setting, kind: Kind) -> Self {
        let Setting { field: name, option, label, meaning, .. } = *row;
        Self { name, option, label, meaning, kind, target: Target::Attribute(row) }
    }

    /// Returns the setting with this name in JSON.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        FIELDS.iter().find(|field| field.name == name)
    }

    /// Returns the group's attribute that has the setting, if it is kept in one.
    pub(super) fn attribute(&self) -> Option<&'static str> {
        match self.target {
            Target::Attribute(row) => Some(row.key),
            _ => None,
        }
    }

    /// Returns the valid numbers.
    #[must_use]
    pub fn range(&self) -> RangeInclusive<i64> {
        match self.target {
            Target::Ordered | Target::Retries => 0..=1_000_000,
            Target::RetryDelay | Target::MaxRetryDelay => 0..=DELAY_MAX_MS,
            Target::Attribute(row) => row.least()..=row.most(),
        }
    }

    /// Returns a value in its usual form.
    ///
    /// # Errors
    /// It is invalid. The text begins with "expected".
    pub fn check(&self, value: &Value) -> Result<Value, String> {
        let (least, most) = self.range().into_inner();
        // Python writes 1000.0 for a whole number.
        let number = value.as_f64().and_then(|it| it.to_string().parse::<i64>().ok());
        let number = number.filter(|it| self.range().contains(it));
        match self.kind {
            Kind::Switch if value.is_boolean() => Ok(value.clone()),
            Kind::Switch => Err("expected true or false".to_owned()),
            Kind::Number | Kind::Bytes | Kind::Millis => number
                .map(Value::from)
                .ok_or_else(|| format!("expected a whole number from {least} to {most}")),
            Kind::Rate => rate(&number.map_or_else(|| text(value), |it| it.to_string()))
                .ok_or_else(|| {
                    format!("expected a rate such as 10/s, 30/m or 100/h, up to {most}")
                }),
        }
    }

    /// Returns a value as the option takes it.
    #[must_use]
    pub fn typed(&self, value: &Value) -> String {
        let Some(ms) = value.as_i64().filter(|_| self.kind == Kind::Millis) else {
            return text(value);
        };
        let units = [(DAY_MS, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let (size, unit) =
            units.into_iter().find(|(size, _)| ms > 0 && ms % size == 0).unwrap_or((1, "ms"));
        format!("{}{unit}", ms / size)
    }

    /// Returns the name under which the setting has a version, unless it cannot change.
    pub(super) fn name_in_group(&self) -> Option<String> {
        match self.target {
            Target::Ordered => None,
            Target::Retries => Some("retryMaxTimes".to_owned()),
            Target::RetryDelay | Target::MaxRetryDelay => Some("groupRetryPolicy".to_owned()),
            Target::Attribute(row) => Some(attribute(row.key)),
        }
    }

    fn read(&self, group: &SubscriptionGroupConfig) -> Option<Value> {
        let attributes = &group.attributes;
        match self.target {
            Target::Ordered => Some(group.consume_message_orderly.into()),
            Target::Retries => Some(group.retry_max_times.into()),
            Target::RetryDelay => Some(backoff(group).initial.into()),
            Target::MaxRetryDelay => Some(backoff(group).max.into()),
            Target::Attribute(row) if row.is_rate() => rate(row.text(attributes)?),
            Target::Attribute(row) => row.number(attributes).map(Value::from),
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn rate(text: &str) -> Option<Value> {
    Rate::parse(text)?;
    let (count, unit) = text.split_once('/').unwrap_or((text, "s"));
    Some(format!("{}/{unit}", count.parse::<u32>().ok()?).into())
}

/// Of a list of delays, which `waybill group update` can set, this keeps the first and the last.
pub(super) fn backoff(group: &SubscriptionGroupConfig) -> ExponentialRetryPolicy {
    match RetrySchedule::of(group) {
        RetrySchedule::Formula(formula) => formula,
        list => {
            let (initial, max) = (list.delay_ms(1), list.delay_ms(u32::MAX));
            ExponentialRetryPolicy { initial, max, ..BACKOFF }
        }
    }
}

/// Valid values for some settings, by name. Null stands for the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Settings(BTreeMap<&'static str, Value>);

/// A stated setting that a job queue does not have.
#[derive(Debug, Clone)]
pub struct Difference {
    /// The setting.
    pub field: &'static Field,
    /// The stated value.
    pub requested: Value,
    /// The queue's value, or null.
    pub actual: Value,
}

impl Settings {
    /// Returns the effective settings of a job queue's group.
    #[must_use]
    pub fn of(group: &SubscriptionGroupConfig) -> Self {
        Self(FIELDS.iter().filter_map(|field| Some((field.name, field.read(group)?))).collect())
    }

    pub(super) fn defaults() -> Self {
        Self(FIELDS.iter().map(|field| (field.name, Value::Null)).collect())
    }

    /// States a setting.
    ///
    /// # Errors
    /// The value is invalid. The text names the field.
    pub fn set(&mut self, field: &Field, value: &Value) -> Result<(), String> {
        let checked = if value.is_null() { Ok(Value::Null) } else { field.check(value) };
        let value = checked.map_err(|expected| format!("{} is invalid, {expected}", field.name))?;
        self.0.insert(field.name, value);
        Ok(())
    }

    /// Reads values by name, as [`Self::to_map`] returns them.
    ///
    /// # Errors
    /// A name is unknown, or a value is invalid.
    pub fn parse(values: &BTreeMap<String, Value>) -> Result<Self, String> {
        let mut settings = Self::default();
        for (name, value) in values {
            let field = Field::find(name).ok_or_else(|| format!("{name} is no setting"))?;
            settings.set(field, value)?;
        }
        Ok(settings)
    }

    /// Takes the effective settings that a server has reported, without checking their ranges.
    #[must_use]
    pub fn reported(mut values: BTreeMap<String, Value>) -> Self {
        Self(
            FIELDS
                .iter()
                .filter_map(|field| Some((field.name, values.remove(field.name)?)))
                .collect(),
        )
    }

    /// Returns the values by name.
    #[must_use]
    pub fn to_map(&self) -> BTreeMap<String, Value> {
        self.0.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
    }

    /// Returns whether no setting is stated.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn remove(&mut self, names: &BTreeSet<String>) {
        self.0.retain(|name, _| !names.contains(*name));
    }

    /// Returns the stated settings in the order of [`FIELDS`].
    pub fn rows(&self) -> impl Iterator<Item = (&'static Field, &Value)> {
        FIELDS.iter().filter_map(|field| Some((field, self.0.get(field.name)?)))
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.rows().any(|(it, on)| matches!((it.target, on), (Target::Ordered, Value::Bool(true))))
    }

    /// Gives a group the stated settings, and leaves the others.
    ///
    /// # Errors
    /// The order would change, or two settings exclude each other.
    pub fn apply(&self, group: &mut SubscriptionGroupConfig) -> Result<(), String> {
        let (mut first_ms, mut longest_ms) = (None, None);
        for (field, value) in self.rows() {
            let number = value.as_i64();
            match field.target {
                Target::Ordered if value.as_bool() == Some(!group.consume_message_orderly) => {
                    return Err(ORDER_IS_FIXED.to_owned());
                }
                Target::Ordered => {}
                Target::Retries => {
                    group.retry_max_times = number.unwrap_or(RETRIES).try_into().unwrap_or(0);
                }
                Target::RetryDelay => first_ms = number.or(Some(BACKOFF.initial)),
                Target::MaxRetryDelay => longest_ms = number.or(Some(BACKOFF.max)),
                Target::Attribute(row) if value.is_null() => _ = group.attributes.remove(row.key),
                Target::Attribute(row) => {
                    // Older sidecars read a rate per second only as a plain number.
                    let value = text(value).trim_end_matches("/s").to_owned();
                    group.attributes.insert(row.key.to_owned(), value);
                }
            }
        }
        let has = |row: &Setting| group.attributes.contains_key(row.key);
        if group.consume_message_orderly
            && [rows::MAX_KEY_LEASES, rows::MAX_KEY_RATE].iter().any(has)
        {
            return Err("an ordered job queue has no limits for tenants; leave them out".to_owned());
        }
        set_backoff(group, first_ms, longest_ms)
    }

    /// Returns the stated values that a job queue's group does not have.
    #[must_use]
    pub fn differences(&self, group: &SubscriptionGroupConfig) -> Vec<Difference> {
        let all = self.rows().map(|(field, requested)| Difference {
            field,
            requested: requested.clone(),
            actual: field.read(group).unwrap_or_default(),
        });
        all.filter(|it| !it.requested.is_null() && it.requested != it.actual).collect()
    }
}

const ORDER_IS_FIXED: &str =
    "whether a job queue is ordered is chosen at its creation; create one with another name";

/// A delay that is not stated gives way to the one that is.
fn set_backoff(
    group: &mut SubscriptionGroupConfig,
    first_ms: Option<i64>,
    longest_ms: Option<i64>,
) -> Result<(), String> {
    let old = backoff(group);
    let (initial, max) = match (first_ms, longest_ms) {
        (None, None) => return Ok(()),
        (Some(first), None) => (first, old.max.max(first)),
        (None, Some(longest)) => (old.initial.min(longest), longest),
        (Some(first), Some(longest)) if first <= longest => (first, longest),
        _ => return Err("the first retry delay exceeds the longest; raise that one".to_owned()),
    };
    group.group_retry_policy = GroupRetryPolicy {
        kind: GroupRetryPolicyType::Exponential,
        customized_retry_policy: None,
        exponential_retry_policy: Some(ExponentialRetryPolicy { initial, max, ..BACKOFF }),
    };
    Ok(())
}

impl Difference {
    fn is_fixed(&self) -> bool {
        matches!(self.field.target, Target::Ordered)
    }

    /// Returns the command that gives a job queue the requested values, if any can change.
    #[must_use]
    pub fn command(name: &str, all: &[Self]) -> Option<String> {
        let option = |it: &Self| format!("--{} {}", it.field.option, it.field.typed(&it.requested));
        let options: Vec<_> = all.iter().filter(|it| !it.is_fixed()).map(option).collect();
        let name = quote(name);
        (!options.is_empty()).then(|| format!("waybill queue update {name} {}", options.join(" ")))
    }

    /// Describes the differences and their remedy, if there are any.
    #[must_use]
    pub fn explain(name: &str, all: &[Self]) -> Option<String> {
        let phrase = |Self { field, requested, actual }: &Self| {
            let actual = if actual.is_null() { "not set".to_owned() } else { field.typed(actual) };
            format!("{} is {actual} instead of {}", field.option, field.typed(requested))
        };
        let phrases = Vec::from_iter(all.iter().map(phrase)).join(", ");
        let mut parts = vec![format!("the job queue {name} keeps its settings: {phrases}")];
        parts.extend(Self::command(name, all).map(|it| format!("to change them, run `{it}`")));
        parts.extend(all.iter().any(Self::is_fixed).then(|| ORDER_IS_FIXED.to_owned()));
        (!all.is_empty()).then(|| parts.join("; "))
    }
}
