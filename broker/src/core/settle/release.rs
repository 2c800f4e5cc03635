//! Releases the leases of expired workers, and those that no worker got.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::MappedMutexGuard;
use tracing::info;
use waybill_protocol::internal::sessions::is_session;

use super::Settler;
use super::outcome::Outcome;
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent, Ledger};
use crate::core::state::group_topic::GroupTopic;
use crate::core::workers::{ExpiredWorker, Expiry};
use crate::error::BrokerError;
use waybill_store::{Admit, Commit};

/// A lease that ends within this time may expire before the next check of lost clients.
const EXPIRING_MS: i64 = 2_000;

/// Records the death of a holder with so many `leases`, and keeps the deadline.
///
/// The lease would otherwise expire as an ordinary failure, and a poison message would use up the
/// attempts of its whole batch. A client that comes back can still acknowledge and extend.
fn death_at_deadline(
    delivery: DeliveryRef,
    lease: &Lease,
    leases: u32,
    now_ms: i64,
) -> LeaseChange {
    LeaseChange::new(delivery, lease.deadline_ms() - now_ms, LeaseEvent::HolderDeath { leases })
}

impl Settler {
    /// Releases the leases of those of these workers that have not returned. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The workers stay expired, so the next sweep finds them again.
    pub(crate) async fn release_workers(
        &self,
        mut expired: Vec<ExpiredWorker>,
    ) -> Result<u64, BrokerError> {
        if expired.is_empty() {
            return Ok(0);
        }
        self.save_stranded(i64::MAX);
        let (leases, commits) = self.release_leases_of(&expired)?;
        join_all(commits).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        expired.retain(|worker| self.state.workers.lock().forget(worker));
        let is_lost = |worker: &ExpiredWorker| worker.expiry.is_disconnection();
        let lost = expired.iter().filter(|worker| is_lost(worker)).count();
        // Another silent client may only be busy, but a session's stream goes on during its jobs.
        let absent = expired.iter().filter(|worker| is_lost(worker) || is_session(&worker.id));
        let absent: Vec<_> = absent.map(|worker| &worker.id).collect();
        self.state.members.lock().inferred.forget(&absent);
        self.state.metrics.clients_gone(expired.len() as u64, leases);
        if leases > 0 {
            info!(
                lost,
                silent = expired.len() - lost,
                leases,
                "released leases of clients that no sidecar vouches for"
            );
        }
        Ok(leases)
    }

    /// Returns the number of released leases, and the commits.
    ///
    /// A lease keeps its pop time, so a worker that is still alive can acknowledge until the
    /// redelivery. Each group and topic takes one log record, unless it has too many leases.
    fn release_leases_of(
        &self,
        expired: &[ExpiredWorker],
    ) -> Result<(u64, Vec<Commit>), BrokerError> {
        let workers = &self.state.workers;
        let holders: HashMap<u32, &ExpiredWorker> = expired
            .iter()
            .map(|worker| (self.state.holders.find(Some(&worker.id)), worker))
            .filter(|(holder, _)| *holder != 0)
            .collect();
        if holders.is_empty() {
            return Ok((0, Vec::new()));
        }
        let group_topics = self.state.all_group_topics();
        self.state.store.admit(Admit::State)?;
        // This is asked under each ledger's lock. A poll counts as a sign of life before it takes
        // that lock, so a worker that returns meanwhile never loses a lease that it then gets.
        let expiry_of = |lease: &Lease| {
            let worker = holders.get(&lease.holder)?;
            if workers.lock().is_expired(worker) { Some(worker.expiry) } else { None }
        };
        let is_over = |lease: &Lease| expiry_of(lease).is_some_and(|expiry| expiry.releases(lease));
        let left = holders.iter().filter(|(_, worker)| workers.lock().has_left(&worker.id));
        let left: HashSet<u32> = left.map(|(holder, _)| *holder).collect();
        let has_died = |lease: &Lease| {
            let is_dead = |expiry: Expiry| expiry == Expiry::Ended || expiry.releases(lease);
            !left.contains(&lease.holder) && expiry_of(lease).is_some_and(is_dead)
        };
        let mut leased = self.count_by_holder(&group_topics, has_died);
        leased.extend(self.state.suspects.last_loads.lock().iter());
        let load_of = |lease: &Lease| leased.get(&lease.holder).copied().unwrap_or(1);
        let mut released = 0;
        let mut commits = Vec::new();
        for group_topic in group_topics {
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let now = self.state.now();
            let died_with = |lease: &Lease| {
                if has_died(lease) && is_over(lease) { Some(load_of(lease)) } else { None }
            };
            let mut changes = ledger.releases_of_lost_holders(now, died_with, 0);
            released += changes.len();
            for (delivery, lease) in ledger.expiring(now, i64::MAX) {
                if left.contains(&lease.holder) && is_over(lease) {
                    changes.push(LeaseChange::new(delivery, 0, LeaseEvent::Stop));
                    released += 1;
                } else if lease.client_chose_duration && has_died(lease) {
                    changes.push(death_at_deadline(delivery, lease, load_of(lease), now));
                }
            }
            commits.extend(self.release(&group_topic, ledger, now, &changes));
        }
        Ok((released as u64, commits))
    }

