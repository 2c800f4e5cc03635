//! Adds up a group's leases over all brokers. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::remoting::Pace;
use waybill_protocol::remoting::turns::{BrokerLeases, Elsewhere, GroupLimits, GroupLoad};

/// Brokers let deliveries run this far ahead of their rate.
const BURST_US: i64 = 100_000;

/// A group's state on all brokers, as one pop sees it.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    /// The brokers that have answered.
    pub(crate) answers: BTreeMap<String, GroupLoad>,
    /// The latest counts of all brokers, which stand in for missing answers.
    pub(crate) known: Vec<BrokerLeases>,
    /// The leases that other turns may still add.
    pub(crate) claimed: u32,
    /// The keys that were at a limit when the turn began. One that gets free during the turn
    /// would be served by the broker that happens to be asked next, whatever its job.
    pub(crate) closed_keys: BTreeSet<u64>,
    /// The topics on which receives wait for a turn.
    pub(crate) waiting_topics: Vec<String>,
    /// Whether the pop takes new messages before retries, unless its broker decides.
    pub(crate) new_first: Option<bool>,
}

impl Loads {
    /// Adds what the answers say of silent brokers and of other turns.
    pub(crate) fn complete(&mut self) {
        let unknown_turns = self.answers.values().map(|load| load.claimed).max().unwrap_or(0);
        self.claimed = self.claimed.saturating_add(unknown_turns);
        let mut known: Vec<_> =
            self.answers.values_mut().flat_map(|load| std::mem::take(&mut load.known)).collect();
        // The counts of the grant lack the keys, and so come last among equals.
        known.append(&mut self.known);
        known.sort_by_cached_key(|it| (it.broker.clone(), Reverse(it.version), Reverse(it.leases)));
        known.dedup_by(|later, first| later.broker == first.broker);
        self.known = known;
    }

    /// Finds the keys that are at a limit. Returns the brokers that have offered only such keys.
    pub(crate) fn close_keys(&mut self, limits: &GroupLimits) -> Vec<String> {
        if let Some(max) = limits.max_key_leases {
            let full = self
                .key_leases(None)
                .into_iter()
                .filter(|(_, leases)| leases.saturating_add(self.claimed) >= max);
            self.closed_keys = full.map(|(key, _)| key).collect();
        }
        let paces = self.answers.values().flat_map(|load| &load.paces);
        self.closed_keys.extend(paces.filter(|it| it.wait_us > BURST_US).filter_map(|it| it.key));
        let is_void = |load: &GroupLoad| {
            !load.waiting.is_empty()
                && load.waiting.iter().all(|it| self.closed_keys.contains(&it.key))
        };
        self.answers
            .iter()
            .filter(|(_, load)| is_void(load))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns the leases of each broker but one, in all and by key.
    fn counts(&self, except: Option<&str>) -> impl Iterator<Item = (u32, &[(u64, u32)])> {
        let silent = self.known.iter().filter(|it| !self.answers.contains_key(&it.broker));
        let silent = silent.map(|it| (&it.broker, it.leases, &it.key_leases));
        let answered = self.answers.iter().map(|(broker, it)| (broker, it.leases, &it.key_leases));
        let others = answered.chain(silent).filter(move |(name, ..)| Some(name.as_str()) != except);
        others.map(|(_, leases, by_key)| (leases, by_key.as_slice()))
    }

    fn leases(&self, except: Option<&str>) -> u32 {
        self.counts(except).fold(0, |sum, (leases, _)| sum.saturating_add(leases))
    }

    /// Returns the paces that other brokers know better than `own`.
    fn newer_paces(&self, own: Option<&GroupLoad>) -> Vec<Pace> {
        let mut newest = BTreeMap::<_, Pace>::new();
        for pace in self.answers.values().flat_map(|load| &load.paces) {
            if newest.get(&pace.key).is_none_or(|known| known.version < pace.version) {
                newest.insert(pace.key, *pace);
            }
        }
        for pace in own.iter().flat_map(|load| &load.paces) {
            if newest.get(&pace.key).is_some_and(|known| known.version == pace.version) {
                newest.remove(&pace.key);
            }
        }
        newest.into_values().collect()
    }

    /// Returns the paces that some broker has missed, as while it was down.
    pub(crate) fn missed_paces(&self) -> impl Iterator<Item = Pace> {
        // Older brokers keep none.
        let keepers = self.answers.values().filter(|load| load.counted_ms.is_some());
        let missed = keepers.flat_map(|load| self.newer_paces(Some(load)));
        missed.map(|pace| (pace.key, pace)).collect::<BTreeMap<_, _>>().into_values()
    }

    /// Returns the number of further leases that the group may have.
    pub(crate) fn free(&self, limits: &GroupLimits) -> u32 {
        let used = self.leases(None).saturating_add(self.claimed);
        limits.max_leases.map_or(u32::MAX, |max| max.saturating_sub(used))
    }

    /// Returns what `broker` cannot see.
    pub(crate) fn elsewhere(&self, broker: &str) -> Elsewhere {
        let own = self.answers.get(broker);
        let others = self.answers.iter().filter(|(name, _)| *name != broker);
        Elsewhere {
            leases: self.leases(Some(broker)),
            new_first: self.new_first,
            rivals: others.flat_map(|(_, load)| &load.rivals).cloned().collect(),
            waiting_topics: self.waiting_topics.clone(),
            paces: self.newer_paces(own),
            counted_ms: own.and_then(|load| load.counted_ms),
            claimed: self.claimed,
            key_leases: self.key_leases(Some(broker)).into_iter().collect(),
            ..Elsewhere::default()
        }
    }

    /// Returns the leases of each fairness key, and `u32::MAX` for a closed one.
    pub(crate) fn key_leases(&self, except: Option<&str>) -> BTreeMap<u64, u32> {
        let mut sums = BTreeMap::<u64, u32>::new();
        for (key, leases) in self.counts(except).flat_map(|(_, by_key)| by_key) {
            let sum = sums.entry(*key).or_default();
            *sum = sum.saturating_add(*leases);
        }
        sums.extend(self.closed_keys.iter().map(|key| (*key, u32::MAX)));
        sums
    }
}
