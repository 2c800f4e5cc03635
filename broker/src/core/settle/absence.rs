//! The leases of clients that are cut off: records, saves and prolongs them.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_store::{Admit, Batch, Keyspace};

use super::Settler;
use crate::core::ledger::outage::{RESUME_MS, Reconnect};
use crate::core::ledger::{Lease, LeaseChange, LeaseEvent};
use crate::rows::stranded::{STRANDED, StrandedLease};

const IDS_PER_BATCH: usize = 64;

impl Settler {
    /// Returns whether any client is cut off.
    #[inline]
    pub(crate) fn has_cut_off(&self) -> bool {
        self.state.outages.read().is_some()
    }

    pub(crate) fn is_cut_off(&self, id: &str) -> bool {
        self.state.outages.read().is_some_and(|table| table.absence(id).is_some())
    }

    /// Records that clients have been without a sidecar, each from its own time.
    ///
    /// With `others_ms`, so have all other holders.
    pub(crate) fn cut_off(&self, clients: &BTreeMap<Arc<str>, i64>, others_ms: Option<i64>) {
        let Some(first_ms) = clients.values().copied().chain(others_ms).min() else { return };
        self.strand_leases(first_ms, |id| clients.get(id).copied().or(others_ms), None);
        self.state.outages.update(|table| {
            clients.iter().for_each(|(id, since_ms)| table.add_client(id, *since_ms, None));
        });
    }

    /// Records that the broker's own outage has cut off all clients from before its start.
    pub(in crate::core) fn cut_off_restored(&self, saved: Vec<StrandedLease>) {
        let state = &*self.state;
        let (served_ms, now_ms) = (state.served_ms(), state.now());
        // An older version may have given the holder's number to another client.
        let (saved, void): (Vec<_>, Vec<_>) = saved.into_iter().partition(|it| {
            state.holders.find(Some(&it.client)) == it.lease.holder && self.may_reinstate(it)
        });
        state.store.clean_up(
            Keyspace::Meta,
            Vec::from_iter(void.iter().map(|it| it.job.encode(STRANDED))),
        );
        state.outages.update(|table| saved.into_iter().for_each(|it| table.add_saved(now_ms, it)));
        self.strand_leases(now_ms, |_| Some(served_ms), Some(now_ms));
        for id in state.holders.take_idle().into_iter().chain(self.holders()) {
            state.outages.update(|table| table.add_client(&id, served_ms, Some(now_ms)));
        }
    }

    /// Adds the leases that ran at `first_ms`, if `since_ms` gives an outage for their holders.
    fn strand_leases(
        &self,
        first_ms: i64,
        since_ms: impl Fn(&str) -> Option<i64>,
        restart_ms: Option<i64>,
    ) {
        let (state, mut holders) = (&*self.state, BTreeMap::new());
        let group_topics: Vec<_> = state.ledgers.read().values().cloned().collect();
        for of in group_topics {
            let Some(ledger) = of.open_ledger() else { continue };
            let mut leases = Vec::new();
            let expired = state.outages.update(|table| table.expired_in(of.jobs(), first_ms));
            let open = ledger.expiring(first_ms, i64::MAX);
            let open = open.map(|(it, lease)| (of.job(it.queue, it.offset), *lease));
            for (job, lease) in expired.into_iter().chain(open) {
                let holder = holders.entry(lease.holder).or_insert_with(|| {
                    let id = state.holders.name(lease.holder)?;
                    since_ms(&id).map(|since_ms| (id, since_ms))
                });
                let Some((client, since_ms)) = holder.clone() else { continue };
                // A start has already added the broker's downtime to the deadline.
                let left_ms =
                    lease.deadline_ms() - restart_ms.unwrap_or(since_ms).max(lease.pop_time_ms);
                if left_ms > 0 && lease.may_be_running() {
                    leases.push(StrandedLease {
                        job,
                        client,
                        since_ms,
                        left_ms,
                        has_departed: false,
                        lease: *lease,
                    });
                }
            }
            let now_ms = state.now();
            for lease in leases {
                if !state.outages.update(|table| table.add_lease(now_ms, lease, restart_ms)) {
                    state.metrics.client_not_watched();
                }
            }
        }
    }

