//! Reports the store's health and statistics.

use std::time::Duration;

use super::Store;
use crate::disk::calls::DiskUsage;
use crate::engine::stats::Stats;
use crate::error::StoreError;
use crate::index;
use crate::options::Options;
use crate::rows::Keyspace;
use crate::rows::version::FormatVersion;

/// Whether the store accepts changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// All changes are accepted.
    Ok,
    /// Messages are rejected until space is free. State changes continue while the reserve lasts.
    DiskFull,
    /// The log failed for this reason. All changes are rejected until the store is reopened.
    Failed(String),
    /// Another broker has taken the log. All changes are rejected, and reopening does not help.
    Fenced,
}

impl Store {
    /// Returns whether the store accepts changes.
    #[must_use]
    pub fn health(&self) -> Health {
        let shared = self.shared();
        match shared.commit_queue.rejection() {
            Some(StoreError::Failed(reason)) => Health::Failed(reason.to_string()),
            Some(StoreError::Fenced) => Health::Fenced,
            Some(_) => Health::Failed("closed".to_owned()),
            None if shared.space.is_full() || shared.alarm.is_full() => Health::DiskFull,
            None if self.link().is_some_and(|link| link.is_full()) => Health::DiskFull,
            None => Health::Ok,
        }
    }

    /// Returns the store's counters and current log positions.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let shared = self.shared();
        let counters = &shared.counters;
        Stats {
            records: counters.records.get(),
            bytes: counters.bytes.get(),
            groups: counters.groups.get(),
            largest_group: counters.largest_group.get(),
            syncs: shared.flusher.syncs(),
            log_time: Duration::from_nanos(counters.log_nanos.get()),
            pending_bytes: shared.commit_queue.pending_bytes(),
            checkpoints: counters.checkpoints.get(),
            failed_checkpoints: counters.failed_checkpoints.get(),
            last_checkpoint: Duration::from_nanos(counters.last_checkpoint_nanos.get()),
            overlay_bytes: shared.overlay_bytes(),
            log_end: shared.segments.committed(),
            log_durable: shared.flusher.durable(),
            log_indexed: shared.indexed(),
            log_start: shared.segments.first_base(),
            segments: shared.segments.len() as u64,
        }
    }

    /// Returns the end of the committed records.
    #[inline]
    #[must_use]
    pub fn log_end(&self) -> u64 {
        self.0.shared.segments.committed()
    }

    /// Returns the usage of the store's disk.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        let options = &self.shared().options;
        let failed = |error| {
            StoreError::io(format!("reading the disk usage of {}", options.dir.display()), error)
        };
        options.disk.usage(&options.dir).map_err(failed)
    }

    /// Returns the version that [`crate::Batch::require_format`] has stated, or the first.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if it is newer than this release, and those of [`Store::get`].
    pub fn stated_format(&self) -> Result<FormatVersion, StoreError> {
        let row = self.get(Keyspace::Progress, FormatVersion::ROW_KEY)?;
        let version = FormatVersion::of_row(row.as_deref());
        version.reject_newer().map(|()| version)
    }
}

impl Options {
    /// Returns true if damage to the index was found, so that the next opening rebuilds it.
    pub fn index_is_damaged(&self) -> bool {
        index::is_marked_as_damaged(&self.dir)
    }
}
