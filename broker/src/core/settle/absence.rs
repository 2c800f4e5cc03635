//! Copies the leases of the workers that go away, and keeps those copies current and saved.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_store::{Admit, Batch, Keyspace};

use super::Settler;
use crate::rows::stranded::{STRANDED, StrandedLease};

pub(super) const IDS_PER_BATCH: usize = 64;

impl Settler {
    /// Records that workers have been unreachable, each from its own time.
    ///
    /// With `others_ms`, so have all other holders.
    pub(super) fn miss_workers(&self, workers: &BTreeMap<Arc<str>, i64>, others_ms: Option<i64>) {
        let Some(first_ms) = workers.values().copied().chain(others_ms).min() else { return };
        self.strand_leases(first_ms, |id| workers.get(id).copied().or(others_ms), None);
        let mut table = self.state.workers.lock();
        for (id, since_ms) in workers {
            table.miss(id, *since_ms, None);
        }
    }

    /// Copies the leases that a sidecar is about to release, since it has lost their workers.
    ///
    /// Each worker comes with the age from which its jobs have reached it.
    pub(super) fn lose_workers(&self, mut reached_ms: BTreeMap<String, u32>) {
        reached_ms.retain(|id, _| !self.state.workers.is_lost(Some(id)));
        if reached_ms.is_empty() {
            return;
        }
        let now_ms = self.state.now();
        let since_ms = |id: &str| if reached_ms.contains_key(id) { Some(now_ms) } else { None };
        self.strand_leases(now_ms, since_ms, None);
        for (id, age_ms) in reached_ms {
            self.state.workers.lock().lose(now_ms, &id, now_ms - i64::from(age_ms));
        }
        // The release follows at once, and a restart would then find nothing to copy.
        self.save_stranded(i64::MAX);
    }

    /// Records that the broker's own outage has cut off all workers from before its start.
    ///
    /// `unwatched` is a holder for which no sidecar sends heartbeats.
    pub(in crate::core) fn restore_workers(&self, saved: Vec<StrandedLease>, unwatched: &str) {
        let state = &*self.state;
        let now_ms = state.now();
        let served_ms = state.served_ms();
        // An older version may have given the holder's number to another worker.
        let (saved, void): (Vec<_>, Vec<_>) = saved.into_iter().partition(|copy| {
            state.holders.find(Some(&copy.client)) == copy.lease.holder && self.may_reinstate(copy)
        });
        let void_keys: Vec<_> = void.iter().map(|copy| copy.job.encode(STRANDED)).collect();
        state.store.clean_up(Keyspace::Meta, void_keys);

        let mut holders = state.holders.names();
        holders.retain(|id| **id != *unwatched);
        let mut table = state.workers.lock();
        table.start(now_ms, &holders);
        for copy in saved {
            let job = copy.job;
            table.strand(now_ms, copy, Some(now_ms));
            table.stranded.mark_saved(job);
        }
        drop(table);
        self.strand_leases(now_ms, |_| Some(served_ms), Some(now_ms));
        for id in state.holders.take_idle().iter().chain(&holders) {
            state.workers.lock().miss(id, served_ms, Some(now_ms));
        }
        self.restore_sessions(&holders);
    }

    /// Copies the leases that ran at `first_ms`, if `since_ms` gives an absence for their holders.
    fn strand_leases(
        &self,
        first_ms: i64,
        since_ms: impl Fn(&str) -> Option<i64>,
        restart_ms: Option<i64>,
    ) {
        let state = &*self.state;
        let mut holders = BTreeMap::new();
        for of in state.all_group_topics() {
            let Some(ledger) = of.open_ledger() else { continue };
            let now_ms = state.now();
            let expired = state.workers.lock().stranded.expired_in(of.jobs(), first_ms);
            let open = ledger.expiring(first_ms, i64::MAX);
            let open =
                open.map(|(delivery, lease)| (of.job(delivery.queue, delivery.offset), *lease));
            for (job, lease) in expired.into_iter().chain(open) {
                let holder = holders.entry(lease.holder).or_insert_with(|| {
                    let id = state.holders.name(lease.holder)?;
                    since_ms(&id).map(|since_ms| (id, since_ms))
                });
                let Some((client, since_ms)) = holder.clone() else { continue };
                // A start has already added the broker's downtime to the deadline.
                let left_ms =
                    lease.deadline_ms() - restart_ms.unwrap_or(since_ms).max(lease.pop_time_ms);
                if left_ms <= 0 || !lease.may_be_running() {
                    continue;
                }
                let copy =
                    StrandedLease { job, client, since_ms, left_ms, is_lost: false, lease: *lease };
                if !state.workers.lock().strand(now_ms, copy, restart_ms) {
                    state.metrics.client_not_watched();
                }
            }
        }
    }

    /// Drops the copies that can no longer go back, if it is time to look for them.
    pub(super) fn review_stranded(&self, now_ms: i64) {
        let Some(mut void) = self.state.workers.lock().stranded.begin_review(now_ms) else {
            return;
        };
        void.retain(|copy| !self.may_reinstate(copy));
        self.state.workers.lock().end_review(now_ms, &void);
    }

    /// Writes the rows that are due by `due_ms`. A full disk keeps its last space for acks.
    pub(super) fn save_stranded(&self, due_ms: i64) {
        if self.state.store.admit(Admit::Append).is_err() {
            return;
        }
        let due = self.state.workers.lock().stranded.take_rows(due_ms);
        for part in due.chunks(IDS_PER_BATCH) {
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
}
