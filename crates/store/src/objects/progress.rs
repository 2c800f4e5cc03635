//! The progress of an epoch, and what it proves about the ownership of the log.

use std::time::Duration;

use tokio::time::Instant;

/// The progress of an epoch.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EpochProgress {
    /// The last chunk whose put has begun.
    pub(crate) begun: u64,
    /// All chunks up to this one are stored.
    pub(crate) confirmed: u64,
    /// The end of the records in those chunks.
    pub(crate) durable: u64,
    /// The last time in a confirmed chunk of this epoch or an earlier one.
    pub(crate) time_ms: i64,
    /// The time since which chunks have been waiting without any being confirmed.
    pub(crate) waiting_since: Option<Instant>,
    /// The time since which every chunk was confirmed too late for its senders.
    pub(crate) slow_since: Option<Instant>,
    /// The last confirmed chunk and the log position at the last index snapshot.
    pub(crate) last_snapshot: Option<(u64, u64)>,
    /// The numbers of index snapshots that were taken, and that were shipped or skipped.
    pub(crate) snapshots: u64,
    pub(crate) finished_snapshots: u64,
    /// The position of the last shipped checkpoint.
    pub(crate) shipped: u64,
    pub(crate) checks: Checks,
    /// True once this epoch has stored its reserve, or has given that up.
    pub(crate) reserve_settled: bool,
    /// True while the reserve is spent, because the object store had no room.
    pub(crate) full: bool,
    /// The space for new messages while the object store exceeds its limit.
    pub(crate) bytes_left: Option<u64>,
    pub(crate) fenced: bool,
    /// True once the owner has ended the epoch itself.
    pub(crate) sealed: bool,
}

/// The checks of an epoch, numbered from 1.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Checks {
    pub(super) begun: u64,
    /// The last one that found no claim.
    pub(super) passed: u64,
    /// The start of the one in progress.
    pub(crate) pending_since: Option<Instant>,
    pub(super) found_claim: bool,
}

/// A point in the life of an open store, for [`Store::prove`](crate::Store::prove).
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment {
    /// The numbers of chunks and checks that had begun.
    chunks: u64,
    checks: u64,
}

impl EpochProgress {
    pub(super) fn stalled_for(&self) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn tail_bytes(&self) -> u64 {
        self.durable.saturating_sub(self.shipped)
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { chunks: self.begun, checks: self.checks.begun }
    }

    pub(crate) fn proves(&self, moment: Moment) -> bool {
        self.confirmed > moment.chunks || self.checks.passed > moment.checks
    }
}
