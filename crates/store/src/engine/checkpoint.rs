//! Checkpoints: writing recent commits from memory to the index.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tracing::{debug, info, warn};

use super::Shared;
use super::state::Snapshot;
use crate::index::blocks::{self, BLOCK_ENTRIES};
use crate::index::queues::QueueChange;
use crate::index::{Index, IndexError};
use crate::keys;
use crate::keys::checkpoint::Runs;
use crate::options::{Flush, Options};
use crate::rows::{self, Keyspace};

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::checkpoint";

/// The index is left to its usual compaction while so many segments are free, and thrice its size.
const AMPLE_SEGMENTS: u64 = 8;
/// The pause after reading the whole index, as a multiple of the time that this took.
const SHRINK_PAUSE_FACTOR: u32 = 10;
/// A value of this size is worth a lookup, which may show that the index has it already.
const LARGE_VALUE_BYTES: usize = 512;

/// Wakes the checkpoint thread.
#[derive(Debug, Default)]
pub(crate) struct Alarm {
    closing: Mutex<bool>,
    due: Condvar,
    /// Separate, because every commit finds a checkpoint due while that waits for the sync.
    synced: Condvar,
    /// True while there is no space for a checkpoint.
    full: AtomicBool,
}

impl Alarm {
    /// Wakes the thread if it waits for a checkpoint to become due.
    pub(crate) fn ring_due(&self) {
        // Taking the lock prevents a lost wake-up between the thread's check and its wait.
        drop(self.closing.lock());
        self.due.notify_all();
    }

    /// Wakes the thread, whatever it waits for.
    pub(crate) fn ring(&self) {
        self.ring_due();
        self.synced.notify_all();
    }

    /// Asks the thread to write a final checkpoint and exit.
    pub(crate) fn close(&self) {
        *self.closing.lock() = true;
        self.ring();
    }

    /// True while there is no space for a checkpoint.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }
}

/// Runs the checkpoint thread until [`Alarm::close`]. Returns the result of the final checkpoint.
pub(crate) fn run(shared: &Shared) -> Result<(), IndexError> {
    let mut failed: Option<Snapshot> = None;
    let mut last = Instant::now();
    let mut pause = ShrinkPause { until: last, size: 0 };
    // A crash may have interrupted an earlier removal.
    remove_old_segments(shared);
    loop {
        let closing = wait_until_due(shared, failed.is_some(), last);
        let snapshot = match failed.take() {
            Some(snapshot) => Some(snapshot),
            None if shared.is_changed() => Some(shared.state.write().freeze()),
            None => None,
        };
        let result = match &snapshot {
            Some(snapshot) => attempt(shared, snapshot),
            None => Ok(()),
        };
        if result.is_ok() {
            ship(shared, closing);
        }
        last = Instant::now();
        remove_old_segments(shared);
        let is_full = matches!(&result, Err(error) if error.is_full());
        shared.alarm.full.store(is_full, Ordering::Relaxed);
        if is_full && shared.remote.is_none() {
            remove_ahead_of_index(shared);
        }
        if closing && (result.is_err() || !shared.is_changed()) {
            return result;
        }
        if let Err(error) = result {
            shared.counters.failed_checkpoints.add(1);
            warn!(target: LOG_TARGET, ?error, "index checkpoint failed, retrying");
            failed = snapshot;
            recover(shared);
        }
        if shared.remote.is_none()
            && !closing
            && let Err(error) = shrink_index(shared, &mut pause)
        {
            warn!(target: LOG_TARGET, ?error, "index compaction failed, retrying");
            recover(shared);
        }
    }
}

/// The pause after reading the whole index. It ends early if the index grows by a quarter.
struct ShrinkPause {
    until: Instant,
    size: u64,
}

fn free_space(options: &Options) -> u64 {
    options.disk.usage(&options.dir).map_or(u64::MAX, |disk| disk.total.saturating_sub(disk.used))
}

fn is_space_short(options: &Options, index_bytes: u64) -> bool {
    free_space(options) < 3 * index_bytes + AMPLE_SEGMENTS * options.segment_bytes
}

/// Frees replaced and deleted rows if space is short. The levels may have several copies of each.
fn shrink_index(shared: &Shared, pause: &mut ShrinkPause) -> Result<(), IndexError> {
    let (index, options) = (&shared.index, &shared.options);
    let size = index.table_bytes()?;
    if !is_space_short(options, size) {
        return Ok(());
    }
    index.remove_replaced()?;
    let started = Instant::now();
    if started < pause.until && size < pause.size + pause.size / 4 {
        return Ok(());
    }
    let Ok(_rewrite) = shared.rewrite.try_write() else { return Ok(()) };
    let live = index.live_bytes()?;
    *pause = ShrinkPause { until: started + started.elapsed() * SHRINK_PAUSE_FACTOR, size };
    let is_worthwhile = size > live + live.max(options.segment_bytes) / 4;
    if is_worthwhile && live + live / 16 < free_space(options) {
        index.compact_all()?;
        pause.size = live;
        shared.space.retry_now();
    }
    Ok(())
}

