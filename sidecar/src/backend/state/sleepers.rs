//! The receives of one group and topic that wait for an announcement, in the order of their ranks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::Notify;
use waybill_protocol::internal::watchers::Rank;

/// Decides which receive is woken. Among equals, it is the one that has waited longest.
#[derive(Clone, Copy)]
pub(super) enum WakeOrder {
    Plain,
    Scaled,
    /// Ranks do not count.
    Arrival,
}

#[derive(Default)]
pub(super) struct Sleepers {
    by_number: BTreeMap<u64, (Rank, Arc<Notify>)>,
    plain: BTreeSet<(i32, u64)>,
    scaled: BTreeSet<(i32, u64)>,
    last_number: u64,
}

impl Sleepers {
    /// Adds a receive, and returns its number.
    pub(super) fn add(&mut self, rank: Rank, signal: Arc<Notify>) -> u64 {
        self.last_number += 1;
        self.insert(self.last_number, rank, signal);
        self.last_number
    }

    /// Moves a receive, unless it has been woken.
    pub(super) fn rerank(&mut self, number: u64, rank: Rank) {
        if let Some(signal) = self.remove(number) {
            self.insert(number, rank, signal);
        }
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Arc<Notify>> {
        let (rank, signal) = self.by_number.remove(&number)?;
        self.plain.remove(&(rank.plain, number));
        self.scaled.remove(&(rank.scaled, number));
        Some(signal)
    }

    /// Returns the rank of the first receive in either order.
    pub(super) fn best(&self) -> Option<Rank> {
        Some(Rank { plain: self.plain.first()?.0, scaled: self.scaled.first()?.0 })
    }

    /// Wakes up to `count` receives.
    pub(super) fn wake(&mut self, order: WakeOrder, count: usize) {
        for _ in 0..count {
            let first = match order {
                WakeOrder::Plain => self.plain.first().map(|(_, number)| *number),
                WakeOrder::Scaled => self.scaled.first().map(|(_, number)| *number),
                WakeOrder::Arrival => self.by_number.keys().next().copied(),
            };
            let Some(signal) = first.and_then(|number| self.remove(number)) else { return };
            signal.notify_one();
        }
    }

    fn insert(&mut self, number: u64, rank: Rank, signal: Arc<Notify>) {
        self.plain.insert((rank.plain, number));
        self.scaled.insert((rank.scaled, number));
        self.by_number.insert(number, (rank, signal));
    }
}
