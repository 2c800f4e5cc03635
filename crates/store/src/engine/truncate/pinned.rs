//! Finds the pinned messages in the oldest part of the log.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::engine::Shared;
use crate::error::StoreError;
use crate::log::record::APPEND_HEAD;
use crate::rows::moved::{ARRIVAL, ArrivalRow, COPY, CopyRow, position_key};
use crate::rows::parked::ParkedMessage;
use crate::rows::{Entry, Keyspace, QueueKey, after};

/// The number of rows or entries read at a time.
pub(super) const PAGE: usize = 256;
/// The most that the row beside a copy adds to the log.
const ROW_BYTES: u64 = 56;

/// The queued messages that must outlive their segments. Parked messages always do.
pub type Pins = BTreeMap<QueueKey, QueuePins>;

/// The pinned messages of one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueuePins {
    /// Single messages, in ascending order. The queue's lower bound may pass them.
    pub offsets: Vec<u64>,
    /// All messages from this offset on. The queue's lower bound stops here.
    pub from: Option<u64>,
    /// The lower bound also stops here, but the later messages stay only if they are pinned. The
    /// others leave gaps in the queue.
    pub sparse_from: Option<u64>,
    /// Below this offset, a recent arrival in the queue does not pin a message that was parked.
    pub arrivals_from: u64,
}

impl QueuePins {
    /// Returns the offset at which the queue's lower bound stops.
    #[must_use]
    pub fn bound(&self) -> Option<u64> {
        self.from.into_iter().chain(self.sparse_from).min()
    }

    fn has(&self, offset: u64) -> bool {
        self.from.is_some_and(|from| offset >= from) || self.offsets.binary_search(&offset).is_ok()
    }
}

/// The bytes that moving a segment's pinned messages would write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PinnedBytes {
    /// Delayed messages.
    pub delayed: u64,
    /// Half messages.
    pub half: u64,
    /// Messages that were parked, and have not been in their queues for long enough.
    pub arrived: u64,
    /// Messages of [`QueuePins::offsets`] that the lower bound may pass.
    pub single: u64,
    /// Messages from [`QueuePins::bound`] on.
    pub unread: u64,
}

/// What pins a message.
#[derive(Debug, Clone, Copy)]
pub(super) enum PinSource {
    Parked(Keyspace, ParkedMessage),
    Arrival(ArrivalRow),
    Single(Entry),
    Unread(Entry),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PinnedMessage {
    pub(super) source: PinSource,
    pub(super) queue: QueueKey,
    pub(super) origin: u64,
    pub(super) len: u32,
    /// The position of its bytes, or `None` if that lies beyond the scan.
    pub(super) stored_at: Option<u64>,
}

impl PinnedMessage {
    pub(super) fn log_bytes(&self) -> u64 {
        u64::from(self.len) + APPEND_HEAD as u64 + ROW_BYTES
    }
}

/// Reads the rows in a range of keys, a page at a time.
#[derive(Debug)]
pub(super) struct RowPages {
    keyspace: Keyspace,
    next: Option<Vec<u8>>,
    to: Vec<u8>,
}

impl RowPages {
    fn new(keyspace: Keyspace, from: &[u8], to: &[u8]) -> Self {
        Self { keyspace, next: Some(from.to_vec()), to: to.to_vec() }
    }

    /// The rows of one kind in [`Keyspace::Moved`].
    pub(super) fn of_kind(kind: u8) -> Self {
        Self::new(Keyspace::Moved, &[kind], &[kind + 1])
    }

    pub(super) async fn next(
        &mut self,
        shared: &Shared,
    ) -> Result<Option<Vec<(Bytes, Bytes)>>, StoreError> {
        let Some(from) = self.next.take() else { return Ok(None) };
        let rows = shared.range(self.keyspace, &from, &self.to, PAGE)?;
        self.next = rows.last().filter(|_| rows.len() == PAGE).map(|(key, _)| after(key));
        if self.next.is_some() {
            tokio::task::yield_now().await;
        }
        Ok(Some(rows))
    }

