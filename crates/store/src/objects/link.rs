//! The state that the tasks of a log share with the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{self, BoxFuture};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::client::Client;
use super::files::SegmentFiles;
use super::format::Claim;
use super::journal::Journal;
use super::progress::EpochProgress;
use super::read::cache::Cache;
use super::stats::ObjectStats;
use super::tasks::Tasks;
use super::write::outbox::Outbox;
use super::write::snapshot::{IndexSnapshot, report_failure};
use crate::engine::Shared;
use crate::engine::admission::Admit;
use crate::engine::remote::RemoteLog;
use crate::engine::stats::Counter;
use crate::error::StoreError;
use crate::options::Options;
use crate::options::objects::{ObjectOptions, Ownership};

/// The log growth that triggers a checkpoint at the latest, so that a takeover reads little.
const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;
/// New messages are rejected while more of the log than this awaits shipping.
const TAIL_BYTES_MAX: u64 = 8 * CHECKPOINT_BYTES;
/// The most extents that are fetched at a time.
pub(crate) const DOWNLOADS: usize = 16;
pub(crate) const OVER_LIMIT: &str = "the table has reached postgresBytesMax; delete topics, lower \
    logBytesMax, end any transaction that holds back vacuum, or raise the limit";

/// A fetch in progress. It continues if nobody waits for it.
pub(crate) type Download = future::Shared<BoxFuture<'static, Result<(), StoreError>>>;

/// The link between a store and its objects, for one epoch.
///
/// Lock order: `downloads`, then `cache`.
pub(crate) struct Link {
    pub(crate) options: ObjectOptions,
    pub(crate) claim: Claim,
    pub(crate) client: Client,
    pub(crate) tasks: Tasks,
    /// The same set as `tasks`, perhaps on another thread.
    pub(crate) chunk_tasks: Tasks,
    pub(crate) outbox: Outbox,
    pub(crate) files: SegmentFiles,
    pub(crate) journal: Journal,
    pub(crate) cache: Mutex<Cache>,
    /// The effective size limit of the cache, which a full disk lowers.
    pub(crate) cache_limit: Counter,
    /// Counts the starts and ends of the committer's writes, so it is odd during one.
    pub(crate) write_steps: Counter,
    /// The fetches in progress, by the position of their extent.
    pub(crate) downloads: Mutex<BTreeMap<u64, Download>>,
    pub(crate) download_permits: Semaphore,
    /// The newest index that awaits shipping.
    pub(crate) snapshot: Mutex<Option<IndexSnapshot>>,
    /// Wakes the shipper, which `changed` would wake for every chunk.
    pub(crate) snapshot_taken: Notify,
    progress: Mutex<EpochProgress>,
    /// A `watch` channel would wake its receivers in random order, which spoils a simulation.
    changed: Notify,
}

impl Link {
    pub(crate) fn new(
        store: &Options,
        options: &ObjectOptions,
        client: Client,
        claim: Claim,
    ) -> Result<Arc<Self>, StoreError> {
        let cache_limit = Counter::default();
        cache_limit.set(options.cache_bytes_max);
        let tasks = Tasks::new(&store.drive)?;
        Ok(Arc::new(Self {
            // The ownership may contain this link, and the cycle would keep both alive.
            options: ObjectOptions { ownership: Ownership::default(), ..options.clone() },
            claim,
            client,
            chunk_tasks: tasks.for_chunks(&store.drive, options.objects.tuning())?,
            tasks,
            outbox: Outbox::default(),
            files: SegmentFiles::new(store),
            journal: Journal::new(&store.dir),
            cache: Mutex::default(),
            cache_limit,
            write_steps: Counter::default(),
            downloads: Mutex::default(),
            download_permits: Semaphore::new(DOWNLOADS),
            snapshot: Mutex::default(),
            snapshot_taken: Notify::new(),
            progress: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    pub(crate) fn progress(&self) -> EpochProgress {
        *self.progress.lock()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut EpochProgress)) {
        change(&mut self.progress.lock());
        self.changed.notify_waiters();
    }

    pub(crate) async fn wait_until(
        &self,
        condition: impl Fn(EpochProgress) -> bool,
    ) -> EpochProgress {
        loop {
            let changed = self.changed.notified();
            let progress = self.progress();
            if condition(progress) {
                return progress;
            }
            changed.await;
        }
    }

    /// Returns true while new messages are rejected, because the object store has no room.
    pub(crate) fn is_full(&self) -> bool {
        let progress = self.progress();
        progress.full || progress.bytes_left == Some(0)
    }

    /// Returns the reason if chunks have waited or been slow for `patience`, or checkpoints lag.
    pub(crate) fn outage(&self, patience: Duration) -> Option<String> {
        let progress = self.progress();
        let is_behind = progress.tail_bytes() > TAIL_BYTES_MAX;
        if progress.stalled_for() >= patience || is_behind {
            return Some(self.client.unavailable().to_string());
        }
        let is_slow = progress.slow_since.is_some_and(|since| since.elapsed() >= patience);
        is_slow.then(|| "each put to the object store takes several seconds".to_owned())
    }

    /// Makes a checkpoint due, even if nothing has changed.
    pub(super) fn request_checkpoint(&self) {
        self.update(|progress| progress.last_snapshot = None);
    }

    pub(crate) fn stats(&self) -> ObjectStats {
        let progress = self.progress();
        let cache_bytes = self.cache.lock().bytes();
        ObjectStats {
            epoch: self.claim.epoch,
            chunks: progress.confirmed,
            stalled_for: progress.stalled_for(),
            tail_bytes: progress.tail_bytes(),
            cache_bytes,
            is_full: self.is_full(),
            ..*self.client.stats()
        }
    }
}

impl RemoteLog for Link {
    fn admit(&self, kind: Admit) -> Result<(), StoreError> {
        let progress = self.progress();
        let is_large = matches!(kind, Admit::Append | Admit::End(_));
        if is_large && progress.full {
            Err(self.client.puts_rejected())
        } else if kind == Admit::Append && progress.bytes_left == Some(0) {
            Err(StoreError::PutsRejected(OVER_LIMIT.into()))
        } else if progress.stalled_for() > self.options.stall_limit {
            Err(self.client.unavailable())
        } else if is_large && progress.tail_bytes() > TAIL_BYTES_MAX {
            Err(StoreError::Busy)
        } else {
            Ok(())
        }
    }

    /// Returns true at the start of the epoch, and when a takeover would have much to read.
    fn checkpoint_is_due(&self, committed: u64) -> bool {
        let progress = self.progress();
        progress.last_snapshot.is_none_or(|(chunk, position)| {
            progress.confirmed - chunk >= self.options.checkpoint_chunks
                || committed.saturating_sub(position) >= CHECKPOINT_BYTES
        })
    }

    fn offer_checkpoint(&self, shared: &Shared, closing: bool) {
        let position = shared.indexed();
        if !closing && position == self.progress().shipped && !self.checkpoint_is_due(position) {
            return;
        }
        match IndexSnapshot::take(shared) {
            Ok(_) if shared.index.is_damaged() => {}
            Ok(snapshot) => *self.snapshot.lock() = Some(snapshot),
            Err(error) => report_failure(shared, &error),
        }
        self.update(|progress| {
            progress.last_snapshot = Some((progress.confirmed, position));
            progress.snapshots += 1;
        });
        self.snapshot_taken.notify_one();
    }

    fn stop(&self) {
        self.tasks.stop.cancel();
    }
}
