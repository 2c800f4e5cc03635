//! Limits, priorities and fair shares of a group that has several brokers. A Waybill extension.
//!
//! Brokers do not talk to each other. A sidecar takes a turn at the first one (TAKE_TURN), asks all
//! for their load (QUERY_LOAD), pops with the sums in [`ELSEWHERE`], and ends the turn (END_TURN).
//! The end goes to every broker, so that each can stand in for one that falls silent.

use std::collections::BTreeMap;

use super::bodies::bodies;
use super::{JsonBody, Rate};
use crate::group_settings as settings;
use crate::message::properties;
use crate::remoting::Command;

/// Ext field of POP_MESSAGE: an [`Elsewhere`] as JSON.
pub const ELSEWHERE: &str = "elsewhere";

/// Ext field of the response to a pop in a turn: the broker's [`BrokerLeases`] after it, as JSON.
pub const USAGE_AFTER_POP: &str = "usageAfterPop";

/// Ext field of the empty response to a pop in a turn: no other broker may deliver in its place.
pub const ENDS_TURN: &str = "endsTurn";

/// A job may be overtaken by an equal one that began to wait at most this much later.
pub const OVERTAKING_MS: i64 = 1_000;

/// The weights that a fairness key may have.
pub const WEIGHT_MAX: u32 = 1_000;

/// The settings that decide how many messages a group gets, and which.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupLimits {
    /// The most leases at once.
    pub max_leases: Option<u32>,
    /// The most deliveries per second.
    pub max_rate: Option<u32>,
    /// The percentage of pops that follow priority; all if absent.
    pub priority_factor: Option<u32>,
    /// Whether the group has a fairness key.
    pub is_fair: bool,
    /// The most leases of each value of that key.
    pub max_key_leases: Option<u32>,
    /// The group's rate in place of `max_rate`, if it is no whole number per second.
    pub slow_rate: Option<Rate>,
    /// The rate of each value of the fairness key.
    pub key_rate: Option<Rate>,
}

impl GroupLimits {
    /// Reads a group's attributes in one pass. Invalid values count as absent.
    #[must_use]
    pub fn of(attributes: &BTreeMap<String, String>) -> Self {
        let mut limits = Self::default();
        for (key, value) in attributes {
            if key == settings::MAX_LEASES.key {
                limits.max_leases = value.parse().ok();
            } else if key == settings::MAX_RATE.key {
                let rate = Rate::parse(value);
                limits.max_rate = rate.and_then(Rate::whole_per_s);
                limits.slow_rate = rate.filter(|_| limits.max_rate.is_none());
            } else if key == settings::MAX_KEY_RATE.key {
                limits.key_rate = Rate::parse(value);
            } else if key == settings::PRIORITY_FACTOR.key {
                limits.priority_factor = value.parse().ok();
            } else if key == settings::FAIRNESS_KEY.key {
                limits.is_fair = true;
            } else if key == settings::MAX_KEY_LEASES.key {
                limits.max_key_leases = value.parse().ok();
            }
        }
        limits
    }

    /// Returns whether a limit can keep messages from a consumer that has a free slot.
    #[must_use]
    pub fn has_limit(&self) -> bool {
        self.max_leases.is_some()
            || self.max_rate.is_some()
            || (self.is_fair && self.max_key_leases.is_some())
            || self.is_paced()
    }

    /// Returns whether the group has a rate for which brokers keep a [`Pace`].
    #[must_use]
    pub fn is_paced(&self) -> bool {
        self.slow_rate.is_some() || (self.is_fair && self.key_rate.is_some())
    }
}

/// Returns whether a name can be that of a user property, and fits into a broker's rows.
#[must_use]
pub fn is_fairness_key(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && !name.contains(|it: char| it.is_control() || it.is_whitespace())
        && !properties::is_reserved(name)
        && name != properties::SHARDING_KEY
}

/// Reads an item `value:weight` of a group's weights.
#[must_use]
pub fn parse_weight(item: &str) -> Option<(&str, u32)> {
    let (value, weight) = item.rsplit_once(':')?;
    Some((value, weight.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight))?))
}