/// Takes a checkpoint if anything has changed. Used by a store without threads.
pub(crate) fn take(shared: &Shared) -> Result<(), IndexError> {
    remove_old_segments(shared);
    if shared.commit_queue.failure().is_some() {
        return Ok(());
    }
    if shared.is_changed() {
        let snapshot = shared.state.write().freeze();
        // Freezing cannot be undone, so the store must be reopened after a failure.
        attempt(shared, &snapshot).inspect_err(|_| shared.fail("an index checkpoint failed"))?;
        remove_old_segments(shared);
    }
    ship(shared, shared.commit_queue.rejection().is_some());
    Ok(())
}

/// Passes the index on to the object store, if there is one.
fn ship(shared: &Shared, closing: bool) {
    if let Some(remote) = &shared.remote {
        remote.offer_checkpoint(shared, closing);
    }
}

/// Removes the segments before the log start recorded in the index, which no longer needs them.
fn remove_old_segments(shared: &Shared) {
    remove_segments(shared, shared.indexed_start());
}

/// Removes the dropped segments although the index lacks their truncation, for want of that space.
///
/// The log is complete from its start, so a crash costs a rebuild of the index at most.
fn remove_ahead_of_index(shared: &Shared) {
    let (start, end) = {
        let state = shared.state.read();
        (state.start(), state.applied().position)
    };
    if shared.is_removing() && wait_until_durable(shared, end).is_ok() {
        remove_segments(shared, start);
    }
}

fn remove_segments(shared: &Shared, until: u64) {
    while let Some(removed) = shared.segments.remove_first(until, &*shared.options.disk) {
        match removed {
            Ok(segment) => {
                info!(
                    target: LOG_TARGET,
                    base = segment.base, bytes = segment.size, "removed a log segment"
                );
                shared.space.retry_now();
            }
            Err(error) => {
                warn!(target: LOG_TARGET, %error, "cannot remove a log segment, retrying");
                return;
            }
        }
    }
}

/// Waits until a checkpoint is due. Returns true if it is the final one.
fn wait_until_due(shared: &Shared, failed: bool, last: Instant) -> bool {
    let options = &shared.options;
    let mut closing = shared.alarm.closing.lock();
    loop {
        if *closing || (!failed && shared.checkpoint_is_due()) {
            return *closing;
        }
        let wait =
            if failed { options.space_retry_interval } else { options.index_checkpoint_interval };
        if shared.alarm.due.wait_until(&mut closing, last + wait).timed_out() {
            return *closing;
        }
    }
}

fn attempt(shared: &Shared, snapshot: &Snapshot) -> Result<(), IndexError> {
    wait_until_durable(shared, snapshot.applied.position)?;
    let started = Instant::now();
    let runs = write(&shared.index, snapshot, &shared.options)?;
    shared.thaw(snapshot, &runs);
    shared.guard_volume_if_needed();
    shared.counters.checkpoints.add(1);
    // Taken first, so that nobody who waits for the removal counts the compaction's copies.
    let rewrite = shared.rewrite.try_write();
    let is_short = shared.remote.is_none()
        && shared.index.table_bytes().is_ok_and(|size| is_space_short(&shared.options, size));
    if is_short {
        // The compaction may need their space.
        remove_old_segments(shared);
    }
    // A running truncation has counted on the space that the copies would take.
    let is_postponed = is_short && rewrite.is_err() && shared.index.can_postpone_compaction();
    if !is_postponed && let Err(error) = shared.index.compact() {
        warn!(target: LOG_TARGET, ?error, "index compaction failed, retrying");
        recover(shared);
    }
    let took = started.elapsed();
    shared.counters.last_checkpoint_nanos.set(took.as_nanos() as u64);
    debug!(target: LOG_TARGET, position = snapshot.applied.position, ?took, "checkpoint");
    Ok(())
}

/// Waits for the log to be synced up to `position`: the index must never be ahead of the disk.
fn wait_until_durable(shared: &Shared, position: u64) -> Result<(), IndexError> {
    let mut closing = shared.alarm.closing.lock();
    while shared.options.flush == Flush::Async && shared.flusher.durable() < position {
        if *closing || shared.commit_queue.rejection().is_some() {
            return Err(IndexError::Closed);
        }
        shared.alarm.synced.wait_for(&mut closing, Duration::from_millis(500));
    }
    Ok(())
}

/// Reopens the index to clean up after a failed write. Fails the store if the index is damaged.
fn recover(shared: &Shared) {
    if shared.index.is_damaged() {
        shared.fail("the index is damaged; it will be rebuilt when the store is reopened");
    } else if let Err(error) = shared.index.reopen() {
        warn!(target: LOG_TARGET, ?error, "cannot reopen the index, retrying");
    }
}

