//! Ext fields of [turns](crate::remoting::turns). Programs up to 0.3.0 ignore the new ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::message::java_hash;
use crate::remoting::Command;

/// Ext field of TAKE_TURN: a hash of client id and attempt id.
pub const ATTEMPT: &str = "attempt";

/// Ext field of QUERY_LOAD and POP_MESSAGE, if they do not follow priority: their first level.
pub const FIRST_LEVEL: &str = "firstLevel";

/// The value of [`ENDS_TURN`](crate::remoting::ENDS_TURN) if another topic's job goes first.
pub const GAVE_WAY: &str = "gaveWay";

/// The number of leases that stands for a key which is at any limit.
pub const CLOSED_KEY: u32 = u32::MAX;

/// 0 stands for no limit.
const MAX_LEASES: &str = "maxLeases";
const MAX_KEY_LEASES: &str = "maxKeyLeases";
const WATCH_LEASES: &str = "watchLeases";
const WATCH_MS: &str = "watchMs";
const ENDED_LEASES: &str = "endedLeases:";
const FINISHED_JOBS: &str = "finishedJobs";
const MARK_DIGITS: usize = 10;
const ENDED_KEYS_MAX: usize = 1_024;

/// In the response to QUERY_LOAD: the limits that the broker has now.
///
/// A broker that sends them also understands [`LeaseWatch`] and [`FIRST_LEVEL`].
#[derive(Debug, Clone, Copy)]
pub struct CurrentLimits {
    /// The most leases of the group.
    pub max_leases: Option<u32>,
    /// The most leases of each fairness key.
    pub max_key_leases: Option<u32>,
}

/// In END_TURN: the group is full, and the response waits until that may have changed.
#[derive(Debug, Clone, Copy)]
pub struct LeaseWatch {
    /// The leases that were counted on this broker.
    pub leases: u32,
    /// The limit that this broker has reported.
    pub max_leases: Option<u32>,
    /// The longest wait.
    pub wait_ms: i64,
}

/// A number of leases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseCount {
    /// Those of the whole group.
    pub leases: u32,
    /// Those of each fairness key, if keys have a limit.
    pub keys: BTreeMap<u64, u32>,
}

/// Names one delivery among those of a group at one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeliveryMark(u64);

impl DeliveryMark {
    /// `topic` is the one that stores the message.
    #[must_use]
    pub fn of(topic: &str, queue: u32, offset: u64, pop_time_ms: i64) -> Self {
        let mut mark = u64::from(java_hash(topic).cast_unsigned());
        for part in [queue.into(), offset, pop_time_ms.cast_unsigned()] {
            mark = (mark.rotate_left(29) ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        }
        Self(mark >> (u64::BITS - 4 * MARK_DIGITS as u32))
    }

    fn digits(self) -> [u8; MARK_DIGITS] {
        std::array::from_fn(|at| b"0123456789abcdef"[(self.0 >> (4 * at)) as usize % 16])
    }
}

/// Up to [`Self::MAX`] of the deliveries in a count. Every turn passes them on and few read them,
/// so they are one text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountedDeliveries(String);

impl CountedDeliveries {
    /// The most deliveries that one broker names.
    pub const MAX: usize = 256;

    /// Returns whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of deliveries that can be added.
    #[must_use]
    pub fn room(&self) -> usize {
        Self::MAX.saturating_sub(self.0.len() / MARK_DIGITS)
    }

    /// Adds a delivery.
    pub fn add(&mut self, mark: DeliveryMark) {
        self.0.extend(mark.digits().map(char::from));
    }