/// Returns the leases of a key in proportion to its weight. The lowest share is served first.
#[must_use]
pub fn share_of(leases: u32, weight: u32) -> u64 {
    (u64::from(leases) << 20) / u64::from(weight.max(1))
}

bodies! {
    /// The part of a group's state that the broker of a pop cannot see.
    Elsewhere {
        /// The leases on other brokers.
        leases: u32,
        /// The leases that other turns may still add.
        claimed: u32,
        /// The leases on other brokers, by the hash of the fairness key.
        key_leases: Vec<(u64, u32)>,
        /// Whether this pop follows priority. If absent, the broker applies the group's factor.
        by_priority: Option<bool>,
        /// The highest level for which another broker has messages.
        level: u32,
        /// The share of that broker's next key.
        share: Option<u64>,
        /// Whether new messages go before retries. If absent, the broker decides.
        new_first: Option<bool>,
        /// The next job of each key on other brokers, at `level`. Without fair shares, the key is 0.
        oldest: Vec<(u64, Seniority)>,
        /// The work of the group's other topics on other brokers.
        rivals: Vec<TopicOffer>,
        /// From the grant.
        waiting_topics: Vec<String>,
        /// The paces that this broker has not reported.
        paces: Vec<Pace>,
        /// From this broker's load. A pop that comes long after it gets nothing.
        counted_ms: Option<i64>,
    }

    /// The time since which a job has waited.
    #[derive(Copy)]
    Seniority {
        /// Whether it has a row, like a retry or the next job of a message group.
        is_retry: bool,
        /// Its arrival, or the end of its retry delay, in Unix milliseconds.
        since_ms: i64,
        /// Tells apart, and orders, the jobs of one broker and millisecond.
        position: u64,
    }

    /// The next jobs of a topic on one broker.
    TopicOffer {
        /// The topic.
        topic: String,
        /// Their level.
        level: u32,
        /// Their keys. Without fair shares, there is one key, 0.
        keys: Vec<WaitingKey>,
    }

    /// The time for which earlier deliveries take up a rate.
    #[derive(Copy)]
    Pace {
        /// The hash of a fairness key; absent for the whole group.
        key: Option<u64>,
        /// Rises with each delivery.
        version: i64,
        /// The time from now, in microseconds.
        wait_us: i64,
    }

    /// A turn as all brokers know it, in case sidecars disagree on who gives turns.
    #[derive(Copy)]
    TurnClaim {
        /// A random number.
        id: u64,
        /// Equal for turns that know of each other through their grants.
        giver: u64,
        /// The most messages that it pops.
        messages: u32,
    }

    /// The latest known number of a group's leases on one broker.
    BrokerLeases {
        /// The broker's name.
        broker: String,
        /// The number.
        leases: u32,
        /// Milliseconds since it was counted.
        age_ms: i64,
        /// Rises with each count on that broker; 0 if unknown.
        version: i64,
        /// The leases of the busiest fairness keys, if keys have a limit.
        key_leases: Vec<(u64, u32)>,
        /// The paces that the latest pop has moved, or that a broker has missed.
        paces: Vec<Pace>,
    }

    /// The body of TAKE_TURN, which waits until the sender may pop.
    TurnRequest {
        /// The consumer group.
        group: String,
        /// The messages that the pop asks for.
        messages: u32,
        /// The longest time to wait, in milliseconds.
        wait_ms: i64,
        /// The topic of the pop.
        topic: String,
    }

    /// The response to TAKE_TURN.
    TurnGrant {
        /// Names the turn in END_TURN.
        turn: u64,
        /// The most messages to pop.
        messages: u32,
        /// The messages of the other turns that are open.
        claimed: u32,
        /// For the brokers that will not answer QUERY_LOAD.
        known: Vec<BrokerLeases>,
        /// Changes when the broker restarts, and so forgets the open turns.
        epoch: u64,
        /// The other topics on which receives wait for the group's limits.
        waiting_topics: Vec<String>,
    }

    /// The body of END_TURN.
    TurnEnd {
        /// The consumer group.
        group: String,
        /// The turn.
        turn: u64,
        /// The messages that were leased, or may have been.
        delivered: u32,
        /// Whether a limit left the turn fewer messages than it asked for.
        is_limited: bool,
        /// The leases after the pop.
        known: Vec<BrokerLeases>,
        /// The id of the turn's claim.
        claim: u64,
        /// The topic of the pop.
        topic: String,
    }

    /// The body of QUERY_LOAD.
    LoadQuery {
        /// The consumer group.
        group: String,
        /// The topic of the pop.
        topic: String,
        /// The client that will pop.
        client_id: Option<String>,
        /// The attempt id of its receive.
        attempt_id: Option<String>,
        /// From the grant, in case this broker has to give the next turns.
        known: Vec<BrokerLeases>,
        /// The turn, if the group has a limit.
        claim: Option<TurnClaim>,
        /// The brokers that get this query. All others are silent.
        asked: Vec<String>,
        /// From the grant.
        waiting_topics: Vec<String>,
        /// Whether the pop will take new messages before retries.
        new_first: Option<bool>,
    }

    /// The response to QUERY_LOAD.
    GroupLoad {
        /// The group's leases on all topics.
        leases: u32,
        /// Those of the busiest fairness keys, by hash.
        key_leases: Vec<(u64, u32)>,
        /// The highest level of the topic that has messages; 0 without priorities, absent if empty.
        level: Option<u32>,
        /// The fairness keys that are next at that level.
        waiting: Vec<WaitingKey>,
        /// Whether the broker has leased messages to an earlier attempt of this receive.
        is_repeated: bool,
        /// The next job, if the group has no fair shares.
        oldest: Option<Seniority>,
        /// The work of other topics on which receives wait for the group's limits.
        rivals: Vec<TopicOffer>,
        /// The messages of the open turns that other brokers have given.
        claimed: u32,
        /// The last known leases of the silent brokers.
        known: Vec<BrokerLeases>,
        /// The latest paces that still take up a rate.
        paces: Vec<Pace>,
        /// As in [`BrokerLeases`].
        version: i64,
        /// The broker's steady time, if the group has a limit.
        counted_ms: Option<i64>,
    }

    /// A fairness key that has messages.
    WaitingKey {
        /// The hash of its value.
        key: u64,
        /// Its weight.
        weight: u32,
        /// Whether it has had no delivery since it appeared.
        is_new: bool,
        /// Its next job.
        oldest: Option<Seniority>,
    }

    /// A group's fair shares on one broker, for the console.
    FairnessKeys {
        /// The user property.
        property: String,
        /// The most leases of each key.
        max_key_leases: Option<u32>,
        /// The most leases of the group.
        max_leases: Option<u32>,
        /// The most deliveries per second.
        max_rate: Option<u32>,
        /// The keys that have unfinished messages, counted once for each topic.
        total: u64,
        /// The busiest of them.
        keys: Vec<KeyLoad>,
    }

    /// The unfinished messages of one fairness key.
    KeyLoad {
        /// The topic of the messages.
        topic: String,
        /// If they are results, the topics from which they have inherited the key.
        sources: Vec<String>,
        /// The value of the property; empty for messages without it.
        key: String,
        /// Its weight.
        weight: u32,
        /// Messages that consumers are working on.
        leases: u64,
        /// Messages that wait for a slot or a limit.
        waiting: u64,
        /// Messages that wait for their retry delay.
        waiting_retry: u64,
    }
}

impl Seniority {
    /// Returns a key by which the job that goes first is the least.
    #[must_use]
    pub fn rank(self, new_first: bool) -> (bool, i64) {
        (self.is_retry == new_first, self.since_ms)
    }

    /// Returns whether this job would overtake `other` by more than [`OVERTAKING_MS`].
    #[must_use]
    pub fn must_follow(self, other: Self, new_first: bool) -> bool {
        let since_ms = other.since_ms.saturating_add(OVERTAKING_MS);
        self.rank(new_first) > Self { since_ms, ..other }.rank(new_first)
    }
}

impl Elsewhere {
    /// Reads the field of a pop, if it has a valid one.
    #[must_use]
    pub fn of(command: &Command) -> Option<Self> {
        Self::from_json(command.ext.get(ELSEWHERE)?.as_bytes()).ok()
    }

    /// Sets the field of a pop.
    pub fn add_to(&self, command: &mut Command) {
        command.ext.set(ELSEWHERE, String::from_utf8_lossy(&self.to_json()));
    }
}
