//! Counts what becomes of a group's jobs on a topic, and how long they wait and run.
//!
//! The counters are part of the state that a request has at hand, so counting needs no lookup.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use waybill_protocol::blocked::RecentLoss;

use crate::core::ledger::{Ending, Lease};

/// The upper bounds of the histograms' buckets: from a tenth of a second to a day.
const BOUNDS_MS: [u64; 10] =
    [100, 1_000, 5_000, 15_000, 60_000, 300_000, 900_000, 3_600_000, 14_400_000, 86_400_000];

/// The time for which a loss is reported.
const RECENT_MS: i64 = 3_600_000;
/// Jobs that are lost within this time are taken for those of one worker, or of one node.
const ONE_DEATH_MS: i64 = 2_000;

/// A number of events, of which each has followed the last within [`RECENT_MS`].
#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    count: u64,
    last_ms: i64,
}

impl Streak {
    fn recent(self, now_ms: i64) -> u64 {
        if now_ms - self.last_ms < RECENT_MS { self.count } else { 0 }
    }

    fn add(&mut self, now_ms: i64, count: u64) {
        *self = Self { count: self.recent(now_ms) + count, last_ms: now_ms };
    }
}

#[derive(Debug, Default)]
struct Losses {
    dropped: Streak,
    deaths: Streak,
    /// The successes before those deaths.
    successes: u64,
}

/// The values of the label `outcome`, in the order of the variants of [`Ending`].
const ENDING_LABELS: [&str; 8] =
    ["succeeded", "failed", "lost", "timed_out", "released", "dead", "cancelled", "expired"];

/// A histogram of durations.
#[derive(Debug, Default)]
pub(crate) struct Durations {
    buckets: [AtomicU64; BOUNDS_MS.len() + 1],
    sum_ms: AtomicU64,
}

impl Durations {
    pub(in crate::core) fn observe(&self, duration_ms: i64) {
        let duration_ms = duration_ms.max(0).cast_unsigned();
        let index = BOUNDS_MS.iter().position(|bound_ms| duration_ms <= *bound_ms);
        if let Some(bucket) = self.buckets.get(index.unwrap_or(BOUNDS_MS.len())) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_ms.fetch_add(duration_ms, Ordering::Relaxed);
    }

    /// Returns each bucket's bound in seconds and its own count. The last bound is infinite.
    pub(crate) fn buckets(&self) -> Vec<(f64, u64)> {
        let bounds = BOUNDS_MS.iter().map(|ms| *ms as f64 / 1_000.0).chain([f64::INFINITY]);
        bounds.zip(self.buckets.iter().map(|count| count.load(Ordering::Relaxed))).collect()
    }

    pub(crate) fn sum_seconds(&self) -> f64 {
        self.sum_ms.load(Ordering::Relaxed) as f64 / 1_000.0
    }
}

/// The counters of one group on one topic, since the store was opened.
#[derive(Debug, Default)]
pub(crate) struct JobStats {
    endings: [AtomicU64; ENDING_LABELS.len()],
    /// From a job's arrival in its queue to its first delivery.
    pub(crate) waits: Durations,
    /// From a delivery to its success or failure.
    pub(crate) runs: Durations,
    /// No other lock is taken under this one.
    losses: Mutex<Losses>,
}

impl JobStats {
    /// Counts endings that have no run time.
    pub(in crate::core) fn count(&self, ending: Ending, jobs: u64) {
        if let Some(counter) = self.endings.get(ending as usize) {
            counter.fetch_add(jobs, Ordering::Relaxed);
        }
    }

    /// Counts an attempt that its holder has ended.
    pub(in crate::core) fn count_attempt(&self, ending: Ending, lease: &Lease, now_ms: i64) {
        self.count(ending, 1);
        self.runs.observe(now_ms - lease.pop_time_ms);
    }

    /// Counts an attempt that has left its job unfinished.
    pub(in crate::core) fn count_release(&self, ending: Ending, lease: &Lease, now_ms: i64) {
        match ending {
            Ending::Failed => self.count_attempt(ending, lease, now_ms),
            Ending::Lost => {
                self.count(ending, 1);
                let deaths = &mut self.losses().deaths;
                deaths.add(now_ms, u64::from(now_ms - deaths.last_ms >= ONE_DEATH_MS));
            }
            _ => self.count(ending, 1),
        }
    }

    /// Records unfinished jobs that retention has dropped.
    pub(in crate::core) fn note_dropped(&self, now_ms: i64, jobs: u64) {
        self.losses().dropped.add(now_ms, jobs);
    }

    /// Returns the recent losses, without names.
    pub(in crate::core) fn recent_loss(&self, now_ms: i64) -> RecentLoss {
        let Losses { dropped, deaths, .. } = *self.losses();
        RecentLoss {
            dropped: dropped.recent(now_ms),
            deaths: deaths.recent(now_ms),
            ..RecentLoss::default()
        }
    }

    /// Locks the losses. A success ends a streak of deaths here, so that an ack need not.
    fn losses(&self) -> MutexGuard<'_, Losses> {
        let [succeeded, ..] = &self.endings;
        let successes = succeeded.load(Ordering::Relaxed);
        let mut losses = self.losses.lock();
        if std::mem::replace(&mut losses.successes, successes) != successes {
            losses.deaths = Streak::default();
        }
        losses
    }

    /// Returns whether any job has begun or ended.
    pub(crate) fn has_times(&self) -> bool {
        let mut buckets = self.waits.buckets.iter().chain(&self.runs.buckets);
        buckets.any(|count| count.load(Ordering::Relaxed) > 0)
    }

    /// Returns the label and the count of each ending.
    pub(crate) fn endings(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.endings.iter().map(|count| count.load(Ordering::Relaxed));
        ENDING_LABELS.into_iter().zip(counts)
    }
}
