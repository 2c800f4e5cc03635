//! The schedules of job queues, in keyspace `Meta`.
//!
//! ```text
//! Key:   "schedule/" · topic u32 big-endian           Value: Role as JSON
//!        "schedule/" · topic u32 big-endian · name           ScheduleRow as JSON
//!        "schedule/" · topic u32 big-endian · "/room"        RoomRow as JSON
//! ```
//!
//! Times are Unix milliseconds. Releases up to 0.4.0 keep these rows, and send no jobs for them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::schedules::{Definition, LastJob, Owner};

/// The start of all keys.
pub(crate) const FIRST: &[u8] = b"schedule/";
/// A key beyond them.
pub(crate) const END: &[u8] = b"schedule0";
/// The name of a queue's [`RoomRow`], which no schedule can have.
pub(crate) const ROOM: &str = "/room";

/// A date at which a worker had room for a job, by target. That of the queue itself is empty.
pub(crate) type RoomRow = BTreeMap<String, i64>;

/// What this broker is to the schedules of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Role {
    /// It changes and fires them.
    Home { since_ms: i64 },
    /// It is receiving them, and waits for the end of that move.
    Arriving { from: String, move_id: i64 },
    /// Another broker has all of them, and must still learn that the move has ended.
    Left { to: String, move_id: i64 },
}

/// One schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ScheduleRow {
    pub(crate) definition: Definition,
    pub(crate) owner: Owner,
    pub(crate) paused: bool,
    pub(crate) created_ms: i64,
    /// The planned times up to this one are dealt with.
    pub(crate) after_ms: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_job: Option<LastJob>,
    /// The planned times of the jobs that were sent since a worker was last known to have room.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unattended: Vec<i64>,
    /// The planned times whose jobs gave way to a new definition, once for each such job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<i64>,
    /// Up to this time, its jobs in another queue have the ids that a library of 0.4.0 gives them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plain_until_ms: Option<i64>,
}

/// Returns the key of a schedule, or for the empty name that of the role.
pub(crate) fn key(topic: u32, name: &str) -> Vec<u8> {
    [FIRST, &topic.to_be_bytes(), name.as_bytes()].concat()
}

pub(crate) fn read_key(key: &[u8]) -> Option<(u32, &str)> {
    let (topic, name) = key.strip_prefix(FIRST)?.split_first_chunk()?;
    Some((u32::from_be_bytes(*topic), str::from_utf8(name).ok()?))
}
