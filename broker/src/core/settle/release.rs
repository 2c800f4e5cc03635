//! Releases the leases of lost and silent clients, and those that no client got.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::MappedMutexGuard;

use super::Settler;
use super::outcome::Outcome;
use crate::clients::liveness::{ExpiredClients, Expiry};
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent, Ledger};
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use waybill_store::{Admit, Commit};

/// A lease that ends within this time may expire before the next check of lost clients.
const EXPIRING_MS: i64 = 2_000;

impl Settler {
    /// Returns the ids of clients that have leases, or had some at startup.
    pub(crate) fn holders(&self) -> Vec<Arc<str>> {
        self.state.holders.names()
    }

    /// Releases these clients' leases in all groups. Returns their number, and the commits.
    ///
    /// Silent clients keep leases whose duration they chose themselves. A lease keeps its pop time,
    /// so a client that is still alive can acknowledge until the redelivery. Each group and topic
    /// takes one log record, unless it has too many leases for one batch.
    ///
    /// `is_expired` is asked under each ledger's lock. A poll counts as a sign of life before it
    /// takes that lock, so a client that returns meanwhile never loses a lease that it then gets.
    /// The leases of a client that `has_left` cleanly are released without recording a death.
    ///
    /// # Errors
    /// The store rejects writes. The broker then reopens it and retries.
    pub(crate) fn release_clients(
        &self,
        gone: &ExpiredClients,
        is_expired: impl Fn(&str, Expiry) -> bool,
        has_left: impl Fn(&str) -> bool,
        has_several_jobs: impl Fn(&str) -> bool,
    ) -> Result<(u64, Vec<Commit>), BrokerError> {
        let lost = gone.lost.iter().map(|id| (&**id, Expiry::Lost));
        let clients = lost.chain(gone.silent.iter().map(|id| (&**id, Expiry::Silent)));
        let holders: HashMap<u32, (&str, Expiry)> = clients
            .map(|(id, expiry)| (self.state.holders.find(Some(id)), (id, expiry)))
            .filter(|(holder, _)| *holder != 0)
            .collect();
        if holders.is_empty() {
            return Ok((0, Vec::new()));
        }
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        self.state.store.admit(Admit::State)?;
        let is_over = |lease: &Lease| {
            holders.get(&lease.holder).is_some_and(|&(id, expiry)| {
                (expiry == Expiry::Lost || !lease.client_chose_duration) && is_expired(id, expiry)
            })
        };
        let left = holders.iter().filter(|(_, (id, _))| has_left(id));
        let left: HashSet<u32> = left.map(|(holder, _)| *holder).collect();
        let mut leased = self.count_by_holder(&group_topics, is_over, has_several_jobs);
        leased.extend(self.state.suspects.last_loads.lock().iter());
        let mut released = 0;
        let mut commits = Vec::new();
        for group_topic in group_topics {
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let now = self.state.now();
            let died_with = |lease: &Lease| {
                let has_died = !left.contains(&lease.holder) && is_over(lease);
                has_died.then(|| leased.get(&lease.holder).copied().unwrap_or(1))
            };
            let mut releases = ledger.releases_of_lost_holders(now, died_with, 0);
            if !left.is_empty() {
                for (delivery, lease) in ledger.expiring(now, i64::MAX) {
                    if left.contains(&lease.holder) && is_over(lease) {
                        releases.push(LeaseChange::new(delivery, 0, LeaseEvent::Stop));
                    }
                }
            }
            released += releases.len();
            commits.extend(self.release(&group_topic, ledger, now, &releases));
        }
        Ok((released as u64, commits))
    }

    /// Records a death on the expiring leases of disconnected clients, keeping their deadlines.
    ///
    /// A lease shorter than `clientGoneAfter` would otherwise expire as an ordinary failure, and a
    /// poison message would use up the attempts of its whole batch. A client that comes back can
    /// still acknowledge and extend.
    pub(crate) fn record_likely_deaths(
        &self,
        cut_off: &[Arc<str>],
        has_several_jobs: impl Fn(&str) -> bool,
    ) {
        let holders = self.state.holders.numbers(cut_off);
        let mut loads = self.state.suspects.last_loads.lock();
        loads.retain(|holder, _| holders.contains(holder));
        if holders.is_empty() || self.state.store.admit(Admit::State).is_err() {
            return;
        }
        let is_cut_off = |lease: &Lease| holders.contains(&lease.holder);
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        let is_expiring = |group_topic: &&Arc<GroupTopic>| {
            let now = self.state.now();
            group_topic.open_ledger().is_some_and(|ledger| {
                ledger.expiring(now, now + EXPIRING_MS).any(|(_, lease)| is_cut_off(lease))
            })
        };
        let expiring: Vec<_> = group_topics.iter().filter(is_expiring).collect();
        if expiring.is_empty() {
            return;
        }
        for (holder, load) in self.count_by_holder(&group_topics, is_cut_off, has_several_jobs) {
            loads.entry(holder).or_insert(load);
        }
        for group_topic in expiring {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let now = self.state.now();
            let deaths: Vec<_> = ledger
                .expiring(now, now + EXPIRING_MS)
                .filter_map(|(delivery, lease)| {
                    let death = LeaseEvent::HolderDeath { leases: *loads.get(&lease.holder)? };
                    Some(LeaseChange {
                        client_chose_duration: Some(lease.client_chose_duration),
                        ..LeaseChange::new(delivery, lease.deadline_ms() - now, death)
                    })
                })
                .collect();
            // No need to wait: if the write fails, the leases simply expire.
            drop(self.release(group_topic, ledger, now, &deaths));
        }
    }

    /// Counts leases by holder. The fewer a client had, the more likely each is to have crashed it.
    fn count_by_holder(
        &self,
        group_topics: &[Arc<GroupTopic>],
        include: impl Fn(&Lease) -> bool,
        has_several_jobs: impl Fn(&str) -> bool,
    ) -> HashMap<u32, u32> {
        let mut leased = HashMap::<u32, u32>::new();
        for group_topic in group_topics {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            for lease in ledger.leased(self.state.now()).filter(|lease| include(lease)) {
                *leased.entry(lease.holder).or_default() += 1;
            }
        }
        for (holder, leases) in &mut leased {
            // Its other jobs may be on other brokers.
            if self.state.holders.name(*holder).is_some_and(|id| has_several_jobs(&id)) {
                *leases = (*leases).max(2);
            }
        }
        leased
    }

    /// Releases messages that their client never got, without counting the attempt.
    pub(in crate::core) fn release_undelivered(
        &self,
        group_topic: &GroupTopic,
        deliveries: impl Iterator<Item = DeliveryRef>,
    ) {
        let releases: Vec<_> = deliveries.map(LeaseChange::undelivered).collect();
        let Some(ledger) = group_topic.open_ledger() else { return };
        // No need to wait: if the write fails, the store is reopened and the leases simply expire.
        drop(self.release(group_topic, ledger, self.state.now(), &releases));
    }

    pub(super) fn release(
        &self,
        group_topic: &GroupTopic,
        ledger: MappedMutexGuard<'_, Ledger>,
        now_ms: i64,
        releases: &[LeaseChange],
    ) -> Option<Commit> {
        self.apply(group_topic, ledger, now_ms, releases.iter().copied().map(Outcome::Change))
            .commit
    }
}
