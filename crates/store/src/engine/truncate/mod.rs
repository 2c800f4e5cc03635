//! Truncation: advancing the start of the log, so that its oldest segments can be removed.
//!
//! A lost index is rebuilt from the log, so state that still applies must not exist only in the old
//! segments. Truncation therefore first restates every row and every queue's bounds at the end of
//! the log. It then writes a Start operation (see [`crate::log::record`]) with the new start. The
//! truncation takes effect when that record is durable, and the old segments are removed after the
//! next checkpoint, even if that finds no space. A crash at any step leaves the log complete from
//! its first segment.
//!
//! The committer restates the rows, because only it can rule out concurrent changes. It uses small
//! batches, interleaved with other commits. A row that changes during the truncation is written
//! after the new start anyway, so missing it is harmless.
//!
//! Before that, pinned messages are copied to the end (see `copy.rs`). Their rows are not
//! restated, because they are never older than the payload or its latest copy.

mod copy;
pub(crate) mod live_scan;
pub(crate) mod pinned;
pub(crate) mod room;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use self::pinned::{Pins, QueuePins};
use super::Shared;
use super::read::range;
use crate::error::StoreError;
use crate::log::batch::Batch;
use crate::rows::parked::ParkedMessage;
use crate::rows::{Keyspace, QueueKey, after, moved};

/// The most rows that one batch restates.
const ROWS: usize = 256;
/// The number of rows whose size shows how many more fit into a batch.
const SAMPLE_ROWS: usize = 16;
/// The size at which a batch of restated rows ends. Small segments lower this limit.
const BATCH_BYTES: u64 = 256 * 1024;
/// The number of queues whose bounds one batch restates.
const QUEUES: usize = 512;
/// The interval between checks for a checkpoint having freed memory.
const CHECKPOINT_WAIT: Duration = Duration::from_millis(10);
/// The interval between checks for the next segment being reserved or refused.
const SEGMENT_WAIT: Duration = Duration::from_millis(1);
/// The number of queue entries read at a time.
const ENTRIES: usize = 256;

/// The exclusive right to truncate the log.
#[derive(Debug)]
struct TruncationGuard(Arc<Shared>);

impl TruncationGuard {
    fn take(shared: &Arc<Shared>) -> Result<Self, StoreError> {
        match shared.truncating.swap(true, Ordering::AcqRel) {
            true => Err(StoreError::Busy),
            false => Ok(Self(shared.clone())),
        }
    }
}

impl Drop for TruncationGuard {
    fn drop(&mut self) {
        self.0.truncating.store(false, Ordering::Release);
    }
}

/// The changes needed to start the log at a later segment.
#[derive(Debug)]
pub struct TruncationPlan {
    _guard: TruncationGuard,
    start: u64,
    expire: u64,
    mins: HashMap<QueueKey, u64>,
    /// The offsets that the blocks of each queue lose.
    trimmed: HashMap<QueueKey, Range<u64>>,
    /// The first offsets of the queues whose messages are all pinned.
    pinned_from: Vec<(QueueKey, u64)>,
}

impl TruncationPlan {
    /// Returns the planned start of the log, which is the base of a segment.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Returns the new lower bounds of the queues that lose messages.
    #[must_use]
    pub fn mins(&self) -> &HashMap<QueueKey, u64> {
        &self.mins
    }
}

/// The result of a truncation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Truncation {
    /// The start of the log. Earlier files are removed after a checkpoint, which begins at once.
    pub start: u64,
    /// The size of the restated rows.
    pub restated_bytes: u64,
    /// The number of pinned messages that were copied.
    pub moved: u64,
    /// The size of the copies.
    pub moved_bytes: u64,
}

impl Shared {
    /// Plans to start the log at the segment that contains `to`.
    pub(crate) async fn plan_truncation(
        self: &Arc<Self>,
        to: u64,
        expire: u64,
        pins: &Pins,
    ) -> Result<TruncationPlan, StoreError> {
        let _guard = TruncationGuard::take(self)?;
        // Whatever is parked or linked from now on lies after both positions.
        let end = self.state.read().applied().position;
        let [start, expire] = [to, expire.max(to)].map(|at| self.segments.base_of(at.min(end)));
        let queues: Vec<_> = self.state.read().queues.all_bounds().collect();
        let (mut mins, mut trimmed, mut pinned_from) = (HashMap::new(), HashMap::new(), Vec::new());
        let unpinned = self.unpinned_arrivals(start, pins).await?;
        for (queue, first, next) in queues {
            let kept = self.first_after(queue, first..next, start).await?;
            trimmed.insert(queue, first..kept);
            let (old_min, mut min) = (self.bounds(queue).0, kept);
            if expire > start {
                min = self.first_after(queue, kept.max(old_min)..next, expire).await?;
            }
            min = min.max(unpinned.get(&queue).copied().unwrap_or(0));
            if let Some(from) = pins.get(&queue).and_then(|pins| pins.from) {
                min = min.min(from);
                pinned_from.push((queue, min.max(old_min)));
            }
            min = pins.get(&queue).and_then(QueuePins::bound).map_or(min, |bound| min.min(bound));
            if min > old_min {
                mins.insert(queue, min);
            }
        }
        Ok(TruncationPlan { _guard, start, expire, mins, trimmed, pinned_from })
    }

