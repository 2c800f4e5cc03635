//! Bodies of the requests that purge a topic, and that list or dismiss dead letters.
//!
//! Times are Unix milliseconds. Missing keys take their defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::JsonBody;

/// The response to PURGE_TOPIC.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Purged {
    /// Messages that were removed or, in a dry run, would be.
    pub messages: u64,
    /// Those of them that each group has not finished.
    pub unfinished: BTreeMap<String, u64>,
    /// The leases that consumers have on them.
    pub leased: u64,
    /// Delayed messages that are not due. They stay.
    pub delayed: u64,
    /// Half messages. They stay.
    pub half: u64,
    /// For each queue, the offset after those messages. A purge that names these spares newer ones.
    pub ends: Vec<u64>,
}

impl JsonBody for Purged {}

/// The response to LIST_DEAD_LETTERS and DISMISS_DEAD_LETTERS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterPage {
    /// The dead letters that were found or dismissed, oldest first.
    pub letters: Vec<DeadLetter>,
    /// The queue and offset at which to continue, or `None` at the end.
    pub next: Option<(u32, u64)>,
    /// The offset of the next dead letter. Later pages name it, and so leave out the newer ones.
    pub end: Option<u64>,
}

impl JsonBody for DeadLetterPage {}

/// A dead letter that was neither redriven nor dismissed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetter {
    /// The id assigned by the producer.
    pub message_id: String,
    /// The original topic, if known.
    pub topic: String,
    /// The queue of the dead-letter topic.
    pub queue_id: u32,
    /// The offset in that queue.
    pub offset: u64,
    /// The position in the log.
    pub position: u64,
    /// When the message was dead-lettered.
    pub died_at: i64,
    /// The deliveries that failed.
    pub attempts: u32,
    /// The message's keys.
    pub keys: Vec<String>,
    /// The last error that a consumer reported, or else what the broker observed.
    pub cause: String,
}
