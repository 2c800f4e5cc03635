//! The in-memory state: everything committed since the last checkpoint.

use std::sync::Arc;

use super::overlay::{Change, Overlay};
use crate::index::delayed_counts::{COUNTED, DelayedCounts};
use crate::index::queues::{QueueChange, Queues};
use crate::keys::checkpoint::{KeySnapshot, Runs};
use crate::keys::table::KeyTable;
use crate::log::record::{HEADER, Operation, Operations};
use crate::log::segment_stats::SegmentStatsTable;
use crate::rows::index::{AppliedPosition, SegmentStats};
use crate::rows::moved::{self, ArrivalRow, CopyRow};
use crate::rows::parked::ParkedMessage;
use crate::rows::{Entry, Keyspace, QueueKey, after};

/// The in-memory part of the store. One lock guards it, so readers never see half a batch.
#[derive(Debug, Default)]
pub(crate) struct State {
    active: Overlay,
    /// The changes that a checkpoint is writing: older than `active`, newer than the index.
    frozen: Option<Arc<Overlay>>,
    pub(crate) queues: Queues,
    pub(crate) segment_stats: SegmentStatsTable,
    pub(crate) delayed: DelayedCounts,
    pub(crate) keys: KeyTable,
    /// The start of the log. Rebuilding this state needs nothing before it.
    start: u64,
    /// The start and end of the last applied record.
    applied: AppliedPosition,
}

/// The data that a checkpoint writes.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) overlay: Arc<Overlay>,
    pub(crate) queues: Vec<QueueChange>,
    pub(crate) keys: KeySnapshot,
    pub(crate) segment_stats: Vec<(u64, SegmentStats)>,
    /// The number of delayed messages per topic, if known exactly.
    pub(crate) delayed: Option<Vec<(u32, u64)>>,
    /// The start of the log.
    pub(crate) start: u64,
    pub(crate) applied: AppliedPosition,
}

/// The committed changes in a key range that may not be in the index yet.
pub(crate) struct Changes {
    /// The changes that a checkpoint is writing, not limited to the range.
    pub(crate) frozen: Option<Arc<Overlay>>,
    /// The newer changes, in key order.
    pub(crate) active: Vec<(Box<[u8]>, Change)>,
    /// The key to continue from, if `active` may be incomplete.
    pub(crate) end: Option<Vec<u8>>,
}

impl State {
    /// Creates a state without changes, on top of an index that reaches `applied`.
    pub(crate) fn new(
        queues: Queues,
        segment_stats: SegmentStatsTable,
        delayed: DelayedCounts,
        keys: KeyTable,
        start: u64,
        applied: AppliedPosition,
    ) -> Self {
        Self { queues, segment_stats, delayed, keys, start, applied, ..Self::default() }
    }

    /// Applies a record from the segment at `base`.
    pub(crate) fn apply(&mut self, base: u64, position: u64, record_len: u64, body: &[u8]) {
        self.segment_stats.record_use(base);
        // The position and topic of the most recent Link.
        let mut linked = None;
        for located in Operations::new(body) {
            match located.operation {
                Operation::Put { keyspace, key, value } => {
                    if keyspace == Keyspace::Moved {
                        self.queues.apply_bound_row(key, Some(value));
                    }
                    self.active.set(keyspace, key, Some(value));
                }
                Operation::Delete { keyspace, key } => {
                    if keyspace == COUNTED {
                        self.count_deletion(key, linked);
                    } else if keyspace == Keyspace::Moved {
                        self.queues.apply_bound_row(key, None);
                    }
                    self.active.set(keyspace, key, None);
                }
                Operation::Append { queue, offset, meta, payload } => {
                    let entry = Entry {
                        offset,
                        position: position + (HEADER + located.at) as u64,
                        len: payload.len() as u32,
                        tag_hash: meta.tag_hash,
                        store_time_ms: meta.store_time_ms,
                    };
                    self.queues.append(queue, entry);
                    self.keys.append(queue, offset, entry.position, payload);
                    self.keys.note_time(meta.store_time_ms);
                    self.segment_stats.record_message(base, meta.store_time_ms);
                }
                Operation::Park { keyspace, time_ms, queue, meta, payload } => {
                    let row = ParkedMessage {
                        time_ms,
                        position: position + (HEADER + located.at) as u64,
                        len: payload.len() as u32,
                        tag_hash: meta.tag_hash,
                        queue,
                        store_time_ms: meta.store_time_ms,
                    };
                    if keyspace == COUNTED {
                        self.delayed.increment(queue.topic);
                    }
                    let key = ParkedMessage::key(time_ms, row.position);
                    self.active.set(keyspace, &key, Some(&row.value()));
                    self.keys.park(queue.topic, row.position, payload);
                    self.keys.note_time(meta.store_time_ms);
                    self.segment_stats.record_message(base, meta.store_time_ms);
                }
                Operation::Link { queue, entry } => {
                    linked = Some((entry.position, queue.topic));
                    self.queues.append(queue, entry);
                    self.keys.link(queue, entry.offset, entry.position);
                    self.segment_stats.record_link(base, entry.store_time_ms);
                    if entry.position < base {
                        self.note_arrival(position, queue, entry);
                    }
                }
                Operation::Copy { origin, parked, queue, number, is_damaged, payload } => {
                    let position = position + (HEADER + located.at) as u64;
                    let key = moved::position_key(moved::COPY, origin);
                    let row = CopyRow { origin, position, is_damaged };
                    self.active.set(Keyspace::Moved, &key, Some(&row.value()));
                    // Its earlier postings go with its earlier segment.
                    match parked {
                        _ if is_damaged => {}
                        Some(_) => self.keys.park(queue.topic, origin, payload),
                        None => self.keys.append(queue, number, origin, payload),
                    }
                    // Its time is unknown, and it may be within a window of deduplication.
                    self.keys.note_time(i64::MAX);
                }
                Operation::Trim { queue, min, next } => {
                    self.queues.trim(queue, position, min, next)
                }
                Operation::Start { position } => {
                    self.start = self.start.max(position);
                    self.segment_stats.forget_before(self.start);
                }
                Operation::DropTopic { topic } => {
                    self.queues.drop_topic(topic);
                    self.active.drop_topic(topic);
                    self.keys.drop_topic(topic);
                }
            }
        }
        self.applied = AppliedPosition { position: position + record_len, last_record: position };
    }

