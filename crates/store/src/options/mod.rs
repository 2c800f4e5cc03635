//! The options for opening a store.

pub(crate) mod objects;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use self::objects::ObjectOptions;
use crate::disk::calls::{Disk, RealDisk};
use crate::disk::modes::LOG_DIR;
use crate::error::StoreError;

const MIB: u64 = 1024 * 1024;
/// The valid sizes of a segment.
pub(crate) const SEGMENT_BYTES: RangeInclusive<u64> = 64 * 1024..=1024 * MIB;

/// The point at which a commit completes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Flush {
    /// After the batch is synced to disk.
    #[default]
    Sync,
    /// After the batch is written. The sync follows within [`Options::async_sync_interval`], so the
    /// batch survives a process crash but not a machine crash.
    Async,
}

/// Selects how the store's background work runs.
#[derive(Debug, Clone, Default)]
pub enum Drive {
    /// The store starts its own threads.
    #[default]
    Threads,
    /// The owner runs the work, which lets a simulation control the timing.
    ///
    /// The owner calls [`Store::work`](crate::Store::work) some time after `bell` is notified, and
    /// [`Store::checkpoint`](crate::Store::checkpoint) at any time. Dropping the store without
    /// closing it leaves the directory as a killed process would. Requires [`Flush::Sync`].
    Manual {
        /// Notified when a batch is queued, or its chunk is confirmed.
        bell: Arc<Notify>,
    },
}

/// The options for opening a store. [`Options::new`] returns the defaults.
#[derive(Debug, Clone)]
pub struct Options {
    /// The store's directory, created if missing. Only one process can open it at a time.
    pub dir: PathBuf,
    /// The point at which a commit completes. Default: sync.
    pub flush: Flush,
    /// The size of a new log segment, which also limits the size of a batch. Must be a multiple of
    /// 4 KiB from 64 KiB to 1 GiB. Default: 64 MiB.
    pub segment_bytes: u64,
    /// The log growth that triggers a checkpoint. Default: 64 MiB.
    pub index_checkpoint_bytes: u64,
    /// The longest time that a change waits for a checkpoint. Default: 30 s.
    pub index_checkpoint_interval: Duration,
    /// The approximate memory use of recent changes that triggers a checkpoint. Default: 16 MiB.
    pub index_overlay_bytes: u64,
    /// The bytes before the last checkpoint that opening a volume verifies too. Default: none.
    pub verify_bytes: u64,
    /// The longest time that `Flush::Async` leaves a commit without a sync. Default: 500 ms.
    pub async_sync_interval: Duration,
    /// The retry interval while the log or the index lacks space. Default: 2 s.
    pub space_retry_interval: Duration,
    /// `admit` returns `Busy` while more bytes than this await commit. Default: 64 MiB.
    pub max_pending_bytes: u64,
    /// Whether rejecting a submitted batch (no space, too large, out of order) fails the store.
    ///
    /// Set this if state in memory runs ahead of the store: as after a failed write, no later batch
    /// is committed. Default: false, so only the rejected batch gets an error.
    pub refused_is_fatal: bool,
    /// The disk that the log is written to; tests inject failures here. Default: [`RealDisk`].
    pub disk: Arc<dyn Disk>,
    /// Selects how background work runs. Default: threads.
    pub drive: Drive,
    /// The object store that has the log, which makes `dir` a cache. Default: none.
    pub objects: Option<ObjectOptions>,
}

impl Options {
    /// Returns the defaults for a store in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            flush: Flush::Sync,
            segment_bytes: 64 * MIB,
            index_checkpoint_bytes: 64 * MIB,
            index_checkpoint_interval: Duration::from_secs(30),
            index_overlay_bytes: 16 * MIB,
            verify_bytes: 0,
            async_sync_interval: Duration::from_millis(500),
            space_retry_interval: Duration::from_secs(2),
            max_pending_bytes: 64 * MIB,
            refused_is_fatal: false,
            disk: Arc::new(RealDisk),
            drive: Drive::Threads,
            objects: None,
        }
    }

    /// Returns the directory of the segments.
    pub(crate) fn log_dir(&self) -> PathBuf {
        self.dir.join(LOG_DIR)
    }

    /// Returns true if the directory contains a store.
    pub fn store_exists(&self) -> bool {
        self.log_dir().is_dir()
    }

    pub(crate) fn validate(&self) -> Result<(), StoreError> {
        let wrong = |name, reason| Err(StoreError::Options { name, reason });
        if !SEGMENT_BYTES.contains(&self.segment_bytes) || !self.segment_bytes.is_multiple_of(4096)
        {
            return wrong("segment_bytes", "must be a multiple of 4 KiB from 64 KiB to 1 GiB");
        }
        if self.space_retry_interval.is_zero() {
            return wrong("space_retry_interval", "must not be zero");
        }
        if matches!(self.drive, Drive::Manual { .. }) && self.flush == Flush::Async {
            return wrong("drive", "manual drive requires flush: sync");
        }
        if self.objects.is_some() && self.flush == Flush::Async {
            return wrong("flush", "an object store requires flush: sync");
        }
        self.objects.as_ref().map_or(Ok(()), ObjectOptions::validate)
    }
}
