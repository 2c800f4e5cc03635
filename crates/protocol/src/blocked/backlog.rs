//! A group's waiting jobs over several brokers.
//!
//! Each broker sees only its own leases, so each reports free slots and a free part of a limit that
//! the others have used, or offer too. It therefore sends its use of both with its counts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::members::{MemberInterest, depends_on_members, merge_interests};
use super::reasons::Blocked;
use super::waiting::Waiting;
use crate::remoting::admin::TopicCounts;

/// The waiting jobs of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Backlog {
    /// The jobs by topic. A topic without any may be absent.
    pub topics: BTreeMap<String, Waiting>,
    /// The limits that count the leases of all brokers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<SharedLimit>,
    /// Members and lease holders, by a hash of the client id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<u64, MemberLoad>,
    /// The jobs that those members ask for. A member without an entry may ask for any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub interests: BTreeMap<u64, MemberInterest>,
    /// Topics on which members wait although they do not exist.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_topics: BTreeSet<String>,
    /// The replicas that get no new job, by a hash of their host.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub draining: BTreeMap<u64, DrainingLoad>,
    /// The members that keep failing, by client id, each with its number of failed jobs in a row.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failing: BTreeMap<String, u32>,
}

/// The jobs that a draining replica still has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct DrainingLoad {
    /// Whether its workload no longer counts it as a replica.
    pub is_terminating: bool,
    /// Its keys in [`Backlog::members`].
    pub members: BTreeSet<u64>,
    /// Its leases by topic.
    pub leases: BTreeMap<String, u64>,
}

/// A limit that spans brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedLimit {
    /// The reason of the jobs beyond the limit.
    pub reason: Blocked,
    /// The limit of each share.
    pub max: u64,
    /// One share for a limit on the group, or one for each key by its hash.
    pub shares: BTreeMap<u64, LimitShare>,
    /// Waiting jobs that belong to no listed share. The limit is assumed to allow them.
    pub unlisted: u64,
}

/// The use of a limit by a group or a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitShare {
    /// The part of the limit that running jobs occupy.
    pub used: u64,
    /// The jobs that wait.
    pub waiting: u64,
}

/// The slots and leases of one client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberLoad {
    /// Whether the broker counts the client as a member.
    pub is_connected: bool,
    /// Its slots, if they are limited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// Its leases.
    pub leases: u64,
}

impl SharedLimit {
    /// Returns the number of jobs that the limit lets begin.
    fn allowance(&self) -> u64 {
        let allowed = |share: &LimitShare| share.waiting.min(self.max.saturating_sub(share.used));
        self.shares.values().map(allowed).fold(self.unlisted, u64::saturating_add)
    }

    fn merge(&mut self, other: &Self) {
        self.unlisted = self.unlisted.saturating_add(other.unlisted);
        for (key, share) in &other.shares {
            let sum = self.shares.entry(*key).or_default();
            sum.used = sum.used.saturating_add(share.used);
            sum.waiting = sum.waiting.saturating_add(share.waiting);
        }
    }
}

