//! The engine: commits batches, reads their rows, writes checkpoints, recovers and truncates.
//!
//! [`Shared`] is the state that the store's threads and handles share. All that the engine knows of
//! an object store is [`RemoteLog`].

pub(crate) mod admission;
pub(crate) mod checkpoint;
pub(crate) mod commit;
pub(crate) mod directory;
mod guard;
mod overlay;
mod read;
pub(crate) mod recovery;
pub(crate) mod remote;
mod state;
pub(crate) mod stats;
pub(crate) mod truncate;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::RwLock;

use self::checkpoint::Alarm;
use self::commit::pause::Pause;
use self::commit::queue::CommitQueue;
use self::remote::RemoteLog;
use self::state::{Snapshot, State};
use self::stats::{Counter, Counters};
use crate::error::StoreError;
use crate::index::Index;
use crate::index::recent::RecentBlocks;
use crate::keys::checkpoint::Runs;
use crate::keys::deduplicated::DeduplicationKeys;
use crate::log::flusher::Flusher;
use crate::log::segment::SEGMENT_HEADER;
use crate::log::segments::Segments;
use crate::log::space::Space;
use crate::log::writer::Writer;
use crate::options::{Drive, Options};

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::shared";

/// The part of the log that the index covers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexCoverage {
    /// The end of the indexed records.
    pub(crate) position: u64,
    /// The start of the log.
    pub(crate) start: u64,
}

/// The components of an open store.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) segments: Segments,
    pub(crate) space: Space,
    pub(crate) flusher: Flusher,
    pub(crate) commit_queue: CommitQueue,
    pub(crate) pause: Pause,
    pub(crate) state: RwLock<State>,
    /// A part of `state` that is read without its lock.
    pub(crate) deduplication: Arc<DeduplicationKeys>,
    pub(crate) index: Index,
    pub(crate) recent_blocks: RecentBlocks,
    pub(crate) alarm: Alarm,
    pub(crate) counters: Counters,
    /// The end of the active segment.
    pub(crate) segment_end: Counter,
    /// The end of the indexed records.
    indexed: Counter,
    /// The start of the log, according to the log and according to the index. Segments before
    /// `indexed_start` can be removed.
    start: Counter,
    indexed_start: Counter,
    overlay_bytes: Counter,
    /// True while a truncation is being planned or carried out.
    pub(crate) truncating: AtomicBool,
    /// The size of the rows that all truncations have restated so far.
    pub(crate) restated_bytes: Counter,
    /// Keeps a rewrite of the index, which is the writer, apart from truncations. Each needs free
    /// space for a copy of all rows.
    pub(crate) rewrite: tokio::sync::RwLock<()>,
    /// Set if the log is in an object store.
    pub(crate) remote: Option<Arc<dyn RemoteLog>>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("dir", &self.options.dir).finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn new(
        options: Options,
        segments: Segments,
        space: Space,
        state: RwLock<State>,
        index: Index,
        writer: &Writer,
        indexed: IndexCoverage,
    ) -> Self {
        let bell = match &options.drive {
            Drive::Threads => None,
            Drive::Manual { bell } => Some(bell.clone()),
        };
        let deduplication = Arc::clone(&state.read().keys.deduplication);
        let shared = Self {
            flusher: Flusher::new(options.disk.clone(), writer.end()),
            options,
            segments,
            space,
            commit_queue: CommitQueue::with_bell(bell),
            pause: Pause::default(),
            state,
            deduplication,
            index,
            recent_blocks: RecentBlocks::default(),
            alarm: Alarm::default(),
            counters: Counters::default(),
            segment_end: Counter::default(),
            indexed: Counter::default(),
            start: Counter::default(),
            indexed_start: Counter::default(),
            overlay_bytes: Counter::default(),
            truncating: AtomicBool::new(false),
            restated_bytes: Counter::default(),
            rewrite: tokio::sync::RwLock::default(),
            remote: None,
        };
        shared.segment_end.set(writer.segment_end());
        shared.indexed.set(indexed.position);
        shared.indexed_start.set(indexed.start);
        shared.set_applied(&shared.state.read());
        shared
    }

    /// Returns true while the files of dropped segments still take space.
    pub(crate) fn is_removing(&self) -> bool {
        self.segments.has_files_before(self.log_start())
    }

    /// Returns the free space in the active segment.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.segment_end.get().saturating_sub(self.segments.committed())
    }

    /// Fails the store, which rejects all further changes.
    pub(crate) fn fail(&self, reason: &str) {
        tracing::error!(
            target: LOG_TARGET,
            reason, "the store has failed and rejects changes until it is reopened"
        );
        self.stop(StoreError::Failed(reason.into()));
    }

    /// Fails the store for good, because another broker has sealed its epoch.
    pub(crate) fn fence(&self) {
        tracing::warn!(
            target: LOG_TARGET,
            dir = %self.options.dir.display(), "another broker has taken over the log"
        );
        self.stop(StoreError::Fenced);
    }

    fn stop(&self, reason: StoreError) {
        self.commit_queue.fail(reason);
        if let Some(remote) = &self.remote {
            remote.stop();
            self.commit_queue.wake();
        }
        // Wake the threads that wait for space or for a sync.
        self.space.stop();
        self.alarm.ring();
    }

    /// Fails the store if rejections are fatal: the submitter may already rely on the batch.
    pub(crate) fn on_rejected(&self, error: &StoreError) {
        if self.options.refused_is_fatal {
            self.fail(&format!("a change was rejected: {error}"));
        }
    }

    /// Returns the size of the largest record that fits in a segment.
    pub(crate) fn record_max(&self) -> u64 {
        self.options.segment_bytes - SEGMENT_HEADER
    }

    /// Returns true if some commits or postings are not yet in the index.
    pub(crate) fn is_changed(&self) -> bool {
        self.segments.committed() > self.indexed.get() || self.state.read().keys.has_caught_up()
    }

    /// Returns true if log growth, memory use or a truncation calls for a checkpoint.
    pub(crate) fn checkpoint_is_due(&self) -> bool {
        let grown = self.segments.committed().saturating_sub(self.indexed.get());
        grown >= self.options.index_checkpoint_bytes
            || self.overlay_bytes.get() >= self.options.index_overlay_bytes
            || self.start.get() > self.indexed_start.get()
            || self
                .remote
                .as_ref()
                .is_some_and(|remote| remote.checkpoint_is_due(self.segments.committed()))
    }

    /// Publishes the figures of a changed state that threads read without the lock.
    pub(crate) fn set_applied(&self, state: &State) {
        self.overlay_bytes.set(state.bytes());
        self.start.set(state.start());
    }

    /// The start of the log.
    pub(crate) fn log_start(&self) -> u64 {
        self.start.get()
    }

    /// The start of the log according to the index.
    pub(crate) fn indexed_start(&self) -> u64 {
        self.indexed_start.get()
    }

    /// Frees the changes that a checkpoint has written.
    pub(crate) fn thaw(&self, snapshot: &Snapshot, runs: &Runs) {
        let mut state = self.state.write();
        state.thaw(snapshot, runs);
        self.overlay_bytes.set(state.bytes());
        self.indexed.set(snapshot.applied.position);
        self.indexed_start.set(snapshot.start);
    }

    /// The end of the indexed records.
    pub(crate) fn indexed(&self) -> u64 {
        self.indexed.get()
    }

    pub(crate) fn overlay_bytes(&self) -> u64 {
        self.overlay_bytes.get()
    }
}
