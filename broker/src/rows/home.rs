//! The placements of job queues, in keyspace `Meta`. Every broker has those of all queues.
//!
//! ```text
//! Key:   "home/" · name     Value: HomeRow as JSON
//!        "home/"                   empty; the broker has once heard the placements of all others
//! ```
//!
//! Releases up to 0.4.0 keep these rows, and treat every queue as spread.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::job_queue::Placement;

/// The start of all keys, and the key of the row that says that the broker is informed.
pub(crate) const PREFIX: &[u8] = b"home/";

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
