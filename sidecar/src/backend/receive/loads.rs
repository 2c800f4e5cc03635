//! Adds up a group's leases over all brokers. Pure.

use std::collections::BTreeMap;

use waybill_protocol::remoting::{BrokerLeases, Elsewhere, GroupLimits, GroupLoad};

/// A group's state on all brokers, as one pop sees it.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    /// The brokers that have answered.
    pub(crate) answers: BTreeMap<String, GroupLoad>,
    /// The latest counts of all brokers, which stand in for missing answers.
    pub(crate) known: Vec<BrokerLeases>,
    /// The leases that other turns may still add.
    pub(crate) claimed: u32,
}

impl Loads {
    /// Returns the leases of each broker.
    pub(crate) fn leases(&self) -> impl Iterator<Item = BrokerLeases> {
        let silent = self.known.iter().filter(|it| !self.answers.contains_key(&it.broker));
        let answered = self.answers.iter().map(|(broker, load)| BrokerLeases {
            broker: broker.clone(),
            leases: load.leases,
            ..BrokerLeases::default()
        });
        answered.chain(silent.cloned())
    }

    /// Returns the number of further leases that the group may have.
    pub(crate) fn free(&self, limits: &GroupLimits) -> u32 {
        let used = self.leases().fold(self.claimed, |sum, it| sum.saturating_add(it.leases));
        limits.max_leases.map_or(u32::MAX, |max| max.saturating_sub(used))
    }

    /// Returns what `broker` cannot see.
    pub(crate) fn elsewhere(&self, broker: &str) -> Elsewhere {
        let others = self.leases().filter(|it| it.broker != broker);
        Elsewhere {
            leases: others.fold(0, |sum: u32, it| sum.saturating_add(it.leases)),
            claimed: self.claimed,
            key_leases: self.key_leases(Some(broker)).into_iter().collect(),
            ..Elsewhere::default()
        }
    }

    /// Returns the leases of each fairness key.
    pub(crate) fn key_leases(&self, except: Option<&str>) -> BTreeMap<u64, u32> {
        let mut sums = BTreeMap::<u64, u32>::new();
        let loads = self.answers.iter().filter(|(broker, _)| Some(broker.as_str()) != except);
        for (key, leases) in loads.flat_map(|(_, load)| &load.key_leases) {
            let sum = sums.entry(*key).or_default();
            *sum = sum.saturating_add(*leases);
        }
        sums
    }
}
