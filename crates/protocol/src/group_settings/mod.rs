//! The settings that a consumer group keeps in its attributes, each declared once.
//!
//! The broker's validation, the options of `waybill group create`, the console's form and the
//! conversion of a ConsumerGroup all follow from [`ALL`].

mod resource;
mod setting;

use std::collections::BTreeMap;

pub use self::resource::{from_spec, to_spec};
pub use self::setting::{Absent, Form, Kind, LIST_SEPARATOR, Setting};
use crate::internal::imported::IMPORTED;
use crate::internal::{job_queue, unfinished};
use crate::remoting::{OverrideError, is_fairness_key, parse_weight};

/// The attributes of a group or a topic, by key.
pub type Attributes = BTreeMap<String, String>;

/// The prefix of the attributes that only Waybill has.
const PREFIX: &str = "waybill.";

/// Declares a constant for each row, and [`ALL`]. The doc comment is [`Setting::meaning`].
macro_rules! settings {
    ($( $(#[doc = $meaning:literal])+ $name:ident { $($field:ident: $value:expr,)+ } )+) => {
        $(
            $(#[doc = $meaning])+
            pub const $name: Setting =
                Setting { meaning: concat!($($meaning),+).trim_ascii(), $($field: $value,)+ };
        )+

        /// All settings, in the order in which they are shown.
        pub const ALL: &[Setting] = &[$($name),+];
    };
}

settings! {
    /// Messages that one consumer may have at once; auto guesses a push consumer's threads, and
    /// a number is better for long jobs
    SLOTS {
        key: "waybill.slots",
        option: "slots",
        field: "limits.slots",
        label: "slots",
        kind: Kind::Slots,
        absent: Absent::Kept { means: "unlimited", at_first: "auto" },
    }

    /// Messages that all consumers of the group together may have at once
    MAX_LEASES {
        key: "waybill.max.leases",
        option: "max-leases",
        field: "limits.maxLeases",
        label: "leases at most",
        kind: Kind::Number(1, 1_000_000),
        absent: Absent::Means("no limit"),
    }

    /// Messages that the group gets per second, minute or hour at most, including retries
    MAX_RATE {
        key: "waybill.max.rate",
        option: "max-rate",
        field: "limits.maxRate",
        label: "rate of deliveries at most",
        kind: Kind::Number(1, 1_000_000),
        absent: Absent::Means("no limit"),
    }

    /// Percentage of receives that take the highest priority first; the others serve all levels in
    /// turn
    PRIORITY_FACTOR {
        key: "priority.factor",
        option: "priority-factor",
        field: "priorityFactor",
        label: "percent of receives by priority",
        kind: Kind::Number(0, 100),
        absent: Absent::Means("100"),
    }

    /// User property, such as tenant, whose values share the group's slots fairly
    FAIRNESS_KEY {
        key: "waybill.fairness.key",
        option: "fairness-key",
        field: "fairness.key",
        label: "fairness key",
        kind: Kind::Text(Form {
            name: "PROPERTY",
            expected: "the name of a user property, of at most 64 bytes",
            accepts: is_fairness_key,
        }),
        absent: Absent::Means("none"),
    }

    /// Shares of the fairness key's values; the others have 1
    FAIRNESS_WEIGHTS {
        key: "waybill.fairness.weights",
        option: "fairness-weights",
        field: "fairness.weights",
        label: "fairness weights",
        kind: Kind::List(256, Form {
            name: "VALUE:WEIGHT",
            expected: "items value:weight, with a weight from 1 to 1000",
            accepts: |item| item.len() <= 256 && parse_weight(item).is_some(),
        }),
        absent: Absent::Means("all equal"),
    }

    /// Messages of one value of the fairness key that consumers may have at once
    MAX_KEY_LEASES {
        key: "waybill.fairness.max.leases",
        option: "max-key-leases",
        field: "fairness.maxLeases",
        label: "leases per fairness key at most",
        kind: Kind::Number(1, 1_000_000),
        absent: Absent::Means("no limit"),
    }

    /// Messages of one value of the fairness key that the group gets per second, minute or hour at
    /// most, including retries
    MAX_KEY_RATE {
        key: "waybill.fairness.max.rate",
        option: "max-key-rate",
        field: "fairness.maxRate",
        label: "rate per fairness key at most",
        kind: Kind::Number(1, 1_000_000),
        absent: Absent::Means("no limit"),
    }

    /// Shorten each retry's delay by a random part of up to this percentage
    RETRY_JITTER {
        key: "waybill.retry.jitter.percent",
        option: "retry-jitter-percent",
        field: "retry.jitterPercent",
        label: "retry jitter in percent",
        kind: Kind::Number(0, 100),
        absent: Absent::Means("0"),
    }

    /// Time in the queue after which a job expires: no attempt begins later
    EXPIRE_AFTER {
        key: "waybill.expire.after",
        option: "expire-after",
        field: "expiry.afterMs",
        label: "jobs expire after",
        kind: Kind::Millis(1_000, 31_536_000_000),
        absent: Absent::Means("no limit"),
    }

    /// What becomes of an expired job; with this or a time of expiry, the deadlines of messages
    /// count too
    ON_EXPIRY {
        key: "waybill.expire.action",
        option: "on-expiry",
        field: "expiry.action",
        label: "on expiry",
        kind: Kind::Text(Form {
            name: "dead-letter|drop",
            expected: "dead-letter or drop",
            accepts: |text| matches!(text, "dead-letter" | "drop"),
        }),
        absent: Absent::Means("dead-letter, if a time of expiry is set"),
    }

    /// Wait in the queue after which a job counts as late, which raises an alert; it still runs
    LATE_AFTER {
        key: "waybill.late.after",
        option: "late-after",
        field: "lateAfterMs",
        label: "jobs are late after",
        kind: Kind::Millis(1_000, 31_536_000_000),
        absent: Absent::Means("no limit"),
    }

    /// Topics whose messages count as the group's lag even before it has read them
    TOPICS {
        key: "waybill.topics",
        option: "topics",
        field: "topics",
        label: "named topics",
        kind: Kind::List(64, Form { name: "TOPIC", expected: "topic names", accepts: is_topic }),
        absent: Absent::Means("none; those that it has read count"),
    }

    /// Whether each end of a job, with its result, becomes a message in the topic %RESULT%GROUP
    RESULTS {
        key: "waybill.results",
        option: "results",
        field: "results",
        label: "results",
        kind: Kind::Switch,
        absent: Absent::Means("off"),
    }

    /// Time after which a dead letter is dropped
    KEEP_FAILED {
        key: "waybill.keep.failed",
        option: "keep-failed",
        field: "keepFailedMs",
        label: "failed jobs stay for",
        kind: Kind::Millis(1_000, 315_360_000_000),
        absent: Absent::Means("until redriven or dismissed"),
    }

    /// How long a result stays at least, however short space is
    KEEP_RESULTS {
        key: "waybill.keep.results",
        option: "keep-results",
        field: "keepResultsMs",
        label: "results stay for",
        kind: Kind::Millis(1_000, 315_360_000_000),
        absent: Absent::Means("as long as other messages"),
    }

    /// Whether deliveries have the property WAYBILL_DELIVERY, with which a worker on any client
    /// can report over HTTP
    DELIVERY_TOKEN {
        key: "waybill.delivery.token",
        option: "delivery-token",
        field: "deliveryToken",
        label: "delivery token",
        kind: Kind::Switch,
        absent: Absent::Means("off"),
    }

    /// Whether sidecars renew the leases of push consumers (on) or lease messages for the whole
    /// consume timeout (off)
    RENEW {
        key: "waybill.renew",
        option: "renew",
        field: "leases.renew",
        label: "renewal",
        kind: Kind::Switch,
        absent: Absent::Means("set by each sidecar (enableGrpcChannelReceiptHandleRenew)"),
    }

    /// Initial invisible duration of renewed leases
    INVISIBLE_TIME {
        key: "waybill.invisible.time",
        option: "invisible-duration",
        field: "leases.invisibleMs",
        label: "initial invisible duration, if renewed",
        kind: Kind::Millis(1_000, 86_400_000),
        absent: Absent::Means("set by each sidecar (defaultInvisibleTimeMills)"),
    }

    /// The job timeout: how long one attempt may take, if its lease is renewed
    RENEW_MAX_TIME {
        key: "waybill.renew.max.time",
        option: "renew-max-time",
        field: "leases.renewMaxMs",
        label: "job timeout",
        kind: Kind::Millis(1_000, 31_536_000_000),
        absent: Absent::Means("set by each sidecar (renewMaxTimeMillis)"),
    }

    /// How long an attempt may run without a progress or a checkpoint
    STALL_TIMEOUT {
        key: "waybill.stall.timeout",
        option: "stall-timeout",
        field: "leases.stallTimeoutMs",
        label: "stall timeout",
        kind: Kind::Millis(1_000, 31_536_000_000),
        absent: Absent::Means("no limit"),
    }

    /// Maximum acks or lease changes per broker request, within each sidecar's own limit
    BATCH_MAX {
        key: "waybill.batch.max",
        option: "batch-max",
        field: "leases.batchMax",
        label: "in one batch at most",
        kind: Kind::Number(1, 10_000),
        absent: Absent::Means("set by each sidecar (batchChangeInvisibleTimeMaxNum)"),
    }

    /// Parent topic whose lite topics the group reads; its members must be lite consumers
    LITE_PARENT {
        key: "lite.bind.topic",
        option: "lite-parent",
        field: "lite.topic",
        label: "reads lite topics of",
        kind: Kind::Text(Form {
            name: "TOPIC",
            expected: "a topic name",
            accepts: |text| crate::names::validate_topic(text).is_ok(),
        }),
        absent: Absent::Means("none"),
    }

    /// Whether members share a lite topic (Shared) or its latest subscriber has it alone
    /// (Exclusive)
    LITE_MODEL {
        key: "lite.sub.model",
        option: "lite-model",
        field: "lite.model",
        label: "lite subscriptions",
        kind: Kind::Text(Form {
            name: "Shared|Exclusive",
            expected: "Shared or Exclusive",
            accepts: |text| matches!(text, "Shared" | "Exclusive"),
        }),
        absent: Absent::Means("Shared"),
    }

    /// With *, members read all lite topics without subscribing
    LITE_WILDCARD {
        key: "lite.sub.wildcard",
        option: "lite-wildcard",
        field: "lite.wildcard",
        label: "lite wildcard",
        kind: Kind::Text(Form {
            name: "*",
            expected: "*, because there are no patterns",
            accepts: |text| matches!(text, "*" | "true"),
        }),
        absent: Absent::Means("members subscribe"),
    }

    /// Lite topics that one consumer may subscribe to
    LITE_QUOTA {
        key: "lite.sub.client.quota",
        option: "lite-quota",
        field: "lite.clientQuota",
        label: "lite topics per consumer",
        kind: Kind::Number(1, 50_000),
        absent: Absent::Means("2000"),
    }

    /// Whether the consumer that evicts another starts at the lite topic's first message
    LITE_REWIND_EVICTED {
        key: "lite.sub.reset.offset.exclusive",
        option: "lite-rewind-evicted",
        field: "lite.rewindOnEviction",
        label: "rewind at an eviction",
        kind: Kind::Switch,
        absent: Absent::Means("off"),
    }

    /// Whether unsubscribing moves the group back to the lite topic's first message
    LITE_REWIND_UNSUBSCRIBED {
        key: "lite.sub.reset.offset.unsubscribe",
        option: "lite-rewind-unsubscribed",
        field: "lite.rewindOnUnsubscribe",
        label: "rewind at unsubscribing",
        kind: Kind::Switch,
        absent: Absent::Means("off"),
    }
}

fn is_topic(name: &str) -> bool {
    crate::names::validate_topic(name).is_ok()
}

/// Returns the setting that is kept in the attribute `key`.
#[must_use]
pub fn find(key: &str) -> Option<&'static Setting> {
    ALL.iter().find(|setting| setting.key == key)
}

/// Checks the attributes of a group. Those of other software pass.
///
/// # Errors
/// A setting has an invalid value, or an attribute with Waybill's prefix is no setting.
pub fn check(attributes: &Attributes) -> Result<(), OverrideError> {
    let bound = |key: &str| unfinished::find(key).filter(|_| job_queue::is_queue_group(attributes));
    attributes.iter().try_for_each(|(key, value)| match find(key).or_else(|| bound(key)) {
        Some(setting) => setting.check(value),
        None if (key == job_queue::MARK || key == IMPORTED) && value == "true" => Ok(()),
        None if job_queue::is_hold(key, value) => Ok(()),
        None if key.starts_with(PREFIX) => Err(OverrideError::Unknown(key.clone())),
        None => Ok(()),
    })
}

/// Lists the keys with Waybill's prefix, for an error.
pub(crate) fn own_keys() -> String {
    let keys = ALL.iter().map(|setting| setting.key).filter(|key| key.starts_with(PREFIX));
    keys.collect::<Vec<_>>().join(", ")
}

/// Encodes a change of attributes for a broker: `+key` sets, `-key` removes, other keys stay.
#[must_use]
pub fn changes(before: &Attributes, after: &Attributes) -> Attributes {
    let set = after.iter().filter(|(key, value)| before.get(*key) != Some(value));
    let set = set.map(|(key, value)| (format!("+{key}"), value.clone()));
    let removed = before.keys().filter(|key| !after.contains_key(*key));
    set.chain(removed.map(|key| (format!("-{key}"), String::new()))).collect()
}

/// New values for some settings, by key. `None` removes the attribute.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Edits(pub BTreeMap<&'static str, Option<String>>);

impl Edits {
    /// Changes the attributes that have an edit, and leaves the others.
    pub fn apply(&self, attributes: &mut Attributes) {
        for (key, value) in &self.0 {
            match value {
                Some(value) => attributes.insert((*key).to_owned(), value.clone()),
                None => attributes.remove(*key),
            };
        }
    }
}