    /// Records that a message from an earlier segment has joined its queue at `linked_at`.
    #[inline(never)]
    fn note_arrival(&mut self, linked_at: u64, queue: QueueKey, entry: Entry) {
        let Entry { position: origin, offset, len, .. } = entry;
        let row = ArrivalRow { origin, linked_at, queue, offset, len };
        let key = moved::position_key(moved::ARRIVAL, origin);
        self.active.set(Keyspace::Moved, &key, Some(&row.value()));
    }

    /// Updates the delayed counts for a deleted row. `linked` is the batch's most recent Link.
    fn count_deletion(&mut self, key: &[u8], linked: Option<(u64, u32)>) {
        if let Some((position, topic)) = linked
            && ParkedMessage::position(key) == Some(position)
        {
            return self.delayed.decrement(topic);
        }
        match self
            .get(COUNTED, key)
            .map(|change| change.as_deref().map(|value| ParkedMessage::read(key, value)))
        {
            Some(Some(Some(row))) => self.delayed.decrement(row.queue.topic),
            // An unreadable or already deleted row is not in the counts.
            Some(Some(None) | None) => {}
            None => self.delayed.mark_uncertain(),
        }
    }

    /// Returns the latest change to a key, or `None` if the caller must consult the index.
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Change> {
        let frozen = || self.frozen.as_ref().and_then(|frozen| frozen.get(keyspace, key));
        self.active.get(keyspace, key).or_else(frozen)
    }

    /// Returns the changes under `prefix` to apply on top of the index, older ones first.
    pub(crate) fn changes<'a>(
        &'a self,
        keyspace: Keyspace,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Change)> {
        let frozen = self.frozen.iter().flat_map(move |frozen| frozen.range(keyspace, prefix));
        frozen.chain(self.active.range(keyspace, prefix))
    }

    /// Returns the changes in `from..to`, copying at most `max` from the active overlay.
    pub(crate) fn changes_between(
        &self,
        keyspace: Keyspace,
        (from, to): (&[u8], &[u8]),
        max: usize,
    ) -> Changes {
        let copy = |(key, change): (&[u8], &Change)| (Box::from(key), change.clone());
        let active: Vec<_> = self.active.between(keyspace, from, to).take(max).map(copy).collect();
        let end = active.last().filter(|_| active.len() == max).map(|(key, _)| after(key));
        Changes { frozen: self.frozen.clone(), active, end }
    }

    /// The start of the log.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    /// Returns the start and end of the last applied record.
    pub(crate) fn applied(&self) -> AppliedPosition {
        self.applied
    }

    /// Sets the changes aside for a checkpoint. Call [`State::thaw`] before freezing again.
    pub(crate) fn freeze(&mut self) -> Snapshot {
        let overlay = Arc::new(std::mem::take(&mut self.active));
        self.frozen = Some(overlay.clone());
        Snapshot {
            overlay,
            queues: self.queues.changes(),
            keys: self.keys.freeze(self.start..self.applied.position, &self.queues),
            segment_stats: self.segment_stats.take_changes(),
            delayed: self.delayed.is_certain().then(|| self.delayed.all().collect()),
            start: self.start,
            applied: self.applied,
        }
    }

    /// Frees the changes that a checkpoint has written.
    pub(crate) fn thaw(&mut self, snapshot: &Snapshot, runs: &Runs) {
        self.frozen = None;
        self.keys.thaw(runs);
        self.queues.mark_indexed(&snapshot.queues);
    }

    /// Returns the approximate memory use of changes that await a checkpoint.
    pub(crate) fn bytes(&self) -> u64 {
        let frozen = self.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
        self.active.bytes() + frozen + self.queues.bytes() + self.keys.bytes()
    }
}
