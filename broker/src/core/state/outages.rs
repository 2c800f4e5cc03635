//! The clients that an outage has cut off, each with the leases that it had.
//!
//! [`crate::core::ledger::outage`] has the rules. While nobody is cut off, a request takes no lock
//! here. No ledger is locked under this table's lock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};

use crate::core::ledger::Lease;
use crate::core::ledger::outage::{
    Absence, AbsentLeases, Comeback, RECONNECT_PAUSE_MAX_MS, RESUME_MS, Reconnect, SparedJobs,
};
use crate::limits;
use crate::rows::note::JobKey;
use crate::rows::stranded::StrandedLease;

/// The time after which a client is taken to be gone for good.
const OUTAGE_MAX_MS: i64 = 24 * 3_600_000;
const REVIEW_INTERVAL_MS: i64 = 60_000;
/// Most clients return within this time, and so cost no write.
const SAVE_AFTER_MS: i64 = 5_000;
/// Longer than any client spares the jobs of others.
const COMEBACK_MS: i64 = RECONNECT_PAUSE_MAX_MS + 2 * RESUME_MS;

/// The table behind its lock.
#[derive(Debug, Default)]
pub(in crate::core) struct Outages {
    table: RwLock<CutOffClients>,
    is_used: AtomicBool,
}

impl Outages {
    /// Returns the table, unless nobody is cut off.
    #[inline]
    pub(in crate::core) fn read(&self) -> Option<RwLockReadGuard<'_, CutOffClients>> {
        self.is_used.load(Ordering::Acquire).then(|| self.table.read())
    }

    pub(in crate::core) fn update<T>(&self, change: impl FnOnce(&mut CutOffClients) -> T) -> T {
        let mut table = self.table.write();
        let result = change(&mut table);
        self.is_used.store(!table.clients.is_empty(), Ordering::Release);
        result
    }

    /// Returns the jobs that a client must leave to others, if it is just back from an outage.
    #[inline]
    pub(in crate::core) fn spared_by(&self, client: Option<&str>) -> Option<Box<SparedJobs>> {
        let table = self.read()?;
        let comeback = *table.comebacks.get(client?)?;
        Some(Box::new(SparedJobs { comeback, absent: Arc::clone(&table.absent) }))
    }
}

/// The clients that are cut off, and those that have just returned. Pure.
#[derive(Debug, Default)]
pub(in crate::core) struct CutOffClients {
    clients: BTreeMap<Arc<str>, (Absence, BTreeSet<JobKey>)>,
    leases: BTreeMap<JobKey, StrandedLease>,
    /// The same leases, for admission.
    absent: Arc<AbsentLeases>,
    comebacks: BTreeMap<Arc<str>, Comeback>,
    /// The jobs that have a row.
    saved: BTreeSet<JobKey>,
    /// The jobs whose row is missing or outdated, each with the time at which to write it.
    unsaved: BTreeMap<JobKey, i64>,
    reviewed_ms: i64,
    /// The time of the first report on each open connection of a sidecar.
    pub(in crate::core) sidecars: BTreeMap<u64, i64>,
}

impl CutOffClients {
    pub(in crate::core) fn absence(&self, id: &str) -> Option<Absence> {
        self.clients.get(id).map(|(absence, _)| *absence)
    }

    pub(in crate::core) fn lease(&self, job: JobKey) -> Option<&StrandedLease> {
        self.leases.get(&job)
    }

    pub(in crate::core) fn leases_of(&self, id: &str) -> Vec<StrandedLease> {
        let jobs = self.clients.get(id).into_iter().flat_map(|(_, jobs)| jobs);
        jobs.filter_map(|job| self.lease(*job).cloned()).collect()
    }

    pub(in crate::core) fn jobs(&self, range: Range<JobKey>) -> impl Iterator<Item = &JobKey> {
        self.leases.range(range).map(|(job, _)| job)
    }

    /// Returns whether the holder of a stranded job has not yet had the time to return.
    ///
    /// With `sidecar_ms`, only an outage counts that began before a sidecar started at that time.
    pub(in crate::core) fn is_awaited(
        &self,
        job: JobKey,
        now_ms: i64,
        sidecar_ms: Option<i64>,
    ) -> bool {
        let Some(StrandedLease { client, left_ms, .. }) = self.lease(job) else { return false };
        let sidecars = self.sidecars.values().copied().chain(sidecar_ms);
        self.absence(client).is_some_and(|it| {
            sidecar_ms.is_none_or(|ms| ms > it.since_ms)
                && now_ms < it.overdue_ms(*left_ms, sidecars)
        })
    }

    /// Adds a client that may have no lease. Such clients leave half of the table to the others.
    pub(in crate::core) fn add_client(
        &mut self,
        id: &Arc<str>,
        since_ms: i64,
        restart_ms: Option<i64>,
    ) {
        if self.clients.len() < limits::WATCHED_CLIENTS_MAX / 2 {
            self.client(id, since_ms, restart_ms);
        }
    }

    fn client(
        &mut self,
        id: &Arc<str>,
        since_ms: i64,
        restart_ms: Option<i64>,
    ) -> &mut (Absence, BTreeSet<JobKey>) {
        let absence = Absence { since_ms, restart_ms, reconnect: Reconnect::of(id) };
        self.clients.entry(Arc::clone(id)).or_insert((absence, BTreeSet::new()))
    }