    /// Records that clients can return through a sidecar's connection, or no longer can.
    pub(crate) fn record_sidecar(&self, connection: u64, is_open: bool) {
        let now_ms = self.state.now();
        self.state.outages.update(|table| table.record_sidecar(now_ms, connection, is_open));
    }

    pub(crate) fn has_departed(&self, id: &str) -> bool {
        self.state.outages.has_departed(Some(id))
    }

    /// Copies the leases that a sidecar is about to release, since it has lost their holders.
    ///
    /// Each client comes with the age from which its jobs have reached it. If a younger one went
    /// back, it might be renewed although nobody runs it.
    pub(crate) fn record_departures(&self, mut reached_ms: BTreeMap<String, u32>) {
        reached_ms.retain(|id, _| !self.has_departed(id));
        if reached_ms.is_empty() {
            return;
        }
        let now_ms = self.state.now();
        self.strand_leases(now_ms, |id| reached_ms.contains_key(id).then_some(now_ms), None);
        for (id, age_ms) in reached_ms {
            let may_return = |StrandedLease { lease, .. }: &StrandedLease| {
                !lease.client_chose_duration && lease.pop_time_ms <= now_ms - i64::from(age_ms)
            };
            self.state.outages.update(|table| table.add_departure(now_ms, &id.into(), may_return));
        }
    }

    /// Stops waiting for a client.
    pub(crate) fn forget_cut_off(&self, id: &str) {
        if self.is_cut_off(id) {
            self.state.outages.update(|table| table.remove_client(id, None));
        }
    }

    /// Keeps the table of clients that are cut off current. Call it once a second.
    pub(crate) fn review_cut_off(&self) {
        let (outages, now_ms) = (&self.state.outages, self.state.now());
        if let Some(mut lost) = outages.update(|table| table.begin_review(now_ms)) {
            lost.retain(|lease| !self.may_reinstate(lease));
            outages.update(|table| table.end_review(now_ms, &lost));
        }
        self.save_stranded(now_ms);
        // A poll that spares a job has no timer for it, and may have used up another's wake-up.
        for group in outages.update(|table| table.expire_comebacks(now_ms)) {
            self.state.wake_group(group);
        }
    }

    /// Writes the rows that are due by `due_ms`. A full disk keeps its last space for acks.
    pub(crate) fn save_stranded(&self, due_ms: i64) {
        if self.state.store.admit(Admit::Append).is_err() {
            return;
        }
        for part in self.state.outages.update(|table| table.take_rows(due_ms)).chunks(IDS_PER_BATCH)
        {
            let mut rows = Batch::new();
            for (job, value) in part {
                match value {
                    Some(value) => rows.put(Keyspace::Meta, &job.encode(STRANDED), value),
                    None => rows.delete(Keyspace::Meta, &job.encode(STRANDED)),
                }
            }
            // No need to wait: the ends of these leases follow in the log.
            drop(self.state.store.submit(rows));
        }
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

    /// Prolongs the renewed leases of a gRPC client whose sidecar has started with the broker.
    /// Returns the time by which it has reconnected.
    pub(crate) fn prolong_for_reconnect(&self, id: &str) -> Option<i64> {
        let (absence, leases) = {
            let table = self.state.outages.read()?;
            (table.absence(id)?, table.leases_of(id))
        };
        let now_ms = self.state.now();
        let until_ms = now_ms + Reconnect::Backoff.delay_ms(now_ms - absence.since_ms);
        // The lease outlasts the wait, so that a dead holder's is released as such.
        self.reinstate(&leases, |_, row| {
            row.is_some_and(Lease::is_adoptable).then_some(until_ms + RESUME_MS)
        });
        Some(until_ms)
    }

    /// Prolongs the renewed leases that are about to expire, to the time that `until_ms` gives for
    /// their holders. A remoting consumer has no id.
    pub(crate) fn prolong_unattended(&self, until_ms: impl Fn(Option<&str>) -> Option<i64>) {
        if self.state.store.admit(Admit::State).is_err() {
            return;
        }
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        for group_topic in group_topics {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let (now_ms, mut events) = (self.state.now(), Vec::new());
            for (delivery, lease) in ledger.expiring(now_ms, now_ms + RESUME_MS) {
                if lease.is_adoptable()
                    && let Some(until_ms) =
                        until_ms(self.state.holders.name(lease.holder).as_deref())
                    && until_ms > lease.deadline_ms()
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