    /// The arrivals of the messages that were first written before `position`.
    pub(super) fn arrivals_before(position: u64) -> Self {
        Self::new(Keyspace::Moved, &[ARRIVAL], &position_key(ARRIVAL, position))
    }
}

/// A walk over all pinned messages that may lie before `until`.
pub(super) struct PinScan<'a> {
    shared: &'a Shared,
    until: u64,
    /// Arrivals whose Link lies before this position are no longer pinned.
    expire: u64,
    log_start: u64,
    pins: &'a Pins,
    /// Origin and position of the copies before `until`, sorted.
    copies: Vec<(u64, u64)>,
    /// Parked rows come before arrivals, so that a message that is linked meanwhile is found.
    rows: VecDeque<RowPages>,
    queues: VecDeque<(QueueKey, &'a [u64], Option<u64>)>,
}

impl<'a> PinScan<'a> {
    pub(super) async fn new(
        shared: &'a Shared,
        until: u64,
        expire: u64,
        pins: &'a Pins,
    ) -> Result<Self, StoreError> {
        let parked = ParkedMessage::KEYSPACES.map(|keyspace| RowPages::new(keyspace, &[], &[]));
        Ok(Self {
            shared,
            until,
            expire,
            log_start: shared.log_start(),
            pins,
            copies: shared.copies_in(0..until).await?,
            rows: parked.into_iter().chain([RowPages::arrivals_before(until)]).collect(),
            queues: pins.iter().map(|(key, pins)| (*key, &pins.offsets[..], pins.from)).collect(),
        })
    }

    /// Returns some more messages, possibly none, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<PinnedMessage>>, StoreError> {
        while let Some(pages) = self.rows.front_mut() {
            let keyspace = pages.keyspace;
            if let Some(rows) = pages.next(self.shared).await? {
                let found =
                    rows.iter().filter_map(|(key, value)| self.of_row(keyspace, key, value));
                return Ok(Some(found.collect()));
            }
            self.rows.pop_front();
        }
        tokio::task::yield_now().await;
        self.queues.pop_front().map(|queue| self.of_queue(queue)).transpose()
    }

    fn of_row(&self, keyspace: Keyspace, key: &[u8], value: &[u8]) -> Option<PinnedMessage> {
        if keyspace != Keyspace::Moved {
            let row = ParkedMessage::read(key, value)?;
            let source = PinSource::Parked(keyspace, row);
            return Some(self.message(source, row.queue, row.position, row.len));
        }
        let row = ArrivalRow::read(key, value).filter(|row| row.linked_at >= self.expire)?;
        let state = self.shared.state.read();
        state.queues.known_bounds(row.queue)?;
        let pins = self.pins.get(&row.queue);
        let from = state.queues.bounds(row.queue).0.max(pins.map_or(0, |it| it.arrivals_from));
        let is_pinned = row.offset >= from || pins.is_some_and(|pins| pins.has(row.offset));
        is_pinned.then(|| self.message(PinSource::Arrival(row), row.queue, row.origin, row.len))
    }