/// Writes a snapshot to the index. Returns the runs that the index by key then has.
pub(crate) fn write(
    index: &Index,
    snapshot: &Snapshot,
    options: &Options,
) -> Result<Runs, IndexError> {
    options.disk.before_index_write().map_err(IndexError::Io)?;
    let mut queue_rows = queue_rows(index, snapshot)?;
    let (runs, manifest) = keys::files::write(index, &snapshot.keys, options)?;
    queue_rows.insert(rows::index::KEY_MANIFEST_KEY.to_vec(), Some(manifest));
    let user_rows = Keyspace::ALL.into_iter().flat_map(|keyspace| {
        let changes = snapshot.overlay.range(keyspace, &[]);
        changes.filter_map(move |(key, change)| {
            let key = rows::index::user_key(keyspace, key);
            match change {
                // A truncation restates every row, which would double the index.
                Some(value) if value.len() >= LARGE_VALUE_BYTES => match index.get(&key) {
                    Ok(Some(stored)) if *stored == **value => None,
                    Ok(_) => Some(Ok((key, Some(value.to_vec())))),
                    Err(error) => Some(Err(error)),
                },
                Some(value) => Some(Ok((key, Some(value.to_vec())))),
                // Most of these keys are in the index, and a lookup costs more than a needless
                // tombstone.
                None if matches!(keyspace, Keyspace::Timer | Keyspace::Half) => {
                    Some(Ok((key, None)))
                }
                // A key that never reached the index needs no tombstone.
                None => match index.contains(&key) {
                    Ok(true) => Some(Ok((key, None))),
                    Ok(false) => None,
                    Err(error) => Some(Err(error)),
                },
            }
        })
    });
    let applied = (
        rows::index::APPLIED_KEY.to_vec(),
        Some(rows::index::applied_value(snapshot.applied, snapshot.start)),
    );
    index.write(user_rows.chain(queue_rows.into_iter().map(Ok)).chain([Ok(applied)]))?;
    runs.remove_others(&options.dir);
    Ok(runs)
}

/// Returns the changed rows for queues, segments and delayed counts, in key order.
fn queue_rows(
    index: &Index,
    snapshot: &Snapshot,
) -> Result<BTreeMap<Vec<u8>, Option<Vec<u8>>>, IndexError> {
    let mut rows = BTreeMap::new();
    for topic in snapshot.overlay.dropped_topics() {
        for prefix in rows::index::topic_prefixes(topic) {
            rows.extend(index.scan(&prefix)?.into_iter().map(|(key, _)| (key.to_vec(), None)));
        }
    }
    if snapshot.start > 0 {
        let old = index.between(
            &rows::index::all_segments(),
            &rows::index::segment_key(snapshot.start),
            usize::MAX,
        )?;
        rows.extend(old.into_iter().map(|(key, _)| (key.to_vec(), None)));
    }
    for (base, stats) in &snapshot.segment_stats {
        if *base >= snapshot.start {
            rows.insert(rows::index::segment_key(*base), Some(rows::index::segment_value(*stats)));
        }
    }
    if let Some(delayed) = &snapshot.delayed {
        let value = rows::index::delayed_counts_value(snapshot.applied.position, delayed);
        rows.insert(rows::index::DELAYED_COUNTS_KEY.to_vec(), Some(value));
    }
    for change in &snapshot.queues {
        rows.extend(trimmed_blocks(index, change)?.into_iter().map(|key| (key, None)));
        rows.insert(
            rows::index::bounds_key(change.queue),
            Some(rows::index::bounds_value(change.min, change.next)),
        );
        for block in change.entries.chunks(BLOCK_ENTRIES) {
            if let Some(first) = block.first() {
                rows.insert(
                    rows::index::block_key(change.queue, first.offset),
                    Some(blocks::encode(block)),
                );
            }
        }
    }
    Ok(rows)
}

/// Returns the keys of the blocks that lie entirely below a queue's new lower bound.
fn trimmed_blocks(index: &Index, change: &QueueChange) -> Result<Vec<Vec<u8>>, IndexError> {
    let Some(before) = change.written_min.filter(|before| *before < change.min) else {
        return Ok(Vec::new());
    };
    let mut blocks = Vec::new();
    let (prefix, from) =
        (rows::index::block_prefix(change.queue), rows::index::block_key(change.queue, before));
    index.visit(&prefix, &from, |key, _| {
        let begins_below = rows::index::block_first(key)? <= change.min;
        if begins_below {
            blocks.push(key.to_vec());
        }
        Some(begins_below)
    })?;
    // The last block may extend past the bound.
    if change.min < change.indexed {
        blocks.pop();
    }
    Ok(blocks)
}
