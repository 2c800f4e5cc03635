//! Counters of outcomes, and histograms of times, that many threads add to.

use std::sync::atomic::{AtomicU64, Ordering};

use waybill_protocol::internal::function_stats::{BOUNDS_MS, FunctionStats, Histogram, bucket_of};

use crate::core::ledger::Ending;

/// The values of the label `outcome`, in the order of the variants of [`Ending`].
const ENDING_LABELS: [&str; 8] =
    ["succeeded", "failed", "lost", "timed_out", "released", "dead", "cancelled", "expired"];

/// A histogram of durations.
#[derive(Debug)]
pub(crate) struct Durations {
    buckets: [AtomicU64; BOUNDS_MS.len() + 1],
    sum_ms: AtomicU64,
}

impl Default for Durations {
    fn default() -> Self {
        Self { buckets: std::array::from_fn(|_| AtomicU64::new(0)), sum_ms: AtomicU64::new(0) }
    }
}

impl Durations {
    pub(in crate::core) fn observe(&self, duration_ms: i64) {
        let duration_ms = duration_ms.max(0).cast_unsigned();
        if let Some(bucket) = self.buckets.get(bucket_of(duration_ms)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_ms.fetch_add(duration_ms, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> Histogram {
        let buckets = self.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        Histogram { buckets, sum_ms: self.sum_ms.load(Ordering::Relaxed) }
    }
}

/// The outcomes and times of some jobs.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    endings: [AtomicU64; ENDING_LABELS.len()],
    /// From a job's arrival in its queue to its first delivery.
    pub(crate) waits: Durations,
    /// From a delivery to its success or failure.
    pub(crate) runs: Durations,
}

impl Counters {
    pub(super) fn count(&self, ending: Ending, jobs: u64) {
        if let Some(counter) = self.endings.get(ending as usize) {
            counter.fetch_add(jobs, Ordering::Relaxed);
        }
    }

    pub(super) fn successes(&self) -> u64 {
        let [succeeded, ..] = &self.endings;
        succeeded.load(Ordering::Relaxed)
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

    pub(super) fn snapshot(&self, function: &str) -> FunctionStats {
        FunctionStats {
            function: function.to_owned(),
            outcomes: self.endings().map(|(label, count)| (label.to_owned(), count)).collect(),
            waits: self.waits.snapshot(),
            runs: self.runs.snapshot(),
        }
    }
}
