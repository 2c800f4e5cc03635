//! The jobs that were skipped, or have succeeded in a group with results, in keyspace `Meta`.
//!
//! A *word* has one bit for each of 128 offsets, and a row stands for a run of equal words.
//!
//! ```text
//! Key:   "mark/" · group u32 · topic u32 · queue u32 · first word u64 · lite topic u64
//! Value: version u8, 1 · the word after the last u64 · succeeded u128 · skipped u128
//! ```
//!
//! Numbers are big-endian. Versions that do not know these rows ignore them. A job that such a
//! version ends has no mark, and nothing follows from the lack of one.

use bytes::{Buf, BufMut};
use waybill_store::{KeyHash, QueueKey};

use super::note::JobKey;

pub(crate) const MARKS: &[u8] = b"mark/";
/// The first key after all marks.
pub(crate) const MARKS_END: &[u8] = b"mark0";
const VERSION: u8 = 1;

/// The messages to which marks apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub(crate) queue: u32,
    /// The hash of a lite topic, whose messages lie among those of others; 0 for the whole queue.
    lite_topic: u64,
}

impl Scope {
    pub(crate) fn queue(queue: u32) -> Self {
        Self { queue, lite_topic: 0 }
    }

    pub(crate) fn lite_topic(queue: u32, name: &str) -> Self {
        Self { queue, lite_topic: KeyHash::of(name).0.max(1) }
    }
}

/// The scope and the first word of a run.
pub(crate) type RunStart = (Scope, u64);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Word {
    pub(crate) succeeded: u128,
    pub(crate) skipped: u128,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) end: u64,
    pub(crate) word: Word,
}

pub(crate) fn key(group: u32, topic: u32, (scope, first): RunStart) -> Vec<u8> {
    let queue = QueueKey { topic, queue: scope.queue };
    let mut key = JobKey { group, queue, offset: first }.encode(MARKS);
    key.put_u64(scope.lite_topic);
    key
}

pub(crate) fn value(run: Run) -> Vec<u8> {
    let mut value = vec![VERSION];
    value.put_u64(run.end);
    value.put_u128(run.word.succeeded);
    value.put_u128(run.word.skipped);
    value
}

/// Returns a row's group, its topic and its run.
pub(crate) fn read(key: &[u8], value: &[u8]) -> Option<(u32, u32, RunStart, Run)> {
    let (key, lite_topic) = key.split_last_chunk()?;
    let JobKey { group, queue, offset: first } = JobKey::decode(MARKS, key)?;
    let scope = Scope { queue: queue.queue, lite_topic: u64::from_be_bytes(*lite_topic) };
    let mut value = value.strip_prefix(&[VERSION])?;
    let end = value.try_get_u64().ok()?;
    let word = Word { succeeded: value.try_get_u128().ok()?, skipped: value.try_get_u128().ok()? };
    Some((group, queue.topic, (scope, first), Run { end, word }))
}
