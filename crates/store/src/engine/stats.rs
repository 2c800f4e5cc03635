//! Statistics of the store.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counters since the store was opened, and its current sizes and log positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Batches that were written to the log.
    pub records: u64,
    /// Bytes that were written to the log.
    pub bytes: u64,
    /// Groups of batches that were committed together; `records / groups` is the mean size of a
    /// group.
    pub groups: u64,
    /// The largest group, in batches.
    pub largest_group: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// Time spent writing and syncing the log.
    pub log_time: Duration,
    /// The size of all batches that are submitted and not yet complete.
    pub pending_bytes: u64,
    /// Successful checkpoints.
    pub checkpoints: u64,
    /// Failed checkpoints. Their data is kept for a retry.
    pub failed_checkpoints: u64,
    /// The duration of the last checkpoint and its compaction.
    pub last_checkpoint: Duration,
    /// The approximate memory use of changes that await a checkpoint.
    pub overlay_bytes: u64,
    /// The end of the committed records.
    pub log_end: u64,
    /// The end of the records known to be durable.
    pub log_durable: u64,
    /// The end of the indexed records.
    pub log_indexed: u64,
    /// The base of the oldest segment.
    pub log_start: u64,
    /// The number of segments, excluding the one reserved in advance.
    pub segments: u64,
}

/// The counters behind [`Stats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) records: Counter,
    pub(crate) bytes: Counter,
    pub(crate) groups: Counter,
    pub(crate) largest_group: Counter,
    pub(crate) log_nanos: Counter,
    pub(crate) checkpoints: Counter,
    pub(crate) failed_checkpoints: Counter,
    pub(crate) last_checkpoint_nanos: Counter,
}

/// A number shared between threads.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn raise(&self, to: u64) {
        self.0.fetch_max(to, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, to: u64) {
        self.0.store(to, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
