//! Drops the oldest part of the log. `engine/truncate/` describes the steps.

use std::collections::{BTreeMap, HashMap};

use super::Store;
use crate::engine::truncate::live_scan::LiveScan;
use crate::engine::truncate::pinned::{PinnedBytes, Pins};
use crate::engine::truncate::room::ReservedSpace;
use crate::engine::truncate::{Truncation, TruncationPlan};
use crate::error::StoreError;
use crate::rows::QueueKey;

/// One file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The position of its first byte.
    pub base: u64,
    /// The position after its last byte; `end - base` is also its size on disk.
    pub end: u64,
    /// The store time of its first message in Unix milliseconds, if known.
    pub first_ms: Option<i64>,
    /// An upper bound on the time at which a message was stored or joined a queue in it, in Unix
    /// milliseconds. `None` if neither has happened.
    pub newest_ms: Option<i64>,
    /// The number of payloads in it, or 0 if unknown.
    pub messages: u64,
}

impl Store {
    /// Returns the segments in order. The last one is the active segment.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let shared = self.shared();
        let segments = shared.segments.all();
        let state = shared.state.read();
        // Older versions kept no statistics. The first message of a later segment bounds the age of
        // such a segment.
        let mut later_ms = i64::MAX;
        let mut all: Vec<_> = segments
            .iter()
            .rev()
            .filter(|segment| segment.end() > state.start())
            .map(|segment| {
                let stats = state.segment_stats.get(segment.base);
                let info = SegmentInfo {
                    base: segment.base,
                    end: segment.end(),
                    first_ms: stats.filter(|stats| stats.messages > 0).map(|stats| stats.first_ms),
                    newest_ms: match stats {
                        Some(stats) => {
                            Some(stats.newest_ms).filter(|ms| stats.messages > 0 || *ms > 0)
                        }
                        None => Some(later_ms),
                    },
                    messages: stats.map_or(0, |stats| stats.messages),
                };
                later_ms = info.first_ms.unwrap_or(later_ms).min(later_ms);
                info
            })
            .collect();
        all.reverse();
        all
    }

    /// Returns the space that the log has set aside.
    #[must_use]
    pub fn reserved_space(&self) -> ReservedSpace {
        self.shared().reserved_space()
    }

    /// Returns true while the files of dropped segments still take space.
    #[must_use]
    pub fn is_removing(&self) -> bool {
        self.shared().is_removing()
    }

    /// Waits for the end of a running compaction of the index, which takes space only briefly.
    pub async fn wait_for_compaction(&self) {
        drop(self.shared().rewrite.read().await);
    }

    /// Returns about how much a truncation writes besides its copies. Reads all those rows.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub async fn restate_bytes(&self) -> Result<u64, StoreError> {
        self.shared().restate_bytes().await
    }

    /// Returns the size of all rows restated since the store was opened, updated after each batch.
    #[must_use]
    pub fn total_restated_bytes(&self) -> u64 {
        self.shared().restated_bytes.get()
    }

    /// Returns the bytes of the pinned messages before `until`, by the base of their segment.
    ///
    /// `expire` is as in [`Store::plan_truncation`]. Reads the rows of all parked messages.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub async fn pinned_bytes(
        &self,
        until: u64,
        expire: u64,
        pins: &Pins,
    ) -> Result<BTreeMap<u64, PinnedBytes>, StoreError> {
        self.shared().pinned_bytes(until, expire, pins).await
    }

    /// Searches the log for the first message whose topic still exists.
    ///
    /// `position` is 0 or comes from an earlier call. The search stops after about `bytes`, and
    /// before the active segment. It makes no progress while the next records are being fetched.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn find_live_message(
        &self,
        position: u64,
        bytes: u64,
        topic_exists: impl Fn(u32) -> bool,
    ) -> Result<LiveScan, StoreError> {
        let (position, bytes) = match self.link() {
            None => (position, bytes),
            Some(link) => match link.next_records(self.shared(), position) {
                Some(cached) => (cached.start, bytes.min(cached.end - cached.start)),
                None => return Ok(LiveScan { position, topic: None }),
            },
        };
        self.shared().find_live_message(position, bytes, topic_exists)
    }

    /// Plans to start the log at the segment that contains `to`.
    ///
    /// The queues lose the messages that joined them before the segment of `expire`, which may be a
    /// later one, but none from [`QueuePins::bound`](crate::QueuePins::bound) on. They also lose
    /// those up to the last arrival that `pins` gives up. Reads every queue entry that would be
    /// dropped.
    ///
    /// # Errors
    /// [`StoreError::Busy`] while another plan exists, [`StoreError::Index`],
    /// [`StoreError::Closed`].
    pub async fn plan_truncation(
        &self,
        to: u64,
        expire: u64,
        pins: &Pins,
    ) -> Result<TruncationPlan, StoreError> {
        self.shared().plan_truncation(to, expire, pins).await
    }

    /// Returns the new lower bounds of the queues that lose messages if the log starts at `start`.
    ///
    /// Reads every queue entry that would be dropped.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub async fn mins_from(&self, start: u64) -> Result<HashMap<QueueKey, u64>, StoreError> {
        self.shared().mins_from(start).await
    }

    /// Raises the lower bounds of queues, hiding the entries below. Their bytes stay in the log.
    ///
    /// # Errors
    /// The errors of a [`Commit`](crate::Commit).
    pub async fn trim(&self, mins: HashMap<QueueKey, u64>) -> Result<(), StoreError> {
        self.shared().trim(mins).await
    }

    /// Advances the start of the log. Earlier messages are dropped, possibly even on failure.
    ///
    /// Pinned messages move instead. Of `pins`, only the offsets count: the plan has the rest.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Failed`], [`StoreError::Closed`],
    /// [`StoreError::Index`], and those of [`Store::read_or_fetch`]. The log keeps its old start,
    /// and the truncation can be retried.
    pub async fn truncate(
        &self,
        plan: TruncationPlan,
        pins: &Pins,
    ) -> Result<Truncation, StoreError> {
        self.shared().truncate(plan, pins, |position| self.read_or_fetch(position)).await
    }
}
