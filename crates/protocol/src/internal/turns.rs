//! Ext fields of [turns](crate::remoting::turns). Programs up to 0.3.0 ignore the new ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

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
}

/// In an END_TURN of no turn: jobs whose workers have finished, but could not tell their broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FinishedJobs {
    /// The broker that has their leases.
    pub broker: String,
    /// A hash of each job's place, by which a repeated outcome counts once.
    pub jobs: BTreeSet<u64>,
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
        self.reserved.leases == 0 && self.others.leases == 0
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