    /// Reads the next entries of a queue, and puts back what remains of it.
    fn of_queue(
        &mut self,
        (queue, offsets, from): (QueueKey, &'a [u64], Option<u64>),
    ) -> Result<Vec<PinnedMessage>, StoreError> {
        let Some(first) = offsets.first().copied().into_iter().chain(from).min() else {
            return Ok(Vec::new());
        };
        let entries = self.shared.entries(queue, first, PAGE)?;
        let Some(next) = entries.last().map(|last| last.offset + 1) else { return Ok(Vec::new()) };
        let sparse_from = self.pins.get(&queue).and_then(|pins| pins.sparse_from);
        let mut found = Vec::new();
        for (entry, linked_at) in entries.iter().zip(self.shared.links_of(&entries)?) {
            if linked_at.unwrap_or(entry.position) >= self.until.max(self.expire) {
                return Ok(found);
            }
            let source = match from {
                // The scan of the arrivals has found it.
                _ if linked_at.is_some_and(|at| at >= self.expire) => continue,
                Some(from) if entry.offset >= from => PinSource::Unread(*entry),
                _ if offsets.binary_search(&entry.offset).is_err() => continue,
                _ if sparse_from.is_some_and(|at| entry.offset >= at) => PinSource::Unread(*entry),
                _ => PinSource::Single(*entry),
            };
            found.push(self.message(source, queue, entry.position, entry.len));
        }
        let (_, rest) = offsets.split_at(offsets.partition_point(|offset| *offset < next));
        self.queues.push_front((queue, rest, from.map(|from| from.max(next))));
        Ok(found)
    }

    fn message(&self, source: PinSource, queue: QueueKey, origin: u64, len: u32) -> PinnedMessage {
        let stored_at = if origin >= self.log_start {
            Some(origin).filter(|origin| *origin < self.until)
        } else {
            let at = self.copies.binary_search_by_key(&origin, |copy| copy.0).ok();
            at.and_then(|at| self.copies.get(at)).map(|copy| copy.1)
        };
        PinnedMessage { source, queue, origin, len, stored_at }
    }
}

impl Shared {
    /// Returns the bytes of the pinned messages before `until`, by the base of their segment.
    pub(crate) async fn pinned_bytes(
        &self,
        until: u64,
        expire: u64,
        pins: &Pins,
    ) -> Result<BTreeMap<u64, PinnedBytes>, StoreError> {
        let mut by_segment: BTreeMap<u64, PinnedBytes> = BTreeMap::new();
        // No record spans two segments, so a large message takes its share of one.
        let size = self.options.segment_bytes;
        let mut scan = PinScan::new(self, until, expire, pins).await?;
        while let Some(messages) = scan.next().await? {
            for message in messages {
                let Some(position) = message.stored_at else { continue };
                let bytes = by_segment.entry(self.segments.base_of(position)).or_default();
                *match message.source {
                    PinSource::Parked(Keyspace::Half, _) => &mut bytes.half,
                    PinSource::Parked(..) => &mut bytes.delayed,
                    PinSource::Arrival(_) => &mut bytes.arrived,
                    PinSource::Single(_) => &mut bytes.single,
                    PinSource::Unread(_) => &mut bytes.unread,
                } += size / (size / message.log_bytes()).max(1);
            }
        }
        Ok(by_segment)
    }

    /// Returns for each queue the offset after its last arrival from before `until` without a pin.
    pub(super) async fn unpinned_arrivals(
        &self,
        until: u64,
        pins: &Pins,
    ) -> Result<HashMap<QueueKey, u64>, StoreError> {
        let (mut ends, mut pages) = (HashMap::new(), RowPages::arrivals_before(until));
        if pins.values().all(|pins| pins.arrivals_from == 0) {
            return Ok(ends);
        }
        while let Some(rows) = pages.next(self).await? {
            for row in rows.iter().filter_map(|(key, value)| ArrivalRow::read(key, value)) {
                let Some(pins) = pins.get(&row.queue) else { continue };
                if row.offset < pins.arrivals_from && !pins.has(row.offset) {
                    let end = ends.entry(row.queue).or_default();
                    *end = (row.offset + 1).max(*end);
                }
            }
        }
        Ok(ends)
    }

    /// Returns origin and position of the latest copies that lie in `positions`, sorted.
    pub(super) async fn copies_in(
        &self,
        positions: Range<u64>,
    ) -> Result<Vec<(u64, u64)>, StoreError> {
        let (mut copies, mut pages) = (Vec::new(), RowPages::of_kind(COPY));
        while let Some(rows) = pages.next(self).await? {
            let rows = rows.iter().filter_map(|(key, value)| CopyRow::read(key, value));
            let within = rows.filter(|copy| positions.contains(&copy.position));
            copies.extend(within.map(|copy| (copy.origin, copy.position)));
        }
        Ok(copies)
    }
}