    /// Returns the new lower bounds of the queues that lose messages if the log starts at `start`.
    pub(crate) async fn mins_from(&self, start: u64) -> Result<HashMap<QueueKey, u64>, StoreError> {
        let queues: Vec<_> = self.state.read().queues.all_bounds().collect();
        let mut mins = HashMap::new();
        for (queue, first, next) in queues {
            let old_min = self.bounds(queue).0;
            let min = self.first_after(queue, first.max(old_min)..next, start).await?;
            if min > old_min {
                mins.insert(queue, min);
            }
        }
        Ok(mins)
    }

    /// Returns the first of `offsets` that joined its queue at or after `position`, or their end.
    async fn first_after(
        &self,
        queue: QueueKey,
        offsets: Range<u64>,
        position: u64,
    ) -> Result<u64, StoreError> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            let entries = self.entries(queue, offset, ENTRIES)?;
            tokio::task::yield_now().await;
            let Some(last) = entries.last() else { return Ok(offsets.end) };
            offset = last.offset + 1;
            let mut joined = entries.iter().zip(self.links_of(&entries)?);
            let first = joined.find(|(entry, link)| link.unwrap_or(entry.position) >= position);
            if let Some((entry, _)) = first {
                return Ok(entry.offset);
            }
        }
        Ok(offset)
    }

    /// Raises the lower bounds of queues, hiding the entries below. Their bytes stay in the log.
    pub(crate) async fn trim(&self, mins: HashMap<QueueKey, u64>) -> Result<(), StoreError> {
        // Where the two bounds differ, pinned entries may lie between them.
        let mut firsts = mins.clone();
        firsts.retain(|queue, _| !self.state.read().queues.has_bound_row(*queue));
        self.restate_bounds(mins.keys().copied().collect(), NewBounds { firsts, mins }).await
    }

    async fn restate_bounds(
        &self,
        queues: Vec<QueueKey>,
        bounds: NewBounds,
    ) -> Result<(), StoreError> {
        let bounds = Arc::new(bounds);
        for queues in queues.chunks(QUEUES) {
            let (queues, bounds) = (queues.to_vec(), bounds.clone());
            self.commit_queue
                .submit_deferred(move |shared| Ok(restate_bounds(shared, &queues, &bounds)))
                .await?;
        }
        Ok(())
    }

    /// Advances the start of the log. Earlier messages are dropped, possibly even on failure.
    ///
    /// `read` returns the payload at a position, from the object store if necessary.
    pub(crate) async fn truncate<F: Future<Output = Result<Bytes, StoreError>>>(
        &self,
        plan: TruncationPlan,
        pins: &Pins,
        read: impl Fn(u64) -> F,
    ) -> Result<Truncation, StoreError> {
        let TruncationPlan { _guard, start, expire, mins, trimmed, pinned_from } = plan;
        let now = self.state.read().start();
        if start <= now {
            return Ok(Truncation { start: now, restated_bytes: 0, moved: 0, moved_bytes: 0 });
        }
        let mut pins = pins.clone();
        pins.values_mut().for_each(|pins| (pins.from, pins.arrivals_from) = (None, 0));
        for (queue, min) in &mins {
            pins.entry(*queue).or_default().arrivals_from = *min;
        }
        for (queue, from) in pinned_from {
            pins.entry(queue).or_default().from = Some(from);
        }
        let no_rewrite = self.rewrite.read().await;
        let (moved, moved_bytes) = self.move_pinned((start, expire), &pins, &trimmed, read).await?;
        let mut restated_bytes = 0;
        for keyspace in restated_keyspaces() {
            let mut next = Some(Vec::new());
            while let Some(from) = next {
                let progress = Arc::new(Mutex::new(RestateProgress::default()));
                let report = progress.clone();
                let commit = self.commit_queue.submit_deferred(move |shared| {
                    let (batch, next) = restate_rows(shared, keyspace, &from)?;
                    *report.lock() = RestateProgress { next, bytes: batch.len() as u64 };
                    Ok(batch)
                });
                commit.await?;
                let progress = std::mem::take(&mut *progress.lock());
                next = progress.next;
                restated_bytes += progress.bytes;
                self.restated_bytes.add(progress.bytes);
                // The caller may abandon the truncation here, however quick the commit was.
                // A pause misses a round of commits, so few rows get none.
                if next.is_some() {
                    tokio::task::yield_now().await;
                }
                self.wait_for_checkpoints().await;
                // If this segment turns out to be the last, running jobs need it in order to end.
                while self.space.is_in_doubt() && self.commit_queue.rejection().is_none() {
                    tokio::time::sleep(SEGMENT_WAIT).await;
                }
            }
        }
        let queues = self.state.read().queues.next_offsets().map(|(queue, _)| queue).collect();
        let firsts = trimmed.into_iter().map(|(queue, lost)| (queue, lost.end)).collect();
        self.restate_bounds(queues, NewBounds { firsts, mins }).await?;
        self.forget_dropped(start).await?;
        // The checkpoint that follows makes up for a rewrite that was put off.
        drop(no_rewrite);
        let build_start = move |_: &Shared| {
            let mut batch = Batch::new();
            batch.start(start);
            Ok(batch)
        };
        self.commit_queue.submit_deferred(build_start).await?;
        Ok(Truncation { start, restated_bytes, moved, moved_bytes })
    }

    /// Waits for checkpoints to catch up, so that restated rows leave memory for other changes.
    async fn wait_for_checkpoints(&self) {
        while self.overlay_bytes() > 2 * self.options.index_overlay_bytes
            && self.commit_queue.rejection().is_none()
            // A checkpoint may need the space that this truncation frees.
            && !self.alarm.is_full()
        {
            tokio::time::sleep(CHECKPOINT_WAIT).await;
        }
    }
}

