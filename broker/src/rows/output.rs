//! The text that jobs write, as messages of [`OUTPUT_TOPIC`].
//!
//! | Part of a message | Content |
//! |---|---|
//! | property [`JOB`] | the [`key`] of the job, by which the store indexes the topic |
//! | property `WAYBILL_AT` | pop time, attempt and `from` of a [`Chunk`], and an unused number |
//! | property `WAYBILL_BY` | both times of its [`Origin`]; the first versions wrote none |
//! | body | the text in UTF-8 |
//! | tag in the index | [`OutputKey::tag`]; the first versions wrote [`UNTAGGED`] |
//!
//! A job whose output is pinned has a row in keyspace `Meta`:
//!
//! ```text
//! Key:   "output/" · hash of the id u64 · group u32 · topic u32 · time of the send i64, big-endian
//! Value: OutputRow as JSON
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use waybill_protocol::message::{StoredMessage, properties};
use waybill_store::{Batch, KeyHash, Keyspace};

/// No client can read or write it.
pub(crate) const OUTPUT_TOPIC: &str = "rmq_sys_WAYBILL_OUTPUT";
/// The property with the key of the job.
pub(crate) const JOB: &str = "WAYBILL_OF";
const AT: &str = "WAYBILL_AT";
const BY: &str = "WAYBILL_BY";
/// The property of a result whose job has output, with the pop time of the first chunk.
pub(crate) const FIRST_OUTPUT: &str = "WAYBILL_FIRST_OUTPUT";
pub(crate) const UNTAGGED: u32 = 0;
pub(crate) const ROWS: &[u8] = b"output/";

/// Names a job by the ids of group and topic, so that a new queue with an old name inherits nothing.
pub(crate) fn key(group: u32, topic: u32, id: &str) -> String {
    OutputKey { id: KeyHash::of(id), group, topic, born_ms: 0 }.job()
}

/// Returns the [`key`] here of a job that had this key at another broker.
pub(crate) fn moved_key(group: u32, topic: u32, key: &str) -> String {
    format!("{group}.{topic}.{}", key.rsplit('.').next().unwrap_or(key))
}

/// Names the output of one job, apart from that of other jobs with its id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OutputKey {
    pub(crate) id: KeyHash,
    pub(crate) group: u32,
    pub(crate) topic: u32,
    /// As in [`Origin`], or 0 without one.
    pub(crate) born_ms: i64,
}

impl OutputKey {
    /// Returns the job's [`key`].
    pub(crate) fn job(self) -> String {
        format!("{}.{}.{:x}", self.group, self.topic, self.id.0)
    }

    /// Reverses [`Self::job`].
    pub(crate) fn parse(job: &str, born_ms: i64) -> Option<Self> {
        let mut parts = job.split('.');
        Some(Self {
            group: parts.next()?.parse().ok()?,
            topic: parts.next()?.parse().ok()?,
            id: KeyHash(u64::from_str_radix(parts.next()?, 16).ok()?),
            born_ms,
        })
    }

    /// Returns the tag of the job's chunks, by which they are found without reading them.
    pub(crate) fn tag(self) -> u32 {
        (KeyHash::of(&format!("{} {}", self.job(), self.born_ms)).0 as u32).max(UNTAGGED + 1)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let queue = [self.group, self.topic].map(u32::to_be_bytes);
        [ROWS, &self.id.0.to_be_bytes(), queue.as_flattened(), &self.born_ms.to_be_bytes()].concat()
    }

    pub(crate) fn decode(key: &[u8]) -> Option<Self> {
        let (id, rest) = key.strip_prefix(ROWS)?.split_first_chunk()?;
        let (group, rest) = rest.split_first_chunk()?;
        let (topic, born) = rest.split_first_chunk()?;
        Some(Self {
            id: KeyHash(u64::from_be_bytes(*id)),
            group: u32::from_be_bytes(*group),
            topic: u32::from_be_bytes(*topic),
            born_ms: i64::from_be_bytes(born.try_into().ok()?),
        })
    }
}

/// The row of a job whose output is pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OutputRow {
    /// The offset and the pop time of the job's first chunk.
    pub(crate) first_offset: u64,
    pub(crate) first_pop_ms: i64,
    /// The date since which the job is neither unfinished nor failed.
    pub(crate) ended_ms: Option<i64>,
}

impl OutputRow {
    pub(crate) fn put(self, key: OutputKey, batch: &mut Batch) {
        batch.put(Keyspace::Meta, &key.encode(), &serde_json::to_vec(&self).unwrap_or_default());
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }
}

/// The times of the message whose delivery has written a chunk. They tell jobs with one id apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The time of the send, which a redrive and a move leave as it is.
    pub(crate) born_ms: i64,
    /// The time of storing, as the job's result states it.
    pub(crate) stored_ms: i64,
}

impl Origin {
    fn parse(text: &str) -> Option<Self> {
        let (born, stored) = text.split_once(' ')?;
        Some(Self { born_ms: born.parse().ok()?, stored_ms: stored.parse().ok()? })
    }
}

/// The content of one message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) job: String,
    pub(crate) origin: Option<Origin>,
    pub(crate) pop_time_ms: i64,
    pub(crate) attempt: u32,
    /// The bytes that the delivery has written before, whether they are stored or not.
    pub(crate) from: u64,
    /// Without text, the chunk records that the bytes before `from` were written and not kept.
    pub(crate) text: String,
}

impl Chunk {
    /// Returns the bytes that the delivery has written up to the end of this text.
    pub(crate) fn end(&self) -> u64 {
        self.from.saturating_add(self.text.len() as u64)
    }

    /// Returns `None` if [`Self::job`] is damaged.
    pub(crate) fn key(&self) -> Option<OutputKey> {
        OutputKey::parse(&self.job, self.origin.map_or(0, |origin| origin.born_ms))
    }

    pub(crate) fn properties(&self) -> String {
        let Self { pop_time_ms, attempt, from, .. } = self;
        let mut raw = String::new();
        properties::add(&mut raw, JOB, &self.job);
        properties::add(&mut raw, AT, &format!("{pop_time_ms} {attempt} {from} 0"));
        if let Some(Origin { born_ms, stored_ms }) = self.origin {
            properties::add(&mut raw, BY, &format!("{born_ms} {stored_ms}"));
        }
        raw
    }

    pub(crate) fn decode(mut payload: Bytes) -> Option<Self> {
        let message = StoredMessage::decode(&mut payload).ok()?;
        let mut numbers = properties::get(&message.properties, AT)?.split(' ');
        Some(Self {
            job: properties::get(&message.properties, JOB)?.to_owned(),
            origin: properties::get(&message.properties, BY).and_then(Origin::parse),
            pop_time_ms: numbers.next()?.parse().ok()?,
            attempt: numbers.next()?.parse().ok()?,
            from: numbers.next()?.parse().ok()?,
            text: str::from_utf8(&message.body).ok()?.to_owned(),
        })
    }
}
