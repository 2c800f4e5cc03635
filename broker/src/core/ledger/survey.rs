//! Says why messages wait, by asking admission about all of them as a pick asks about one.
//!
//! A survey imagines that enough consumers take what admission permits. Those messages use up the
//! limits of the group and of their keys, so that the ones behind them get these as their reason.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::blocked::{Blocked, LimitShare, SharedLimit, Waiting};

use super::admission::{Allowance, Candidate, Load};
use super::queue::Queue;
use super::rates::per_second;
use super::reader::MessageReader;
use super::types::{HolderLoad, LaneId, Lease, NO_GROUP};

/// The unread messages of a topic that a survey reads to learn their keys, and their bytes.
const SAMPLE_MESSAGES: usize = 1_024;
const SAMPLE_BYTES: usize = 1 << 20;
/// The lanes of a queue that a survey judges: the longest, and a sample of the others.
const LONG_LANES_MAX: usize = 64;
const SAMPLE_LANES: usize = 1_024;
/// The due rows or message groups of a queue that a survey judges one by one.
pub(super) const SAMPLE_ROWS: usize = 1_024;
/// Stands for each of the others.
pub(super) const ORDINARY_ROW: Candidate<'static> = Candidate::Row(&Lease::DEFERRED);
/// The fairness keys whose limit a view applies over all brokers.
const SHARED_KEYS_MAX: usize = 1_024;

/// The leases that a survey has imagined so far, on all topics of a group.
#[derive(Debug, Default)]
pub(in crate::core) struct Projection {
    granted: usize,
    by_key: BTreeMap<u64, u32>,
}

impl Projection {
    /// Returns this broker's use of the limits that span brokers, for a reader that adds them up.
    ///
    /// `allowance` counts the leases of all topics as outside its ledger.
    pub(in crate::core) fn shared_limits(
        &self,
        allowance: &Allowance,
        waiting: u64,
    ) -> Vec<SharedLimit> {
        let mut limits = Vec::new();
        for rule in &allowance.rules {
            let shares = BTreeMap::from([(0, LimitShare { used: rule.used.into(), waiting })]);
            let reason = rule.reason.clone();
            limits.push(SharedLimit { reason, max: rule.max.into(), shares, unlisted: 0 });
        }
        if let Some(max) = allowance.facts.limits.max_key_leases {
            let mut shares = BTreeMap::new();
            for key in allowance.usage.keys.keys().chain(self.by_key.keys()).take(SHARED_KEYS_MAX) {
                let used = allowance.leases_of_key(*key, 0).into();
                let waiting = self.by_key.get(key).copied().unwrap_or(0).into();
                shares.insert(*key, LimitShare { used, waiting });
            }
            let listed: u64 = shares.values().map(|share| share.waiting).sum();
            let unlisted = (self.granted as u64).saturating_sub(listed);
            let reason = Blocked::KeyLeases { max };
            limits.push(SharedLimit { reason, max: max.into(), shares, unlisted });
        }
        if let Some(rate) = allowance.facts.limits.key_rate {
            let listed = self.by_key.iter().take(SHARED_KEYS_MAX);
            let share = |waiting: u32| LimitShare { used: 0, waiting: waiting.into() };
            let shares: BTreeMap<_, _> = listed.map(|(key, jobs)| (*key, share(*jobs))).collect();
            let listed: u64 = shares.values().map(|share| share.waiting).sum();
            let unlisted = (self.granted as u64).saturating_sub(listed);
            limits.push(SharedLimit {
                reason: Blocked::KeyRate,
                max: per_second(rate),
                shares,
                unlisted,
            });
        }
        limits
    }
}

/// A fairness key, and its leases in the surveyed ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyLeases {
    pub(super) key: u64,
    pub(super) here: u32,
}