/// Returns the keyspaces whose rows do not move with their messages.
fn restated_keyspaces() -> impl Iterator<Item = Keyspace> {
    let moves = |it: &Keyspace| ParkedMessage::KEYSPACES.contains(it) || *it == Keyspace::Moved;
    Keyspace::ALL.into_iter().filter(move |keyspace| !moves(keyspace))
}

/// The size of a batch of restated rows, and the key to continue from.
#[derive(Debug, Default)]
struct RestateProgress {
    next: Option<Vec<u8>>,
    bytes: u64,
}

/// Builds a batch that restates rows starting at `from`. Also returns the key to continue from.
fn restate_rows(
    shared: &Shared,
    keyspace: Keyspace,
    from: &[u8],
) -> Result<(Batch, Option<Vec<u8>>), StoreError> {
    let limit = BATCH_BYTES.min(shared.options.segment_bytes / 16) as usize;
    let (mut batch, mut from) = (Batch::new(), from.to_vec());
    let (mut count, mut wanted) = (0, SAMPLE_ROWS);
    while wanted > 0 {
        let rows = range::read(&shared.state, &shared.index, keyspace, (&from, &[]), wanted)?;
        for (key, value) in &rows {
            batch.put(keyspace, key, value);
            if batch.len() >= limit {
                return Ok((batch, Some(after(key))));
            }
        }
        let Some((last, _)) = rows.last().filter(|_| rows.len() == wanted) else {
            return Ok((batch, None));
        };
        (from, count) = (after(last), count + wanted);
        wanted = ((limit - batch.len()) * count).div_ceil(batch.len()).min(ROWS - count);
    }
    Ok((batch, Some(from)))
}

/// The lower bounds to raise.
#[derive(Debug)]
struct NewBounds {
    /// Of the blocks.
    firsts: HashMap<QueueKey, u64>,
    /// As consumers see them.
    mins: HashMap<QueueKey, u64>,
}

/// Builds a batch that restates and raises queue bounds. Dropped queues are skipped.
fn restate_bounds(shared: &Shared, queues: &[QueueKey], new: &NewBounds) -> Batch {
    let state = shared.state.read();
    let mut batch = Batch::new();
    for queue in queues {
        let Some((old_first, next)) = state.queues.known_bounds(*queue) else { continue };
        let old_min = state.queues.bounds(*queue).0;
        let raised = |to: Option<&u64>, old| to.map_or(old, |to| (*to).clamp(old, next));
        let first = raised(new.firsts.get(queue), old_first);
        let min = raised(new.mins.get(queue), old_min);
        batch.trim(*queue, first, next);
        if min != first {
            batch.put(Keyspace::Moved, &moved::bound_key(*queue), &min.to_le_bytes());
        } else if state.queues.has_bound_row(*queue) {
            batch.delete(Keyspace::Moved, &moved::bound_key(*queue));
        }
    }
    batch
}
