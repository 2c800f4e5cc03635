//! Isolates suspects: messages whose holder died.
//!
//! Any message leased to a dead client may have crashed it. None is charged an attempt, but all
//! become suspects. With each death, a suspect's holder may lease fewer other messages, so the
//! culprit soon ends up alone while the others complete. Once a holder dies with only that message,
//! all its deaths count as attempts.

use std::collections::BTreeMap;

use super::Ledger;
use super::queue::Queue;
use super::types::{DeliveryRef, HolderLoad, Lease};

/// Time that a suspect waits for a lightly loaded holder before one is reserved for it.
const WAIT_MS: i64 = 60_000;

impl Lease {
    /// Returns whether a holder of this message has died.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.deaths > 0
    }

    /// Returns the most leases that the next holder of this message may have.
    pub(super) fn next_load_limit(&self, max_attempts: u32) -> usize {
        self.load_limit(self.counted(), max_attempts)
    }

    /// Returns the load that this delivery puts on its holder.
    pub(in crate::core) fn load(&self, max_attempts: u32) -> HolderLoad {
        HolderLoad {
            leased: 1,
            max: self.load_limit(self.attempts.saturating_sub(1), max_attempts),
        }
    }

    /// Returns the most leases, including this one, that a holder may have after `failed` attempts.
    fn load_limit(&self, failed: u32, max_attempts: u32) -> usize {
        if !self.is_suspect() {
            return usize::MAX;
        }
        let by_deaths = match self.deaths {
            // Most deaths are not caused by a message, and the survivors must take over at once.
            1 => usize::MAX,
            2 => 8,
            3 => 2,
            _ => 1,
        };
        // Isolate the message while attempts remain.
        let failed = failed.saturating_add(self.uncharged_deaths());
        let by_attempts = match self.max_attempts(max_attempts).saturating_sub(failed) {
            0 | 1 => 1,
            2 => 4,
            3 => 16,
            _ => usize::MAX,
        };
        by_deaths.min(by_attempts)
    }
}

impl HolderLoad {
    /// No leases and no limit.
    pub const ANY: Self = Self { leased: 0, max: usize::MAX };

    /// Combines two loads: the sum of their leases, and the lower limit.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { leased: self.leased.saturating_add(other.leased), max: self.max.min(other.max) }
    }
}

/// A holder that gets no new messages until it can receive a suspect.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReservedHolder {
    holder: u32,
    leased: usize,
    seen_ms: i64,
    /// Whether the group's limits would have let the holder take a message.
    pub(super) has_room: bool,
}

impl Ledger {
    /// Returns whether any open message is a suspect.
    #[must_use]
    pub fn has_suspects(&self) -> bool {
        self.queues.values().any(Queue::has_suspects)
    }

    /// Returns the leases that clients are working on.
    pub fn leased(&self, now_ms: i64) -> impl Iterator<Item = &Lease> {
        self.unreleased().map(|(.., lease)| lease).filter(move |lease| lease.is_leased(now_ms))
    }

    /// Returns the leases that clients are working on and that expire by `until_ms`.
    pub fn expiring(
        &self,
        now_ms: i64,
        until_ms: i64,
    ) -> impl Iterator<Item = (DeliveryRef, &Lease)> {
        self.queues.iter().flat_map(move |(id, queue)| {
            let due =
                queue.due_after(now_ms).take_while(move |(deadline, ..)| *deadline <= until_ms);
            due.filter(move |(.., lease)| lease.is_leased(now_ms)).map(|(_, offset, lease)| {
                (DeliveryRef { queue: *id, offset, pop_time_ms: lease.pop_time_ms }, lease)
            })
        })
    }

    /// Returns a holder's load in this ledger. Scans the unreleased rows.
    #[must_use]
    pub fn load_of(&self, now_ms: i64, holder: u32, max_attempts: u32) -> HolderLoad {
        // Holder 0 stands for all unknown clients, so its leases do not add up.
        let leased = self.leased(now_ms).filter(|lease| holder != 0 && lease.holder == holder);
        leased.fold(HolderLoad::ANY, |load, lease| load.and(lease.load(max_attempts)))
    }

    /// Adds the load of each known holder to `loads`. Scans the unreleased rows.
    pub fn add_loads(&self, now_ms: i64, max_attempts: u32, loads: &mut BTreeMap<u32, HolderLoad>) {
        for lease in self.leased(now_ms).filter(|lease| lease.holder != 0) {
            let load = loads.entry(lease.holder).or_insert(HolderLoad::ANY);
            *load = load.and(lease.load(max_attempts));
        }
    }

    /// Returns a reservation if the suspect is overdue, and this holder is the least loaded.
    pub(super) fn reservation(
        &self,
        suspect: &Lease,
        holder: u32,
        load: HolderLoad,
        max_attempts: u32,
    ) -> Option<ReservedHolder> {
        let overdue_ms = self.clock_ms - WAIT_MS;
        let fits = load.leased < load.max.min(suspect.next_load_limit(max_attempts));
        if fits || holder == 0 || suspect.deadline_ms() > overdue_ms {
            return None;
        }
        let is_better = |other: &ReservedHolder| {
            other.holder != holder && other.leased <= load.leased && other.seen_ms > overdue_ms
        };
        if self.reserved_holder.as_ref().is_some_and(is_better) {
            return None;
        }
        Some(ReservedHolder { holder, leased: load.leased, seen_ms: self.clock_ms, has_room: true })
    }

    /// Returns the reserved holder, if its worker's other queues must respect the reservation.
    ///
    /// A queue that is paused or at a limit would keep that worker waiting for nothing.
    pub(in crate::core) fn reserved_across_queues(&self, now_ms: i64) -> Option<u32> {
        let reserved = self.reserved_holder?;
        if reserved.has_room && reserved.seen_ms > now_ms - WAIT_MS {
            Some(reserved.holder)
        } else {
            None
        }
    }

    /// Returns whether an overdue suspect waits for this holder's load to fall.
    pub(in crate::core) fn waits_for(
        &self,
        holder: u32,
        load: HolderLoad,
        max_attempts: u32,
    ) -> bool {
        let firsts =
            self.queues.iter().filter_map(|(id, queue)| Some((queue.next_suspect(None)?, *id)));
        let oldest = firsts.min().and_then(|((_, offset), id)| self.get(id, offset));
        oldest
            .is_some_and(|suspect| self.reservation(suspect, holder, load, max_attempts).is_some())
    }
}
