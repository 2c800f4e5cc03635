//! The state shared by the store's threads and handles.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use super::checkpoint::Alarm;
use super::commit_queue::CommitQueue;
use super::error::StoreError;
use super::index::Index;
use super::index::recent::RecentBlocks;
use super::keys::checkpoint::Runs;
use super::keys::deduplicated::DeduplicationKeys;
use super::log::flusher::Flusher;
use super::log::segment::SEGMENT_HEADER;
use super::log::segments::Segments;
use super::log::space::Space;
use super::log::writer::Writer;
use super::objects::link::Link;
use super::options::{Drive, Options};
use super::state::{Snapshot, State};
use super::stats::{Counter, Counters};
use super::types::Admit;

/// New messages are rejected while the overlay exceeds this multiple of its checkpoint threshold.
const OVERLAY_LIMIT: u64 = 8;
/// Without a next segment, the last 1/`RESERVE` of a segment is kept for changes already admitted.
const RESERVE: u64 = 16;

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
    /// Set if the log is in an object store.
    pub(crate) link: Option<Arc<Link>>,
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
            link: None,
        };
        shared.segment_end.set(writer.segment_end());
        shared.indexed.set(indexed.position);
        shared.indexed_start.set(indexed.start);
        shared.set_applied(&shared.state.read());
        shared
    }

    /// Checks that a change of this kind would be accepted now.
    pub(crate) fn admit(&self, kind: Admit) -> Result<(), StoreError> {
        if let Some(rejection) = self.commit_queue.rejection() {
            return Err(rejection);
        }
        let pending = self.commit_queue.pending_bytes();
        let crowded = self.overlay_bytes.get() > OVERLAY_LIMIT * self.options.index_overlay_bytes;
        let is_full = self.space.is_full();
        match kind {
            Admit::Append if is_full || (crowded && self.alarm.is_full()) => {
                Err(StoreError::DiskFull)
            }
            Admit::Append if crowded => Err(StoreError::Busy),
            Admit::State | Admit::Deletion
                if is_full && self.space_left_for(kind).is_none_or(|left| left < pending) =>
            {
                Err(StoreError::DiskFull)
            }
            _ if pending > self.options.max_pending_bytes => Err(StoreError::Busy),
            _ => match &self.link {
                Some(link) => link.admit(kind),
                None => Ok(()),
            },
        }
    }

    /// Returns the bytes that a change of this kind may use on a full disk, or `None`.
    #[cold]
    fn space_left_for(&self, kind: Admit) -> Option<u64> {
        let margin = self.options.segment_bytes / RESERVE;
        let is_truncating = self.truncating.load(Ordering::Acquire);
        if kind == Admit::Deletion {
            let spare = if is_truncating { self.space.spare_bytes() } else { 0 };
            return (self.free_bytes() + spare).checked_sub(margin / 2);
        }
        // The active segment was a spare, which the truncation needs until it has freed another.
        if self.space.owes_spare() && (is_truncating || self.is_removing()) {
            return None;
        }
        self.free_bytes().checked_sub(margin)
    }

    /// Returns true while the files of dropped segments still take space.
    pub(crate) fn is_removing(&self) -> bool {
        self.segments.has_files_before(self.log_start())
    }

    /// Checks that copies of this size leave a full disk's last space to acks and restated rows.
    pub(crate) fn admit_copies(&self, bytes: u64) -> Result<(), StoreError> {
        let needed = bytes + 2 * self.options.segment_bytes / RESERVE;
        match self.space.is_full() && self.free_bytes() + self.space.spare_bytes() < needed {
            true => Err(StoreError::DiskFull),
            false => Ok(()),
        }
    }

    /// Returns the free space in the active segment.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.segment_end.get().saturating_sub(self.segments.committed())
    }

    /// Fails the store, which rejects all further changes.
    pub(crate) fn fail(&self, reason: &str) {
        tracing::error!(reason, "the store has failed and rejects changes until it is reopened");
        self.stop(StoreError::Failed(reason.into()));
    }

    /// Fails the store for good, because another broker has sealed its epoch.
    pub(crate) fn fence(&self) {
        tracing::warn!(dir = %self.options.dir.display(), "another broker has taken over the log");
        self.stop(StoreError::Fenced);
    }

    fn stop(&self, reason: StoreError) {
        self.commit_queue.fail(reason);
        if let Some(link) = &self.link {
            link.stop();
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
                .link
                .as_ref()
                .is_some_and(|link| link.checkpoint_is_due(self.segments.committed()))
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
