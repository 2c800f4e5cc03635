//! A group's leases, and the rules that limit them.

use std::collections::BTreeMap;

use crate::Head;

/// Returns the leases of a key in proportion to its weight. The lowest share is served first.
#[inline]
#[must_use]
pub fn share_of(leases: u32, weight: u32) -> u64 {
    (u64::from(leases) << 20) / u64::from(weight.max(1))
}

/// The most leases at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseLimits {
    /// For the whole group.
    pub group: Option<u32>,
    /// For each fairness key.
    pub key: Option<u32>,
}

/// The part of its limits that a group uses, as one pop sees it.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The limits.
    pub limits: LeaseLimits,
    /// The group's leases.
    pub leases: u32,
    /// The leases that pops in progress may still add, to any key.
    pub claimed: u32,
    /// The fairness keys that use anything.
    pub keys: BTreeMap<u64, KeyUsage>,
}

/// The part of its limits that a fairness key uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyUsage {
    /// Its leases, with the reserved ones.
    pub leases: u32,
    /// The deliveries that are left to other topics.
    pub reserved: u32,
    /// Whether it was at a limit when the offers were compared. If it became free later in the
    /// pop, the source that happened to be asked next would serve it, whatever its job.
    pub is_closed: bool,
}

/// The reason for which a pop got no job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shortfall {
    /// The broker has no job for this pop.
    #[default]
    Nothing,
    /// The broker has left the delivery to another topic.
    GaveWay,
    /// A limit of the whole group allows no delivery.
    AtLimit,
}

impl Shortfall {
    /// Returns whether the broker's job still goes first, so that no other may deliver instead.
    #[must_use]
    pub fn ends_turn(self) -> bool {
        self != Self::Nothing
    }
}

impl Usage {
    /// Returns the leases that count against the group's limit.
    #[must_use]
    pub fn used(&self) -> u32 {
        self.leases.saturating_add(self.claimed)
    }

    /// Returns the number of further leases that the group may have.
    #[must_use]
    pub fn free(&self) -> u32 {
        self.limits.group.map_or(u32::MAX, |max| max.saturating_sub(self.used()))
    }

    /// Returns the usage of one key.
    #[must_use]
    pub fn key(&self, key: u64) -> KeyUsage {
        self.keys.get(&key).copied().unwrap_or_default()
    }

    /// Adds leases by key. The group's count stays as it is.
    pub fn add_key_leases(&mut self, counts: impl IntoIterator<Item = (u64, u32)>) {
        for (key, leases) in counts {
            let usage = self.keys.entry(key).or_default();
            usage.leases = usage.leases.saturating_add(leases);
        }
    }

    /// Returns the limit on keys, if a key with this many leases has reached it.
    #[inline]
    #[must_use]
    pub fn reached_key_limit(&self, leases: u32) -> Option<u32> {
        self.limits.key.filter(|max| leases.saturating_add(self.claimed) >= *max)
    }

    /// Returns the share of a job's key, or `None` if the key may have no further lease.
    #[must_use]
    pub fn share(&self, head: &Head) -> Option<u64> {
        let key = self.key(head.key);
        self.is_open(key).then(|| share_of(key.leases, head.weight))
    }

    fn is_open(&self, key: KeyUsage) -> bool {
        !key.is_closed && self.reached_key_limit(key.leases).is_none()
    }

    /// Returns whether a key is in use, and is closed or has reached its limit.
    #[must_use]
    pub fn is_blocked(&self, key: u64) -> bool {
        self.keys.get(&key).is_some_and(|usage| !self.is_open(*usage))
    }

    /// Returns all such keys.
    pub fn blocked_keys(&self) -> impl Iterator<Item = u64> {
        self.keys.iter().filter(|(_, usage)| !self.is_open(**usage)).map(|(key, _)| *key)
    }

    /// Allows these keys no lease in this pop.
    pub fn close(&mut self, keys: impl IntoIterator<Item = u64>) {
        for key in keys {
            self.keys.entry(key).or_default().is_closed = true;
        }
    }

    /// Leaves one delivery of a key to another topic.
    pub fn reserve(&mut self, key: u64) {
        self.leases = self.leases.saturating_add(1);
        let usage = self.keys.entry(key).or_default();
        usage.leases = usage.leases.saturating_add(1);
        usage.reserved = usage.reserved.saturating_add(1);
    }

    /// Explains a pop whose job some limit has refused. `allowed` is what the group's limits left.
    ///
    /// A key at its own limit counts as nothing, because other brokers may have other keys.
    #[must_use]
    pub fn shortfall(&self, allowed: usize) -> Shortfall {
        if self.keys.values().any(|key| key.reserved > 0) {
            Shortfall::GaveWay
        } else if allowed == 0 {
            Shortfall::AtLimit
        } else {
            Shortfall::Nothing
        }
    }
}
