//! What a broker knows about its own log and those of its peers, in keyspace `Meta`.
//!
//! ```text
//! Key: "logs"         Value: LogsRow as JSON
//!      "logMoves"            MovesRow as JSON
//! ```
//!
//! A broker that has never heard of another has no such rows. Releases up to 0.4.0 keep them
//! unread. The moves have their own row, since a release that knows only the first would drop them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::logs::{LogMemory, OwnLog};

pub(crate) const KEY: &[u8] = b"logs";
pub(crate) const MOVES_KEY: &[u8] = b"logMoves";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LogsRow {
    /// The name under which the log was last opened.
    pub(crate) broker: String,
    pub(crate) own: OwnLog,
    pub(crate) peers: LogMemory,
    #[serde(skip)]
    pub(crate) moves: MovesRow,
}

/// How far the logs have reached, in marks: `move_marks.rs` has the rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MovesRow {
    pub(crate) own: Marks,
    /// A mark that a peer remembers and the log lacks, until somebody accepts that.
    pub(crate) missed: Option<i64>,
    /// By the broker's name.
    pub(crate) peers: BTreeMap<String, PeerMark>,
}

/// The marks of one log. Each is a time in milliseconds, raised above all earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Marks {
    /// The latest mark when the broker opened the log, or 0.
    pub(crate) loaded: i64,
    /// The lowest mark that it can have made since.
    pub(crate) floor: i64,
    pub(crate) latest: i64,
}

/// The latest mark that a peer has told of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerMark {
    /// The id of the log that has it.
    pub(crate) log: String,
    pub(crate) mark: i64,
}
