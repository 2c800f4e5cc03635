//! The text that jobs write, as messages of [`OUTPUT_TOPIC`].
//!
//! | Part of a message | Content |
//! |---|---|
//! | property [`JOB`] | the [`key`] of the job, by which the store indexes the topic |
//! | property `WAYBILL_AT` | pop time, attempt, `from` and `total` of a [`Chunk`], between spaces |
//! | property `WAYBILL_BY` | both times of its [`Origin`]; the first versions wrote none |
//! | body | the text in UTF-8 |
//!
//! Nothing pins them, and a transfer copies them. Versions that do not know the topic let them age.

use bytes::Bytes;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_store::KeyHash;

/// No client can read or write it.
pub(crate) const OUTPUT_TOPIC: &str = "rmq_sys_WAYBILL_OUTPUT";
/// The property with the key of the job.
pub(crate) const JOB: &str = "WAYBILL_OF";
const AT: &str = "WAYBILL_AT";
const BY: &str = "WAYBILL_BY";

/// Names a job by the ids of group and topic, so that a new queue with an old name inherits nothing.
pub(crate) fn key(group: u32, topic: u32, id: &str) -> String {
    format!("{group}.{topic}.{:x}", KeyHash::of(id).0)
}

/// Returns the [`key`] here of a job that had this key at another broker.
pub(crate) fn moved_key(group: u32, topic: u32, key: &str) -> String {
    format!("{group}.{topic}.{}", key.rsplit('.').next().unwrap_or(key))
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
    /// The bytes of all earlier messages of the topic. Two of them give the size of what is between.
    pub(crate) total: u64,
    /// Without text, the chunk records that the bytes before `from` were written and not kept.
    pub(crate) text: String,
}

impl Chunk {
    /// Returns the bytes that the delivery has written up to the end of this text.
    pub(crate) fn end(&self) -> u64 {
        self.from.saturating_add(self.text.len() as u64)
    }

    pub(crate) fn properties(&self) -> String {
        let Self { pop_time_ms, attempt, from, total, .. } = self;
        let mut raw = String::new();
        properties::add(&mut raw, JOB, &self.job);
        properties::add(&mut raw, AT, &format!("{pop_time_ms} {attempt} {from} {total}"));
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
            total: numbers.next()?.parse().ok()?,
            text: str::from_utf8(&message.body).ok()?.to_owned(),
        })
    }
}