/// A survey of one ledger.
pub(in crate::core) struct Survey<'a> {
    pub(in crate::core) allowance: &'a Allowance,
    pub(in crate::core) reader: &'a mut dyn MessageReader,
    pub(in crate::core) projection: &'a mut Projection,
    /// The load of the consumer that is best able to take a suspect.
    pub(in crate::core) holder: HolderLoad,
    /// The number of readable queues.
    pub(in crate::core) queues: u32,
    /// Wall time minus lease time.
    pub(in crate::core) wall_offset_ms: i64,
    /// The result. `deliverable` counts the messages that admission permits.
    pub(in crate::core) waiting: Waiting,
}

impl Survey<'_> {
    /// Counts messages that are alike to admission.
    pub(in crate::core) fn offer(&mut self, queue: &Queue, candidate: Candidate<'_>, count: u64) {
        self.offer_of_key(queue, candidate, None, count);
    }

    /// Like [`Survey::offer`], for messages that may have a fairness key.
    pub(super) fn offer_of_key(
        &mut self,
        queue: &Queue,
        candidate: Candidate<'_>,
        key: Option<KeyLeases>,
        count: u64,
    ) {
        if let Some(Err(held)) = key.map(|key| self.allowance.permits_tenant(key.key)) {
            let closed = self.allowance.facts.closed.clone();
            return self.waiting.add(closed.unwrap_or(held.clone()).min(held), count);
        }
        let key_leases = key.map(|key| self.leases_of(key));
        let credit = key.map_or(u64::MAX, |key| self.credit_of(key.key));
        let permits_after = |others: u64| {
            let load = Load {
                granted: self.projection.granted.saturating_add(others as usize),
                holder: self.holder,
                key: key_leases.map(|leases| leases.saturating_add(saturate(others))),
            };
            match self.allowance.permits(queue, candidate, &load) {
                Ok(()) if others >= credit => Err(Blocked::KeyRate),
                Err(why) if others >= credit => Err(why.min(Blocked::KeyRate)),
                verdict => verdict,
            }
        };
        // More leases never lift a limit, so bisection finds the first message that must wait.
        let mut permitted = 0;
        let mut refused_from = count;
        let mut reason = None;
        while permitted < refused_from {
            let middle = permitted.midpoint(refused_from);
            match permits_after(middle) {
                Ok(()) => permitted = middle + 1,
                Err(why) => {
                    refused_from = middle;
                    reason = Some(why);
                }
            }
        }
        if let Some(reason) = reason {
            self.waiting.add(reason, count - permitted);
        }
        self.waiting.deliverable += permitted;
        self.projection.granted = self.projection.granted.saturating_add(permitted as usize);
        if let Some(KeyLeases { key, .. }) = key
            && permitted > 0
        {
            let projected = self.projection.by_key.entry(key).or_default();
            *projected = projected.saturating_add(saturate(permitted));
        }
    }

    /// Counts the messages in the lanes of fairness keys, in bounded time.
    ///
    /// Lanes are in the order of a hash, so the first are a fair sample of the others.
    pub(super) fn offer_lanes(&mut self, queue: &Queue, with_leases: impl Fn(u64) -> KeyLeases) {
        let mut others = queue.lanes.jobs();
        let mut longest: BTreeSet<_> = queue.lanes.longest().take(LONG_LANES_MAX).collect();
        // A held tenant is counted exactly, since it says nothing about any other.
        for key in self.allowance.facts.held.iter().flat_map(|held| held.keys()) {
            let id = LaneId { order_group: NO_GROUP, key: *key };
            longest.extend(queue.lanes.get(id).map(|_| id));
        }
        for id in &longest {
            let count = queue.lanes.jobs_in(*id).min(others);
            self.offer_of_key(queue, Candidate::Unread, Some(with_leases(id.key)), count);
            others -= count;
        }
        let before = std::mem::take(&mut self.waiting);
        let shorter = queue.lanes.iter().filter(|(id, _)| !longest.contains(id));
        for (id, _) in shorter.take(SAMPLE_LANES) {
            let count = queue.lanes.jobs_in(id).min(others);
            self.offer_of_key(queue, Candidate::Unread, Some(with_leases(id.key)), count);
            others -= count;
        }
        let sample = std::mem::replace(&mut self.waiting, before);
        self.waiting.merge(&sample);
        let mut passing = others;
        for jobs in sample.reasons() {
            if matches!(jobs.reason, Blocked::KeyLeases { .. } | Blocked::KeyRate) {
                // Rounded down, so that one passes: a free consumer would look further.
                let share = others.saturating_sub(1).saturating_mul(jobs.count) / sample.total();
                self.waiting.add(jobs.reason.clone(), share);
                passing -= share;
            }
        }
        self.offer(queue, Candidate::Unread, passing);
    }

    /// Returns the real and the imagined leases of a key.
    pub(super) fn leases_of(&self, KeyLeases { key, here }: KeyLeases) -> u32 {
        let projected = self.projection.by_key.get(&key).copied().unwrap_or(0);
        self.allowance.leases_of_key(key, here).saturating_add(projected)
    }

    /// Returns the deliveries that a key's rate allows beyond the imagined ones.
    pub(super) fn credit_of(&self, key: u64) -> u64 {
        let projected = self.projection.by_key.get(&key).copied().unwrap_or(0);
        match self.allowance.facts.limits.key_rate {
            None => u64::MAX,
            Some(_) if self.allowance.key_credit(key) == 0 => 0,
            // While the consumers leave credit unused, more of them would get a second's worth.
            Some(rate) => per_second(rate).saturating_sub(projected.into()),
        }
    }

    /// Counts messages whose retry delay ends at `until_ms` of lease time, or later.
    pub(super) fn add_retry_delay(&mut self, until_ms: i64, count: u64) {
        let until_ms = until_ms.saturating_add(self.wall_offset_ms);
        self.waiting.add(Blocked::RetryDelay { until_ms }, count);
    }

    /// Returns offset and key of the first few messages below `end` whose key is unknown.
    pub(super) fn sample(
        &mut self,
        id: u32,
        queue: &Queue,
        end: u64,
        property: &str,
    ) -> Vec<(u64, u64)> {
        let queues = self.queues.max(1) as usize;
        let mut keys = Vec::new();
        let mut bytes = 0;
        let next = queue.progress.next;
        let has_old_lanes = queue.order().is_some() && !queue.lanes.are_by(property);
        let start = queue.lanes.lowest().filter(|_| has_old_lanes).map_or(next, |(from, _)| from);
        for offset in (start..end).take(SAMPLE_MESSAGES / queues) {
            let Some(size) = self.reader.size(id, offset) else { continue };
            bytes += size;
            if bytes > SAMPLE_BYTES / queues || self.reader.is_waiting() {
                break;
            }
            if offset < next && !queue.lanes.contains(id, offset, self.reader) {
                continue;
            }
            let Some(key) = self.reader.key(id, offset, property) else { break };
            keys.push((offset, key));
        }
        keys
    }

    /// Counts unread messages whose key decides, which only reading them reveals.
    ///
    /// `judge` gets the offset and key of a bounded sample. It offers the message, or returns why
    /// its key keeps it back. The others are estimated by the later half of the sample, in which
    /// the busy keys are known. One always passes, since a free consumer would look further.
    pub(super) fn offer_by_sample(
        &mut self,
        id: u32,
        queue: &Queue,
        unread: u64,
        property: &str,
        mut judge: impl FnMut(&mut Self, u64, u64) -> Result<(), Blocked>,
    ) {
        let mut passes = Vec::new();
        let mut reason = None;
        let sample = self.sample(id, queue, queue.end, property);
        for (offset, key) in sample.into_iter().take(unread as usize) {
            let verdict = judge(self, offset, key);
            passes.push(verdict.is_ok());
            if let Err(why) = verdict {
                self.waiting.add(why.clone(), 1);
                reason = Some(why);
            }
        }
        let others = unread - passes.len() as u64;
        let mut passing = others;
        if let Some(reason) = reason {
            let later = passes.split_off(passes.len() / 2);
            let passed = later.iter().filter(|has_passed| **has_passed).count() as u64;
            passing = (others.saturating_mul(passed) / later.len() as u64).max(1).min(others);
            self.waiting.add(reason, others - passing);
        }
        self.offer(queue, Candidate::Unread, passing);
    }
}

fn saturate(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
