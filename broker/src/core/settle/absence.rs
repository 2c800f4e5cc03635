//! The leases of clients whose sidecar is away: prolongs, reserves and restores them.
//!
//! [`crate::clients::outages`] decides when.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::remoting::ChangedBy;
use waybill_store::{Admit, Batch};

use super::Settler;
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent, LeaseState, Ledger};

/// Time for a client that has reconnected to make a call, and for its sidecar to adopt its leases.
pub(crate) const RESUME_MS: i64 = 10_000;
/// The most time that a lease which nobody renews gets back. A new process may use a dead one's id.
const RESTORED_MAX_MS: i64 = 120_000;
/// The time that such a lease gets if a release has replaced its deadline.
const UNKNOWN_LEFT_MS: i64 = 30_000;
const IDS_PER_BATCH: usize = 64;

/// A lease as it was when its holder was cut off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StrandedLease {
    /// The ids of group and topic.
    ledger: (u32, u32),
    delivery: DeliveryRef,
    pub(crate) deadline_ms: i64,
    left_ms: i64,
    is_renewed: bool,
}

/// Stranded leases by client id.
pub(crate) type StrandedLeases = BTreeMap<Arc<str>, Vec<StrandedLease>>;

/// The time that a stranded lease gets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reprieve {
    pub(crate) lease: StrandedLease,
    /// The end of the outage, from which the lease has the time that it had left.
    pub(crate) end_ms: i64,
    /// The time until which the holder is awaited; `None` if it has returned.
    pub(crate) awaited_until_ms: Option<i64>,
}

impl StrandedLease {
    /// Returns the lease, unless it has ended, was redelivered, or somebody has released it.
    fn find<'a>(&self, ledger: &'a Ledger) -> Option<&'a Lease> {
        let lease = ledger.get(self.delivery.queue, self.delivery.offset)?;
        (lease.pop_time_ms == self.delivery.pop_time_ms && may_be_running(lease)).then_some(lease)
    }
}

/// A death that the broker has presumed may have been only that of the sidecar.
fn may_be_running(lease: &Lease) -> bool {
    match lease.state {
        LeaseState::PresumedDead(_) => lease.changed_by == ChangedBy::Broker,
        LeaseState::Deferred | LeaseState::Transferring | LeaseState::Released(_) => false,
        _ => lease.changed_by != ChangedBy::Operator,
    }
}

impl Reprieve {
    fn add_events(&self, lease: &Lease, now_ms: i64, events: &mut Vec<LeaseChange>) {
        let StrandedLease { delivery, deadline_ms, left_ms, is_renewed, .. } = self.lease;
        let wanted_ms = match self.awaited_until_ms {
            Some(until_ms) if lease.is_released() => until_ms,
            // The lease outlasts the wait, so that a dead holder's is released as such.
            until_ms if is_renewed => until_ms.unwrap_or(now_ms) + RESUME_MS,
            _ => deadline_ms.max(self.end_ms + left_ms.min(RESTORED_MAX_MS)),
        };
        if wanted_ms <= now_ms {
            return;
        }
        let change = |event| LeaseChange::new(delivery, wanted_ms - now_ms, event);
        if wanted_ms > lease.deadline_ms() {
            events.push(change(LeaseEvent::Outage));
        }
        if lease.is_released() && self.awaited_until_ms.is_none() {
            // A managed lease without a confirmation may never have reached its holder.
            let unrenewed = LeaseEvent::Change { counts: lease.client_chose_duration };
            events.push(change(if is_renewed { LeaseEvent::Renew } else { unrenewed }));
        }
    }
}

