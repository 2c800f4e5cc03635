//! The leases of the workers that are away, each as it was when its worker went away.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::contact::{Absence, Comeback};
use crate::core::ledger::{Lease, SparedJobs};
use crate::rows::note::JobKey;
use crate::rows::stranded::StrandedLease;

const REVIEW_INTERVAL_MS: i64 = 60_000;
/// Most workers return within this time, and so cost no write.
const SAVE_AFTER_MS: i64 = 5_000;
/// Limits on the last attempts that are kept until the silence of their sidecar may be noticed.
const EXPIRED_MAX: usize = 16_384;
const EXPIRED_MS: i64 = 600_000;

/// The leases of one pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PopKey {
    holder: u32,
    pop_time_ms: i64,
}

impl PopKey {
    fn of(copy: &StrandedLease) -> Self {
        Self { holder: copy.lease.holder, pop_time_ms: copy.lease.pop_time_ms }
    }
}

#[derive(Clone, Copy, Debug)]
struct AbsentPop {
    absence: Absence,
    left_ms: i64,
}

/// What admission needs to keep a returned worker from the jobs of the others.
#[derive(Debug)]
struct Spared {
    comeback: Comeback,
    pops: Arc<BTreeMap<PopKey, AbsentPop>>,
}

impl SparedJobs for Spared {
    fn contains(&self, lease: &Lease, now_ms: i64) -> bool {
        let pop = self.pops.get(&PopKey { holder: lease.holder, pop_time_ms: lease.pop_time_ms });
        let until_ms = pop.and_then(|pop| self.comeback.spares_until_ms(pop.absence, pop.left_ms));
        lease.may_be_running() && until_ms.is_some_and(|until_ms| now_ms < until_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::core) struct StrandedLeases {
    copies: BTreeMap<JobKey, StrandedLease>,
    /// The same leases, which pops read without the table's lock.
    pops: Arc<BTreeMap<PopKey, AbsentPop>>,
    /// The jobs that have a row.
    saved: BTreeSet<JobKey>,
    /// The jobs whose row is missing or outdated, each with the time at which to write it.
    unsaved: BTreeMap<JobKey, i64>,
    reviewed_ms: i64,
    /// The leases whose expiry has recently made a dead letter.
    expired: BTreeMap<JobKey, Lease>,
    /// The fairness keys of the stranded jobs that were seen as open dead letters since the last
    /// review. They may go back for a day, and would cost each turn two reads.
    pub(in crate::core) letters: BTreeMap<JobKey, Option<u64>>,
}

impl StrandedLeases {
    pub(in crate::core) fn get(&self, job: JobKey) -> Option<&StrandedLease> {
        self.copies.get(&job)
    }

    pub(in crate::core) fn range(&self, jobs: Range<JobKey>) -> Vec<StrandedLease> {
        self.copies.range(jobs).map(|(_, copy)| copy.clone()).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.copies.len()
    }

    pub(super) fn groups(&self) -> BTreeSet<u32> {
        self.copies.keys().map(|job| job.group).collect()
    }

    /// Returns the holders of the leases that may go back.
    pub(in crate::core) fn holders(&self) -> impl Iterator<Item = u32> {
        let expired = self.expired.values().map(|lease| lease.holder);
        self.copies.values().map(|copy| copy.lease.holder).chain(expired)
    }

    /// Returns whether this version of the lease has a copy, whose earlier start then stays.
    pub(super) fn has(&self, new: &StrandedLease) -> bool {
        let version = |StrandedLease { lease, .. }: &StrandedLease| {
            (lease.pop_time_ms, lease.changes, lease.changed_by)
        };
        self.get(new.job).is_some_and(|known| version(known) == version(new))
    }

    pub(super) fn add(&mut self, now_ms: i64, copy: StrandedLease, absence: Absence) {
        let pop = AbsentPop { absence, left_ms: copy.left_ms };
        Arc::make_mut(&mut self.pops).insert(PopKey::of(&copy), pop);
        let ending_ms = Lease::restore(copy.lease).deadline_ms() - SAVE_AFTER_MS;
        self.unsaved.insert(copy.job, ending_ms.min(now_ms + SAVE_AFTER_MS));
        self.copies.insert(copy.job, StrandedLease { is_lost: absence.is_lost, ..copy });
    }

    /// Records that a copy was read from its row.
    pub(in crate::core) fn mark_saved(&mut self, job: JobKey) {
        self.unsaved.remove(&job);
        self.saved.insert(job);
    }

    /// Its entry in `pops` stays, which the other leases of its pop share.
    pub(super) fn remove(&mut self, job: JobKey) -> Option<StrandedLease> {
        self.expired.remove(&job);
        self.letters.remove(&job);
        let copy = self.copies.remove(&job)?;
        self.unsaved.insert(job, i64::MIN);
        Some(copy)
    }

    /// Removes all copies of one worker.
    pub(super) fn remove_all(&mut self, jobs: BTreeSet<JobKey>) {
        for job in jobs {
            if let Some(copy) = self.remove(job) {
                Arc::make_mut(&mut self.pops).remove(&PopKey::of(&copy));
            }
        }
    }

    pub(super) fn spared_after(&self, comeback: Comeback) -> Arc<dyn SparedJobs> {
        Arc::new(Spared { comeback, pops: Arc::clone(&self.pops) })
    }

    /// Remembers a last attempt that has expired, in case its sidecar turns out to be silent.
    pub(in crate::core) fn add_expired(&mut self, job: JobKey, lease: Lease) {
        if self.expired.len() < EXPIRED_MAX {
            self.expired.insert(job, lease);
        }
    }

    /// Returns those of a range of jobs that still ran at `since_ms`.
    pub(in crate::core) fn expired_in(
        &self,
        jobs: Range<JobKey>,
        since_ms: i64,
    ) -> Vec<(JobKey, Lease)> {
        let all = self.expired.range(jobs).filter(|(_, lease)| lease.is_live(since_ms));
        all.map(|(job, lease)| (*job, *lease)).collect()
    }

    /// Takes the rows that are due by `due_ms`. One without a value is to be deleted.
    pub(in crate::core) fn take_rows(&mut self, due_ms: i64) -> Vec<(JobKey, Option<Vec<u8>>)> {
        let mut rows = Vec::new();
        let due = self.unsaved.iter().filter(|(_, at_ms)| **at_ms <= due_ms);
        for job in due.map(|(job, _)| *job).collect::<Vec<_>>() {
            self.unsaved.remove(&job);
            if let Some(copy) = self.copies.get(&job) {
                self.saved.insert(job);
                rows.push((job, Some(copy.encode())));
            } else if self.saved.remove(&job) {
                rows.push((job, None));
            }
        }
        rows
    }

    /// Returns all copies, if it is time to look for those that can no longer go back.
    pub(in crate::core) fn begin_review(&mut self, now_ms: i64) -> Option<Vec<StrandedLease>> {
        if now_ms - self.reviewed_ms < REVIEW_INTERVAL_MS {
            return None;
        }
        self.reviewed_ms = now_ms;
        Some(self.copies.values().cloned().collect())
    }

    /// Drops what is kept beside the copies, and is outdated.
    pub(super) fn tidy(&mut self, now_ms: i64) {
        self.expired.retain(|_, lease| lease.is_live(now_ms - EXPIRED_MS));
        self.letters.clear();
        let pops: BTreeSet<_> = self.copies.values().map(PopKey::of).collect();
        Arc::make_mut(&mut self.pops).retain(|key, _| pops.contains(key));
    }
}
