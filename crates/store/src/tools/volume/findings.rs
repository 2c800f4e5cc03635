//! The result of checking a volume.

use std::ops::Range;
use std::path::PathBuf;

use crate::rows::parked::ParkedMessage;
use crate::rows::{Keyspace, QueueKey};

/// A damaged or missing file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The file.
    pub file: PathBuf,
    /// What is wrong with it.
    pub description: String,
}

/// Lost changes of which no intact index has a copy, so that their kind is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownLoss {
    /// The most messages that were among them, including those that are listed.
    pub messages_max: u64,
    /// The store time of the last message before them, in Unix milliseconds.
    pub after_ms: Option<i64>,
}

/// The damage to a store, and what a repair cannot save.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// The size of the log's records.
    pub bytes: u64,
    /// Empty if the store is intact.
    pub problems: Vec<Problem>,
    /// The offsets of the lost messages.
    pub lost_offsets: Vec<(QueueKey, Range<u64>)>,
    /// The lost delayed and half messages.
    pub lost_parked: Vec<(Keyspace, ParkedMessage)>,
    /// Further lost changes.
    pub unknown: Option<UnknownLoss>,
}

impl Findings {
    /// Returns true if a repair saves everything.
    #[must_use]
    pub fn is_lossless(&self) -> bool {
        self.lost_offsets.is_empty() && self.lost_parked.is_empty() && self.unknown.is_none()
    }
}