    /// Records a death on the expiring leases of disconnected clients, keeping their deadlines.
    ///
    /// These leases are shorter than `clientGoneAfter`, so they end before their clients expire.
    pub(super) fn record_likely_deaths(&self, disconnected: &[Arc<str>]) {
        self.state.suspects.siblings.forget_old_deaths(self.state.now());
        let holders = self.state.holders.numbers(disconnected);
        let mut loads = self.state.suspects.last_loads.lock();
        loads.retain(|holder, _| holders.contains(holder));
        if holders.is_empty() || self.state.store.admit(Admit::State).is_err() {
            return;
        }
        let is_disconnected = |lease: &Lease| holders.contains(&lease.holder);
        let group_topics = self.state.all_group_topics();
        let is_expiring = |group_topic: &&Arc<GroupTopic>| {
            let now = self.state.now();
            group_topic.open_ledger().is_some_and(|ledger| {
                ledger.expiring(now, now + EXPIRING_MS).any(|(_, lease)| is_disconnected(lease))
            })
        };
        let expiring: Vec<_> = group_topics.iter().filter(is_expiring).collect();
        if expiring.is_empty() {
            return;
        }
        for (holder, load) in self.count_by_holder(&group_topics, is_disconnected) {
            loads.entry(holder).or_insert(load);
        }
        for group_topic in expiring {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let now = self.state.now();
            let deaths: Vec<_> = ledger
                .expiring(now, now + EXPIRING_MS)
                .filter_map(|(delivery, lease)| {
                    Some(death_at_deadline(delivery, lease, *loads.get(&lease.holder)?, now))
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
    ) -> HashMap<u32, u32> {
        let mut leased = HashMap::<u32, u32>::new();
        for group_topic in group_topics {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            for lease in ledger.leased(self.state.now()).filter(|lease| include(lease)) {
                *leased.entry(lease.holder).or_default() += 1;
            }
        }
        for (holder, leases) in &mut leased {
            let Some(id) = self.state.holders.name(*holder) else { continue };
            *leases = (*leases).max(self.state.leases_of_dead_worker(&id));
            // Its other jobs may be on other brokers.
            let profile = self.state.workers.lock().profile(&id);
            if profile.is_some_and(|profile| profile.has_several_jobs) {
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

    /// Gives back attempts that a failing worker had on credit. Returns whether there were any.
    #[cold]
    pub(in crate::core) fn refund_for(
        &self,
        group_topic: &GroupTopic,
        client: Option<&str>,
        max: usize,
    ) -> bool {
        let refund = |delivery| LeaseChange::new(delivery, 0, LeaseEvent::Refund);
        let deliveries = self.state.take_refunds(group_topic, client, max);
        let refunds: Vec<_> = deliveries.into_iter().map(refund).collect();
        if !refunds.is_empty()
            && let Some(ledger) = group_topic.open_ledger()
        {
            // No need to wait: if the write fails, the jobs are retried after their delay.
            drop(self.release(group_topic, ledger, self.state.now(), &refunds));
        }
        !refunds.is_empty()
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
