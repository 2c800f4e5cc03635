//! Keeps a number of slots exact for a consumer that receives through several sidecars.
//!
//! Before its first pop, a sidecar counts the consumer's leases on all brokers, and bids an epoch
//! with that request. Brokers then refuse the pops of lower epochs, whose counts are outdated. The
//! refused sidecar counts and bids again. A consumer with one sidecar never notices.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;

use crate::error::BrokerError;

/// At this number of consumers, the older half is forgotten.
const CONSUMERS_MAX: usize = 200_000;

/// The highest epoch of each consumer, by the hash of group and client.
#[derive(Debug, Default)]
pub(crate) struct SlotEpochs {
    hasher: RandomState,
    epochs: Mutex<HashMap<u64, u64>>,
}

impl SlotEpochs {
    /// Records an epoch, and returns the highest before it, or 0.
    pub(crate) fn raise(&self, group: &str, client: &str, epoch: u64) -> u64 {
        let (consumer, mut epochs) = (self.hasher.hash_one((group, client)), self.epochs.lock());
        if epochs.len() >= CONSUMERS_MAX {
            let mut all: Vec<u64> = epochs.values().copied().collect();
            let median = *all.select_nth_unstable(CONSUMERS_MAX / 2).1;
            epochs.retain(|_, epoch| *epoch > median);
        }
        let highest = epochs.entry(consumer).or_default();
        std::mem::replace(highest, epoch.max(*highest))
    }

    /// Returns whether a consumer has had a number of slots.
    pub(in crate::core) fn knows(&self, group: &str, client: &str) -> bool {
        self.epochs.lock().contains_key(&self.hasher.hash_one((group, client)))
    }

    /// Checks that no other sidecar has counted the consumer's leases since this epoch.
    pub(in crate::core) fn check(
        &self,
        group: &str,
        client: &str,
        epoch: u64,
    ) -> Result<(), BrokerError> {
        match self.raise(group, client, epoch) {
            highest if highest > epoch => Err(BrokerError::SlotsOutdated(highest)),
            _ => Ok(()),
        }
    }
}
