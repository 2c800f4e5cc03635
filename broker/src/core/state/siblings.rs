//! Counts the jobs of a worker with several queues as one load.
//!
//! Such a worker has a session, and so a holder, for each queue. A job of any queue may kill them
//! all, so a death and the limit of a suspect concern the whole worker.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use waybill_protocol::internal::sessions::{Siblings, worker_key};

use super::State;
use super::group_topic::GroupTopic;
use crate::core::ledger::HolderLoad;
use crate::core::workers::WorkerJob;

/// The time within which the deaths of a worker's sessions are taken for one.
const ONE_DEATH_MS: i64 = 60_000;

/// What a broker must remember of such workers. No other lock is taken under these.
#[derive(Debug, Default)]
pub(in crate::core) struct SiblingLoads {
    /// By [`worker_key`].
    deaths: Mutex<HashMap<String, Death>>,
    /// By group, the other groups whose suspects wait for one of its leases to end.
    waiting: Mutex<BTreeMap<u32, BTreeSet<u32>>>,
    has_waiting: AtomicBool,
}

#[derive(Debug)]
struct Death {
    leases: u32,
    at_ms: i64,
}

/// A ledger that has reserved one session of a worker for a suspect.
struct Reservation {
    of: Arc<GroupTopic>,
    holder: u32,
}

impl SiblingLoads {
    pub(in crate::core) fn forget_old_deaths(&self, now_ms: i64) {
        self.deaths.lock().retain(|_, death| now_ms - death.at_ms < ONE_DEATH_MS);
    }

    /// Must precede the look at the leases, or their end could come in between and wake nobody.
    fn wait(&self, group: u32, for_group: u32) {
        let mut waiting = self.waiting.lock();
        waiting.entry(for_group).or_default().insert(group);
        self.has_waiting.store(true, Ordering::Relaxed);
    }

    fn take_waiting(&self, for_group: u32) -> BTreeSet<u32> {
        let mut waiting = self.waiting.lock();
        let groups = waiting.remove(&for_group).unwrap_or_default();
        self.has_waiting.store(!waiting.is_empty(), Ordering::Relaxed);
        groups
    }
}

impl Reservation {
    fn waits_for_less_than(&self, load: HolderLoad) -> bool {
        let max_attempts = self.of.max_attempts.load(Ordering::Relaxed);
        self.of
            .open_ledger()
            .is_some_and(|ledger| ledger.waits_for(self.holder, load, max_attempts))
    }
}

impl State {
    /// Returns the leases with which a session's worker has died, or 0 unless it has several queues.
    ///
    /// The first count stands, since its sessions may be released one by one. No ledger may be
    /// locked.
    pub(in crate::core) fn leases_of_dead_worker(&self, client: &str) -> u32 {
        let Some(siblings) = Siblings::of(client) else { return 0 };
        let jobs = self.workers.lock().jobs_of_worker(siblings);
        let leased: usize = jobs.iter().map(|job| self.load_of_job(job).leased).sum();
        let first = Death { leases: 0, at_ms: self.now() };
        let mut deaths = self.suspects.siblings.deaths.lock();
        let death = deaths.entry(worker_key(client).into_owned()).or_insert(first);
        death.leases = death.leases.max(u32::try_from(leased).unwrap_or(u32::MAX));
        death.leases
    }

    /// Returns the load of a session's siblings, if suspects concern them. No ledger may be locked.
    #[cold]
    pub(super) fn load_in_other_queues(&self, group: u32, client: &str) -> HolderLoad {
        let Some(siblings) = Siblings::of(client) else { return HolderLoad::ANY };
        let jobs = self.workers.lock().jobs_of_worker(siblings);
        if jobs.is_empty() {
            return HolderLoad::ANY;
        }
        let with_suspects = self.suspects.groups();
        for reservation in self.reservations(&with_suspects, siblings) {
            if reservation.of.group == group {
                continue;
            }
            let loads = jobs.iter().map(|job| self.load_of_job(job));
            let total = loads.fold(HolderLoad::ANY, HolderLoad::and);
            if reservation.waits_for_less_than(total) {
                // Or a busy queue would keep the worker from ever having room for the suspect.
                return HolderLoad { leased: total.leased, max: total.leased };
            }
        }
        let has_suspects = with_suspects.contains(&group);
        if !has_suspects && !jobs.iter().any(|job| with_suspects.contains(&job.job.group)) {
            return HolderLoad::ANY;
        }
        let mut load = HolderLoad::ANY;
        for job in jobs.iter().filter(|job| *job.client != *client) {
            if has_suspects {
                self.suspects.siblings.wait(group, job.job.group);
            }
            load = load.and(self.load_of_job(job));
        }
        load
    }

    /// Wakes the polls of other groups, whose suspects wait for a lease of this group to end.
    #[inline]
    pub(in crate::core) fn wake_siblings(&self, group: u32) {
        if self.suspects.siblings.has_waiting.load(Ordering::Relaxed) {
            for other in self.suspects.siblings.take_waiting(group) {
                self.wake_group(other);
            }
        }
    }

    fn reservations(&self, groups: &HashSet<u32>, siblings: Siblings<'_>) -> Vec<Reservation> {
        let now_ms = self.now();
        let mut reservations = Vec::new();
        for of in groups.iter().flat_map(|group| self.group_topics_of(*group)) {
            let holder = of.open_ledger().and_then(|ledger| ledger.reserved_across_queues(now_ms));
            if let Some(holder) = holder
                && self.holders.name(holder).is_some_and(|name| siblings.contains(&name))
            {
                reservations.push(Reservation { of, holder });
            }
        }
        reservations
    }

    fn load_of_job(&self, delivery: &WorkerJob) -> HolderLoad {
        let job = delivery.job;
        let Some(of) = self.find_group_topic(job.group, job.queue.topic) else {
            return HolderLoad::ANY;
        };
        let row =
            of.open_ledger().and_then(|ledger| ledger.get(job.queue.queue, job.offset).copied());
        match row {
            Some(lease)
                if lease.pop_time_ms == delivery.pop_time_ms && lease.is_leased(self.now()) =>
            {
                lease.load(of.max_attempts.load(Ordering::Relaxed))
            }
            _ => HolderLoad::ANY,
        }
    }
}