impl Settler {
    /// Returns the leases of the clients for which `since_ms` gives the start of an outage.
    pub(crate) fn stranded_leases(&self, since_ms: impl Fn(&str) -> Option<i64>) -> StrandedLeases {
        let (mut all, mut holders) = (StrandedLeases::new(), BTreeMap::new());
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        for group_topic in group_topics {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            for (queue, offset, lease) in ledger.unsettled().filter(|it| may_be_running(it.2)) {
                let holder = holders.entry(lease.holder).or_insert_with(|| {
                    let id = self.state.holders.name(lease.holder)?;
                    since_ms(&id).map(|since_ms| (id, since_ms))
                });
                let Some((id, since_ms)) = holder else { continue };
                // A release has replaced the deadline, and is the only change of an unconfirmed lease.
                let (left_ms, is_renewed) = match lease.is_released() {
                    true => (UNKNOWN_LEFT_MS, lease.changes > 1 && !lease.client_chose_duration),
                    false => (lease.deadline_ms() - *since_ms, lease.is_adoptable()),
                };
                if left_ms > 0 {
                    all.entry(Arc::clone(id)).or_default().push(StrandedLease {
                        ledger: (group_topic.group, group_topic.topic),
                        delivery: DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms },
                        deadline_ms: lease.deadline_ms(),
                        left_ms,
                        is_renewed,
                    });
                }
            }
        }
        all
    }

    /// Stores the ids of members, so that the next start can tell them from new workers.
    pub(crate) fn remember_clients(&self, ids: &[&String]) {
        if !ids.is_empty() && self.state.store.admit(Admit::Append).is_ok() {
            for part in ids.chunks(IDS_PER_BATCH) {
                let mut rows = Batch::new();
                for id in part {
                    self.state.holders.number(id, &mut rows);
                }
                drop(self.state.submit_if_changed(rows));
            }
        }
    }

    /// Returns the clients from before this start, with their leases. Call it once.
    pub(crate) fn restored_clients(&self) -> StrandedLeases {
        let now_ms = self.state.now();
        let mut all = self.stranded_leases(|_| Some(now_ms));
        for id in self.state.holders.take_idle().into_iter().chain(self.holders()) {
            all.entry(id).or_default();
        }
        all
    }

    /// Returns whether a lease could still go back to its holder.
    pub(crate) fn is_restorable(&self, lease: &StrandedLease) -> bool {
        let group_topic = self.state.find_group_topic(lease.ledger.0, lease.ledger.1);
        group_topic.is_some_and(|it| it.open_ledger().is_some_and(|it| lease.find(&it).is_some()))
    }

    /// Returns the holders of those deliveries that are still the latest.
    pub(crate) fn holders_of(
        &self,
        (group, topic): (&str, &str),
        deliveries: impl Iterator<Item = DeliveryRef>,
    ) -> Vec<Arc<str>> {
        let group_topic = self.state.group_topic_by_name(group, topic).ok().flatten();
        let Some(ledger) = group_topic.as_ref().and_then(|it| it.open_ledger()) else {
            return Vec::new();
        };
        let holder = |DeliveryRef { queue, offset, pop_time_ms }| {
            let lease = ledger.get(queue, offset)?;
            (pop_time_ms == lease.pop_time_ms).then_some(lease.holder)
        };
        let mut holders: Vec<_> = deliveries.filter_map(holder).collect();
        holders.dedup();
        holders.into_iter().filter_map(|holder| self.state.holders.name(holder)).collect()
    }

    /// Reserves leases for holders that are awaited, and restores those of holders that are back.
    pub(crate) fn reprieve(&self, mut reprieves: Vec<Reprieve>) {
        reprieves.sort_by_key(|reprieve| reprieve.lease.ledger);
        for part in reprieves.chunk_by(|one, other| one.lease.ledger == other.lease.ledger) {
            let ids = part.first().map(|first| first.lease.ledger);
            let found = ids.and_then(|(group, topic)| self.state.find_group_topic(group, topic));
            let Some(group_topic) = found else { continue };
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let (now_ms, mut events) = (self.state.now(), Vec::new());
            for reprieve in part {
                if let Some(lease) = reprieve.lease.find(&ledger) {
                    reprieve.add_events(lease, now_ms, &mut events);
                }
            }
            // No need to wait: the next start finds the same leases stranded.
            drop(self.release(&group_topic, ledger, now_ms, &events));
        }
    }

    /// Prolongs the renewed leases that are about to expire, to the time that `until_ms` gives for
    /// their holders.
    pub(crate) fn prolong_unattended(&self, until_ms: impl Fn(&str) -> Option<i64>) {
        if self.state.store.admit(Admit::State).is_err() {
            return;
        }
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        for group_topic in group_topics {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let (now_ms, mut events) = (self.state.now(), Vec::new());
            for (delivery, lease) in ledger.expiring(now_ms, now_ms + RESUME_MS) {
                if lease.is_adoptable()
                    && let Some(id) = self.state.holders.name(lease.holder)
                    && let Some(until_ms) = until_ms(&id).filter(|ms| *ms > lease.deadline_ms())
                {
                    events.push(LeaseChange::new(delivery, until_ms - now_ms, LeaseEvent::Outage));
                }
            }
            if !events.is_empty() {
                drop(self.release(&group_topic, ledger, now_ms, &events));
            }
        }
    }
}
