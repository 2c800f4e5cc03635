//! Slots: the number of leases that one consumer of a group may have.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::overrides::{OverrideError, SLOTS};
use crate::group_settings::{self as settings, Setting};
use crate::remoting::Command;

/// The range of [`Slots::Exact`].
pub const SLOTS_RANGE: RangeInclusive<usize> = 1..=100_000;

/// Ext field of POP_MESSAGE and LIST_LEASES: the client's current number of slots.
pub const CLIENT_SLOTS: &str = "clientSlots";
/// Ext field of POP_MESSAGE: the client's leases in the group, on all brokers and topics.
///
/// Among the waiting polls that have this field, the lowest value is served first.
pub const CLIENT_LEASES: &str = "clientLeases";

/// Ext field of POP_MESSAGE and LIST_LEASES: the epoch of a sidecar's count of a client's leases.
///
/// A broker refuses pops below the highest epoch that it has seen, and names that in its response.
/// The response to LIST_LEASES names the highest before the request's own.
pub const SLOT_EPOCH: &str = "slotEpoch";

/// The value of the group attribute [`SLOTS`]. Sidecars enforce it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Slots {
    /// A consumer gets all the messages that it asks for.
    #[default]
    Unlimited,
    /// A push consumer gets the messages that it can begin soon, judging by its acks.
    Auto,
    /// A consumer has at most this many leases, in [`SLOTS_RANGE`].
    Exact(usize),
}

impl Slots {
    /// Reads a group's setting. Without a valid attribute, the group is unlimited.
    #[must_use]
    pub fn of(attributes: &BTreeMap<String, String>) -> Self {
        attributes.get(SLOTS).and_then(|value| value.parse().ok()).unwrap_or_default()
    }
}

impl FromStr for Slots {
    type Err = OverrideError;

    fn from_str(text: &str) -> Result<Self, OverrideError> {
        match (text, text.parse()) {
            ("unlimited", _) => Ok(Self::Unlimited),
            ("auto", _) => Ok(Self::Auto),
            (_, Ok(number)) if SLOTS_RANGE.contains(&number) => Ok(Self::Exact(number)),
            _ => Err(settings::SLOTS.rejection(text)),
        }
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unlimited => formatter.write_str("unlimited"),
            Self::Auto => formatter.write_str("auto"),
            Self::Exact(number) => number.fmt(formatter),
        }
    }
}

/// Ext field of the response to a pop under `auto`: an [`Opening::word`].
pub const SLOT_OPENING: &str = "slotOpening";
/// Ext field of COUNT_MESSAGES: `true` if an autoscaler of the group's workers asks.
pub const FOR_SCALER: &str = "forScaler";

/// How far `auto` may go beyond the threads that a consumer has proved. Its broker decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Opening {
    /// The group has a [`BufferHarm`], or the broker does not say.
    #[default]
    Cautious,
    /// Other members may be free.
    Shared,
    /// The consumer is the group's only member.
    Alone,
}

impl Opening {
    /// Returns the value of [`SLOT_OPENING`].
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Cautious => "cautious",
            Self::Shared => "shared",
            Self::Alone => "alone",
        }
    }

    /// Reads the response to a pop.
    #[must_use]
    pub fn of(response: &Command) -> Self {
        match response.ext.get(SLOT_OPENING) {
            Some("shared") => Self::Shared,
            Some("alone") => Self::Alone,
            _ => Self::Cautious,
        }
    }
}

/// A feature that jobs in a consumer's buffer escape, so that its group needs a number of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BufferHarm {
    /// The group has a rate.
    Rate,
    /// It reads a topic with priorities.
    Priorities,
    /// It has fair shares.
    FairShares,
    /// An autoscaler adds workers.
    Scaling,
}

impl BufferHarm {
    /// Returns the harm that a group's attributes alone show.
    #[must_use]
    pub fn of(attributes: &BTreeMap<String, String>) -> Option<Self> {
        let has = |setting: &Setting| attributes.contains_key(setting.key);
        if has(&settings::MAX_RATE) || has(&settings::MAX_KEY_RATE) {
            Some(Self::Rate)
        } else if has(&settings::FAIRNESS_KEY) {
            Some(Self::FairShares)
        } else if has(&settings::PRIORITY_FACTOR) {
            Some(Self::Priorities)
        } else {
            None
        }
    }

    /// Says why the group needs a number, and how to give it one.
    #[must_use]
    pub fn advice(self, group: &str) -> String {
        let effect = match self {
            Self::Rate => "can begin faster than the rate allows",
            Self::Priorities => "run before more urgent ones",
            Self::FairShares => "run before those of other keys",
            Self::Scaling => "cannot move to the workers that scaling adds",
        };
        format!(
            "{group} needs a number of slots: jobs in a push consumer's buffer {effect}. Unless \
             its workers state their concurrency, run `waybill group update '{group}' --slots N` \
             or set spec.limits.slots, with N the threads of one worker"
        )
    }
}
