//! The placements of job queues, in keyspace `Meta`. Every broker has those of all queues.
//!
//! ```text
//! Key:   "home/" · name     Value: HomeRow as JSON
//!        "home/"                   empty; the broker has once heard the placements of all others
//!        "queueCopy/" · name       QueueCopy as JSON, for a queue with another home
//! ```
//!
//! Releases up to 0.4.0 keep these rows, and treat every queue as spread.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::job_queue::{Definition, Placement};
use waybill_store::KeyHash;

/// The start of all keys, and the key of the row that says that the broker is informed.
pub(crate) const PREFIX: &[u8] = b"home/";
pub(crate) const COPY_PREFIX: &[u8] = b"queueCopy/";

/// Orders the proposals for one queue. No two proposals have the same.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
    pub(crate) broker: String,
}

/// A placement that a broker has voted for. It may not have found a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) ballot: Ballot,
    pub(crate) placement: Placement,
}

/// What one broker knows and has promised about one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HomeRow {
    /// The newest placement that is known to have found a majority.
    pub(crate) agreed: Option<Placement>,
    /// The broker votes for no proposal below this ballot.
    pub(crate) promised: Ballot,
    pub(crate) accepted: Option<Proposal>,
}

pub(crate) fn key(name: &str) -> Vec<u8> {
    [PREFIX, name.as_bytes()].concat()
}

pub(crate) fn read_key(key: &[u8]) -> Option<&str> {
    str::from_utf8(key.strip_prefix(PREFIX)?).ok()
}

/// The definition of a job queue, as its home has told it to this broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueueCopy {
    /// The version of the placement that the home had.
    pub(crate) placement: u64,
    /// When the home got the queue.
    pub(crate) created_ms: i64,
    /// When the home made this copy.
    pub(crate) copied_ms: i64,
    pub(crate) definition: Definition,
}

impl QueueCopy {
    /// Returns a hash that is the same for all copies of an unchanged queue.
    pub(crate) fn digest(&self) -> u64 {
        let contents = (self.placement, self.created_ms, &self.definition);
        KeyHash::of(&serde_json::to_string(&contents).unwrap_or_default()).0
    }

    /// Returns whether the copy is surely of the queue that has this placement.
    ///
    /// A broker may have missed a deletion. That and the next queue of the name take two versions.
    pub(crate) fn suits(&self, placement: &Placement) -> bool {
        placement.home.is_some() && self.placement.saturating_add(1) >= placement.version
    }
}

pub(crate) fn copy_key(name: &str) -> Vec<u8> {
    [COPY_PREFIX, name.as_bytes()].concat()
}

pub(crate) fn read_copy(value: &[u8]) -> Option<QueueCopy> {
    serde_json::from_slice(value).ok()
}
