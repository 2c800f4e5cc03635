//! Statistics of a log in an object store.

use std::time::Duration;

use crate::bucket::interface::TableStats;

/// Counters since the log was acquired, and current sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ObjectStats {
    /// The epoch that this store claimed.
    pub epoch: u64,
    /// The last time by the clock of the last owner that wrote records, in Unix milliseconds, or 0.
    pub inherited_time_ms: i64,
    /// The time that claiming, sealing and restoring the log took.
    pub acquire_time: Duration,
    /// Confirmed chunks, including heartbeats.
    pub chunks: u64,
    /// The sum of the times from the start of a chunk's put to its confirmation.
    pub chunk_time: Duration,
    /// The time for which chunks have been waiting without any being confirmed.
    pub stalled_for: Duration,
    /// Put requests of any kind, including retries.
    pub puts: u64,
    /// The bytes of those requests.
    pub put_bytes: u64,
    /// Read requests.
    pub reads: u64,
    /// The bytes that reads returned.
    pub read_bytes: u64,
    /// Listings.
    pub lists: u64,
    /// Requests to remove an object.
    pub removals: u64,
    /// Requests that failed or timed out.
    pub failures: u64,
    /// Slow requests that were sent a second time.
    pub hedges: u64,
    /// Checkpoints shipped to the object store.
    pub checkpoints: u64,
    /// The log after the last shipped checkpoint, which a takeover must read.
    pub tail_bytes: u64,
    /// The approximate size of the segment files in the cache.
    pub cache_bytes: u64,
    /// Reads that had to wait for a fetch.
    pub cache_misses: u64,
    /// Segment files removed to free space in the cache.
    pub evictions: u64,
    /// The times that an object was found damaged or missing.
    pub damaged_objects: u64,
    /// True while new messages are rejected, because the object store has no room.
    pub is_full: bool,
    /// The last measurement of the table, if the objects are in a database.
    pub table: Option<TableStats>,
}