    /// Adds a lease and its holder, unless it is known. Returns `false` if they do not fit.
    pub(in crate::core) fn add_lease(
        &mut self,
        now_ms: i64,
        new: StrandedLease,
        restart_ms: Option<i64>,
    ) -> bool {
        let version =
            |it: &StrandedLease| (it.lease.pop_time_ms, it.lease.changes, it.lease.changed_by);
        if self.lease(new.job).is_some_and(|known| version(known) == version(&new)) {
            return true;
        }
        if self.clients.len() >= limits::WATCHED_CLIENTS_MAX && self.absence(&new.client).is_none()
        {
            return false;
        }
        self.remove_lease(new.job);
        let (absence, jobs) = self.client(&new.client, new.since_ms, restart_ms);
        jobs.insert(new.job);
        let absent = (*absence, new.left_ms);
        Arc::make_mut(&mut self.absent).insert(delivery(&new), absent);
        let ending_ms = Lease::restore(new.lease).deadline_ms() - SAVE_AFTER_MS;
        self.unsaved.insert(new.job, ending_ms.min(now_ms + SAVE_AFTER_MS));
        self.leases.insert(new.job, new);
        true
    }

    /// Adds the lease of a row, at the broker's start.
    pub(in crate::core) fn add_saved(&mut self, now_ms: i64, lease: StrandedLease) {
        let job = lease.job;
        self.add_lease(now_ms, lease, Some(now_ms));
        self.unsaved.remove(&job);
        self.saved.insert(job);
    }

    /// Its entry in `absent` stays, which the other leases of its pop share.
    fn remove_lease(&mut self, job: JobKey) -> Option<StrandedLease> {
        let lease = self.leases.remove(&job)?;
        if let Some((_, jobs)) = self.clients.get_mut(&lease.client) {
            jobs.remove(&job);
        }
        self.unsaved.insert(job, i64::MIN);
        Some(lease)
    }

    /// Removes a client that has returned or, without a comeback, that a sidecar saw depart.
    pub(in crate::core) fn remove_client(&mut self, id: &str, comeback: Option<Comeback>) {
        let Some((id, (_, jobs))) = self.clients.remove_entry(id) else { return };
        for job in jobs {
            if let Some(lease) = self.remove_lease(job) {
                Arc::make_mut(&mut self.absent).remove(&delivery(&lease));
            }
        }
        if !self.leases.is_empty() && self.comebacks.len() < limits::WATCHED_CLIENTS_MAX {
            self.comebacks.extend(comeback.map(|comeback| (id, comeback)));
        }
    }

    /// Takes the rows that are due by `due_ms`. One without a value is to be deleted.
    pub(in crate::core) fn take_rows(&mut self, due_ms: i64) -> Vec<(JobKey, Option<Vec<u8>>)> {
        let mut rows = Vec::new();
        self.unsaved.retain(|job, at_ms| {
            if *at_ms > due_ms {
                return true;
            }
            if let Some(lease) = self.leases.get(job) {
                self.saved.insert(*job);
                rows.push((*job, Some(lease.encode())));
            } else if self.saved.remove(job) {
                rows.push((*job, None));
            }
            false
        });
        rows
    }

    /// Forgets old comebacks. Returns the groups in which the others may spare a job.
    pub(in crate::core) fn expire_comebacks(&mut self, now_ms: i64) -> BTreeSet<u32> {
        self.comebacks.retain(|_, it| now_ms - it.back_ms < COMEBACK_MS);
        let jobs = self.leases.keys().take_while(|_| !self.comebacks.is_empty());
        jobs.map(|job| job.group).collect()
    }

    /// Returns all leases, if it is time to look for those that can no longer go back.
    pub(in crate::core) fn begin_review(&mut self, now_ms: i64) -> Option<Vec<StrandedLease>> {
        (now_ms - self.reviewed_ms >= REVIEW_INTERVAL_MS).then(|| {
            self.reviewed_ms = now_ms;
            self.leases.values().cloned().collect()
        })
    }

    /// Drops the `lost` leases, and the clients that no longer matter.
    pub(in crate::core) fn end_review(&mut self, now_ms: i64, lost: &[StrandedLease]) {
        for lost in lost {
            if self.lease(lost.job).is_some_and(|known| known.lease == lost.lease) {
                self.remove_lease(lost.job);
            }
        }
        let is_over = |it: &Absence| {
            self.leases.is_empty() || now_ms - it.restart_ms.unwrap_or(it.since_ms) >= OUTAGE_MAX_MS
        };
        let over = self.clients.iter().filter(|(_, (absence, _))| is_over(absence));
        for id in over.map(|(id, _)| Arc::clone(id)).collect::<Vec<_>>() {
            self.remove_client(&id, None);
        }
        let deliveries: BTreeSet<_> = self.leases.values().map(delivery).collect();
        Arc::make_mut(&mut self.absent).retain(|key, _| deliveries.contains(key));
    }
}

fn delivery(of: &StrandedLease) -> (u32, i64) {
    (of.lease.holder, of.lease.pop_time_ms)
}