impl Backlog {
    /// Stands in for a broker that gives no reasons, with the few that its counts prove.
    #[must_use]
    pub fn from_counts<'a>(
        topics: impl IntoIterator<Item = &'a TopicCounts>,
        has_members: bool,
        is_paused: bool,
    ) -> Self {
        let mut backlog = Self::default();
        if has_members {
            backlog.members.insert(0, MemberLoad { is_connected: true, slots: None, leases: 0 });
        }
        for counts in topics {
            let waiting = backlog.topics.entry(counts.topic.clone()).or_default();
            waiting.deliverable = counts.ready;
            waiting.add(Blocked::MessageGroup, counts.blocked);
            waiting.add(Blocked::RetryDelay { until_ms: 0 }.without_values(), counts.waiting_retry);
            waiting.add(Blocked::InFlight { max: 0 }.without_values(), counts.limited);
        }
        if is_paused {
            backlog.block_beyond(0, &Blocked::Paused);
        }
        backlog.apply_members();
        backlog
    }

    /// Sums the reports of a group's brokers, and applies limits and slots to the sum.
    #[must_use]
    pub fn over_brokers(parts: &[Self]) -> Self {
        if let [only] = parts {
            let mut all = only.clone();
            all.excuse_unused_rate();
            return all;
        }
        let mut all = Self { interests: merge_interests(parts), ..Self::default() };
        for part in parts {
            all.merge(part);
        }
        all.missing_topics.retain(|topic| !all.topics.contains_key(topic));
        for waiting in all.topics.values_mut() {
            waiting.unblock(depends_on_members);
        }
        let mut limits = std::mem::take(&mut all.limits);
        limits.sort_by(|one, other| one.reason.cmp(&other.reason));
        for limit in &limits {
            all.block_beyond(limit.allowance(), &limit.reason);
        }
        all.limits = limits;
        all.apply_members();
        all.excuse_unused_rate();
        all
    }

    /// Corrects the reason that one broker gave for a job, if this sum over all rules it out.
    ///
    /// `None` stands for a deliverable job.
    #[must_use]
    pub fn correct(&self, topic: &str, local: Option<Blocked>) -> Option<Blocked> {
        let Some(waiting) = self.topics.get(topic) else { return local };
        let reasons = || waiting.reasons().iter().map(|known| &known.reason);
        if let Some(reason) = &local {
            if !depends_on_members(reason) {
                return local;
            }
            if let Some(summed) = reasons().find(|summed| depends_on_members(summed)) {
                return Some(summed.clone());
            }
        }
        if waiting.deliverable > 0 {
            return None;
        }
        // The last of these is the one that stopped the jobs which passed all others.
        let is_shared = |reason: &&Blocked| {
            depends_on_members(reason) || self.limits.iter().any(|limit| limit.reason == **reason)
        };
        reasons().rfind(is_shared).cloned().or(local)
    }

    /// Returns the jobs that enough workers would start if they served only this topic.
    ///
    /// Unlike in [`Self::topics`], the jobs of other topics take no free part of the group's limits.
    #[must_use]
    pub fn startable_in(&self, topic: &str) -> u64 {
        let Some(waiting) = self.topics.get(topic) else { return 0 };
        let mut wanted = waiting.startable().saturating_add(waiting.beyond_rate);
        let mut allowed = u64::MAX;
        for limit in &self.limits {
            allowed = allowed.min(limit.allowance());
            // Among several keys, those with a free part may have no job in this topic.
            if limit.shares.len() == 1 {
                wanted = wanted.saturating_add(waiting.count(limit.reason.label()));
            }
        }
        wanted.min(allowed).max(waiting.startable())
    }

    /// Returns the jobs of all topics.
    #[must_use]
    pub fn waiting(&self) -> Waiting {
        let mut all = Waiting::default();
        for waiting in self.topics.values() {
            all.merge(waiting);
        }
        all
    }

    /// Returns whether any consumer is connected.
    #[must_use]
    pub fn has_members(&self) -> bool {
        self.connected().next().is_some()
    }

    /// Returns the members' slots, which are all busy when a job waits for one.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.connected().filter_map(|member| member.slots).fold(0, u32::saturating_add)
    }

    /// Returns the members' free slots, or `None` if a member is unlimited.
    #[must_use]
    pub fn free_slots(&self) -> Option<u64> {
        let mut free: u64 = 0;
        for (id, member) in self.members.iter().filter(|(_, member)| member.is_connected) {
            free = free.saturating_add(self.free_slots_of(*id, member)?);
        }
        Some(free)
    }

    fn connected(&self) -> impl Iterator<Item = &MemberLoad> {
        self.members.values().filter(|member| member.is_connected)
    }

    fn merge(&mut self, other: &Self) {
        for (topic, waiting) in &other.topics {
            self.topics.entry(topic.clone()).or_default().merge(waiting);
        }
        self.missing_topics.extend(other.missing_topics.iter().cloned());
        for (host, load) in &other.draining {
            let sum = self.draining.entry(*host).or_default();
            sum.is_terminating |= load.is_terminating;
            sum.members.extend(&load.members);
            for (topic, leases) in &load.leases {
                let count = sum.leases.entry(topic.clone()).or_default();
                *count = count.saturating_add(*leases);
            }
        }
        for (client, jobs) in &other.failing {
            let sum = self.failing.entry(client.clone()).or_default();
            *sum = sum.saturating_add(*jobs);
        }
        for limit in &other.limits {
            let label = limit.reason.label();
            match self.limits.iter_mut().find(|known| known.reason.label() == label) {
                Some(known) => known.merge(limit),
                None => self.limits.push(limit.clone()),
            }
        }
        for (id, member) in &other.members {
            let sum = self.members.entry(*id).or_default();
            sum.is_connected |= member.is_connected;
            sum.slots = sum.slots.max(member.slots);
            sum.leases = sum.leases.saturating_add(member.leases);
        }
    }

    /// Leaves `max` jobs deliverable, spread evenly since each topic may have its own workers.
    pub(super) fn block_beyond(&mut self, max: u64, reason: &Blocked) {
        let mut topics: Vec<_> = self.topics.values_mut().collect();
        topics.sort_by_key(|waiting| waiting.deliverable);
        let mut left = max;
        for (topics_left, waiting) in (1..=topics.len() as u64).rev().zip(topics) {
            waiting.block_beyond(left.div_ceil(topics_left), reason);
            left -= waiting.deliverable;
        }
    }
}
