//! The rows of the index.
//!
//! ```text
//! A row of a keyspace
//!   Key:   keyspace u8 (0 to 11) · key
//!   Value: value
//! The bounds of a queue
//!   Key:   0x10 · topic u32 · queue u32
//!   Value: min offset u64 · next offset u64
//! Up to 256 entries of a queue
//!   Key:   0x11 · topic u32 · queue u32 · first offset u64
//!   Value: a block, see store/index/blocks.rs
//! The statistics of a segment
//!   Key:   0x12 · base u64
//!   Value: first time i64 · newest time i64 · messages u64
//! The delayed message counts, valid only if the index ends at this position
//!   Key:   0x13
//!   Value: position u64, then for each topic with messages: topic u32 · messages u64
//! The files of the index by key, and the messages that it lacks
//!   Key:   0x14
//!   Value: JSON, see `Manifest` in store/keys/manifest.rs
//! The part of the log that is indexed (version 2 if the log does not start at 0)
//!   Key:   0xff
//!   Value: 1u8 · position u64 · start of the last record u64
//!          2u8 · position u64 · start of the last record u64 · start of the log u64
//! ```
//! Numbers are big-endian in keys, so that keys sort numerically, and little-endian in values.

use std::collections::HashMap;

use super::{Keyspace, QueueKey, u32_at, u64_at};

const BOUNDS: u8 = 0x10;
const BLOCK: u8 = 0x11;
const SEGMENT: u8 = 0x12;
const DELAYED_COUNTS: u8 = 0x13;
const KEY_MANIFEST: u8 = 0x14;
const APPLIED: u8 = 0xff;
const VERSION: u8 = 1;
const VERSION_WITH_START: u8 = 2;

/// The key of the row that records how much of the log is indexed. It sorts last.
pub(crate) const APPLIED_KEY: &[u8] = &[APPLIED];

/// The key of the delayed message counts.
pub(crate) const DELAYED_COUNTS_KEY: &[u8] = &[DELAYED_COUNTS];

/// The key of the row that describes the index by key.
pub(crate) const KEY_MANIFEST_KEY: &[u8] = &[KEY_MANIFEST];

/// The last record applied to a copy of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AppliedPosition {
    /// Everything before this log position is in the copy.
    pub(crate) position: u64,
    /// The position of the last record.
    pub(crate) last_record: u64,
}

/// Statistics of the messages whose payloads are in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SegmentStats {
    /// The first store time, in Unix milliseconds. It is meaningless without messages.
    pub(crate) first_ms: i64,
    /// The latest time at which a message was stored or linked here, in Unix milliseconds, or 0.
    pub(crate) newest_ms: i64,
    pub(crate) messages: u64,
}

pub(crate) fn user_key(keyspace: Keyspace, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + key.len());
    out.push(keyspace as u8);
    out.extend_from_slice(key);
    out
}

/// Returns the key prefix of all queue bounds.
pub(crate) fn all_bounds() -> Vec<u8> {
    vec![BOUNDS]
}

/// Returns the key prefixes of a topic's bounds and blocks.
pub(crate) fn topic_prefixes(topic: u32) -> [Vec<u8>; 2] {
    [BOUNDS, BLOCK].map(|kind| [&[kind], &topic.to_be_bytes()[..]].concat())
}

fn queue_key(kind: u8, queue: QueueKey) -> Vec<u8> {
    [&[kind], &queue.topic.to_be_bytes()[..], &queue.queue.to_be_bytes()[..]].concat()
}

pub(crate) fn bounds_key(queue: QueueKey) -> Vec<u8> {
    queue_key(BOUNDS, queue)
}

pub(crate) fn bounds_value(min: u64, next: u64) -> Vec<u8> {
    [min.to_le_bytes(), next.to_le_bytes()].concat()
}

pub(crate) fn decode_bounds(key: &[u8], value: &[u8]) -> Option<(QueueKey, u64, u64)> {
    let (topic, rest) = key.strip_prefix(&[BOUNDS])?.split_first_chunk()?;
    let queue = QueueKey {
        topic: u32::from_be_bytes(*topic),
        queue: u32::from_be_bytes(rest.try_into().ok()?),
    };
    Some((queue, u64_at(value, 0)?, u64_at(value, 8)?))
}

/// Returns the key prefix of a queue's blocks.
pub(crate) fn block_prefix(queue: QueueKey) -> Vec<u8> {
    queue_key(BLOCK, queue)
}

pub(crate) fn block_key(queue: QueueKey, first: u64) -> Vec<u8> {
    let mut key = block_prefix(queue);
    key.extend_from_slice(&first.to_be_bytes());
    key
}

/// Extracts a block's first offset from its key.
pub(crate) fn block_first(key: &[u8]) -> Option<u64> {
    key.last_chunk().copied().map(u64::from_be_bytes)
}

/// Returns the key prefix of all segment statistics.
pub(crate) fn all_segments() -> Vec<u8> {
    vec![SEGMENT]
}

pub(crate) fn segment_key(base: u64) -> Vec<u8> {
    [&[SEGMENT], &base.to_be_bytes()[..]].concat()
}

pub(crate) fn segment_value(stats: SegmentStats) -> Vec<u8> {
    [stats.first_ms.to_le_bytes(), stats.newest_ms.to_le_bytes(), stats.messages.to_le_bytes()]
        .concat()
}

pub(crate) fn decode_segment(key: &[u8], value: &[u8]) -> Option<(u64, SegmentStats)> {
    let base = u64::from_be_bytes(key.strip_prefix(&[SEGMENT])?.try_into().ok()?);
    let stats = SegmentStats {
        first_ms: u64_at(value, 0)?.cast_signed(),
        newest_ms: u64_at(value, 8)?.cast_signed(),
        messages: u64_at(value, 16)?,
    };
    Some((base, stats))
}

/// Encodes the delayed counts of an index that covers the log up to `position`.
pub(crate) fn delayed_counts_value(position: u64, by_topic: &[(u32, u64)]) -> Vec<u8> {
    let mut value = position.to_le_bytes().to_vec();
    for (topic, messages) in by_topic {
        value.extend_from_slice(&topic.to_le_bytes());
        value.extend_from_slice(&messages.to_le_bytes());
    }
    value
}

/// Decodes the delayed counts of an index that covers the log up to `position`.
///
/// Returns `None` if they are damaged or stale: older versions did not update them.
pub(crate) fn decode_delayed_counts(value: &[u8], position: u64) -> Option<HashMap<u32, u64>> {
    let (written, rows) = value.split_first_chunk()?;
    let rows = rows.chunks(12).map(|row| Some((u32_at(row, 0)?, u64_at(row, 4)?)));
    (u64::from_le_bytes(*written) == position).then(|| rows.collect())?
}

/// Encodes the last indexed record and the start of the log.
pub(crate) fn applied_value(applied: AppliedPosition, start: u64) -> Vec<u8> {
    let (position, last_record) =
        (applied.position.to_le_bytes(), applied.last_record.to_le_bytes());
    match start {
        0 => [&[VERSION], &position[..], &last_record].concat(),
        start => {
            [&[VERSION_WITH_START], &position[..], &last_record, &start.to_le_bytes()].concat()
        }
    }
}

/// Decodes the last indexed record and the start of the log.
pub(crate) fn decode_applied(value: &[u8]) -> Option<(AppliedPosition, u64)> {
    let start = match *value.first()? {
        VERSION => 0,
        VERSION_WITH_START => u64_at(value, 17)?,
        _ => return None,
    };
    Some((AppliedPosition { position: u64_at(value, 1)?, last_record: u64_at(value, 9)? }, start))
}