    /// Returns whether the count includes this delivery.
    #[must_use]
    pub fn contains(&self, mark: DeliveryMark) -> bool {
        let (marks, _rest) = self.0.as_bytes().as_chunks::<MARK_DIGITS>();
        let wanted = mark.digits();
        marks.iter().take(Self::MAX).any(|digits| *digits == wanted)
    }
}

/// Beside a broker's count: the leases that an outage has ended, and whose holders may return.
///
/// A response has them under the empty name, and END_TURN under the name of each broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndedLeases {
    /// Those to which the turn's client leaves their places. The count includes them.
    pub reserved: LeaseCount,
    /// The rest.
    pub others: LeaseCount,
    /// The live leases of the count. Only those leave it as [`FinishedJobs`].
    #[serde(skip_serializing_if = "CountedDeliveries::is_empty")]
    pub counted: CountedDeliveries,
}

/// In an END_TURN of no turn: jobs whose workers have finished, but could not tell their broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FinishedJobs {
    /// The broker that has their leases.
    pub broker: String,
    /// Their deliveries.
    pub jobs: BTreeSet<DeliveryMark>,
}

impl FinishedJobs {
    /// Reads the field, if the request has a valid one.
    #[must_use]
    pub fn of(request: &Command) -> Option<Self> {
        serde_json::from_str(request.ext.get(FINISHED_JOBS)?).ok()
    }

    /// Sets the field.
    pub fn add_to(&self, request: &mut Command) {
        request.ext.set(FINISHED_JOBS, serde_json::to_string(self).unwrap_or_default());
    }
}

fn number<T: std::str::FromStr>(command: &Command, field: &str) -> Option<T> {
    command.ext.get(field)?.parse().ok()
}

fn limit(command: &Command, field: &str) -> Option<u32> {
    number(command, field).filter(|max| *max > 0)
}

impl CurrentLimits {
    /// Reads the fields, if the response has them.
    #[must_use]
    pub fn of(response: &Command) -> Option<Self> {
        response.ext.get(MAX_LEASES).map(|_| Self {
            max_leases: limit(response, MAX_LEASES),
            max_key_leases: limit(response, MAX_KEY_LEASES),
        })
    }

    /// Sets the fields.
    pub fn add_to(self, response: &mut Command) {
        response.ext.set_number(MAX_LEASES, self.max_leases.unwrap_or(0));
        response.ext.set_number(MAX_KEY_LEASES, self.max_key_leases.unwrap_or(0));
    }
}

impl LeaseWatch {
    /// Reads the fields, if the request has valid ones.
    #[must_use]
    pub fn of(request: &Command) -> Option<Self> {
        Some(Self {
            leases: number(request, WATCH_LEASES)?,
            max_leases: limit(request, MAX_LEASES),
            wait_ms: number(request, WATCH_MS)?,
        })
    }

    /// Sets the fields.
    pub fn add_to(self, request: &mut Command) {
        request.ext.set_number(WATCH_LEASES, self.leases);
        request.ext.set_number(MAX_LEASES, self.max_leases.unwrap_or(0));
        request.ext.set_number(WATCH_MS, self.wait_ms);
    }
}

impl LeaseCount {
    /// Counts one more.
    pub fn add(&mut self, key: Option<u64>) {
        self.leases += 1;
        if let Some(key) = key.filter(|_| self.keys.len() < ENDED_KEYS_MAX) {
            *self.keys.entry(key).or_default() += 1;
        }
    }

    /// Adds the leases of each key to `sums`.
    pub fn add_keys_to(&self, sums: &mut BTreeMap<u64, u32>) {
        for (key, leases) in &self.keys {
            *sums.entry(*key).or_default() += leases;
        }
    }
}

impl EndedLeases {
    /// Returns whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reserved.leases == 0 && self.others.leases == 0 && self.counted.is_empty()
    }

    /// Reads the field. Without it, there are none.
    #[must_use]
    pub fn of(command: &Command, broker: &str) -> Self {
        let text = command.ext.get(&[ENDED_LEASES, broker].concat());
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Sets the field, if there are any.
    pub fn add_to(&self, command: &mut Command, broker: &str) {
        if !self.is_empty()
            && let Ok(text) = serde_json::to_string(self)
        {
            command.ext.set(&[ENDED_LEASES, broker].concat(), text);
        }
    }
}
