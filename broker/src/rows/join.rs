//! The joins of jobs, in keyspace `Meta`.
//!
//! ```text
//! Key                                               Value, as JSON
//! "join/" · parent u64                              ParentRow
//! "join/" · parent u64 · name                       JoinRow
//! "join/" · parent u64 · name · 0 · offset u64      PartRow
//! ```
//!
//! A parent's number is unique in its store, and numbers are big-endian. Rows without the row of
//! their parent are void. Every truncation writes all rows again, so calls and results are not in
//! them. A part's row pins the message at its offset in [`JOIN_TOPIC`], whose body is a `JoinPart`
//! as JSON.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::joins::Condition;

pub(crate) const JOINS: &[u8] = b"join/";
/// The first key after all joins.
pub(crate) const JOINS_END: &[u8] = b"join0";
/// The topic with the parts of all joins, in one queue.
pub(crate) const JOIN_TOPIC: &str = "rmq_sys_WAYBILL_JOINS";

/// A job with joins. They outlast its failure, for a redrive.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ParentRow {
    pub(crate) group: u32,
    pub(crate) topic: u32,
    pub(crate) id: String,
    /// The queue and offset at which it last ran here. A redrive or a transfer gives it others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<(u32, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<Wait>,
    /// After a cancel that may not have reached all children: their name for this parent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cancelled_as: Option<String>,
}

/// The condition of a snooze. It is void unless that delivery's snooze lasts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Wait {
    pub(crate) pop: i64,
    pub(crate) until: Condition,
    /// Whether the worker has chosen the length of the snooze.
    pub(crate) has_timeout: bool,
}

/// One join. `stored` and `sent` count children from the first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct JoinRow {
    pub(crate) queue: String,
    pub(crate) prefix: String,
    pub(crate) count: u32,
    pub(crate) stored: u32,
    pub(crate) sent: u32,
    /// Where the parent was when it learnt of lost children. Elsewhere, it has been redriven.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed_at: Option<(u32, u64)>,
    /// Whether only the lost children are being sent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_resending: bool,
    /// Whether the results have exceeded their bound.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_too_large: bool,
    /// Whether ids with this prefix may still prove to be another job's. No child is sent so long.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unclaimed: bool,
}

/// The contents of one part. Of two ends of a child, that in the later part counts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartRow {
    pub(crate) bytes: u32,
    #[serde(skip_serializing_if = "Range::is_empty")]
    pub(crate) calls: Range<u32>,
    /// Index, kind, time and size of each end.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ends: Vec<(u32, EndKind, i64, u32)>,
}

/// What the end of a child means for its join.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EndKind {
    #[serde(rename = "s")]
    Success,
    /// Any other end, which a redrive or a late success may still replace.
    #[serde(rename = "f")]
    Failure,
    /// No broker has the child, or its result.
    #[serde(rename = "l")]
    Lost,
}

/// Returns the key of a parent's row, or with a `name` that of its join.
pub(crate) fn key(parent: u64, name: &str) -> Vec<u8> {
    [JOINS, &parent.to_be_bytes(), name.as_bytes()].concat()
}

pub(crate) fn part_key(parent: u64, name: &str, offset: u64) -> Vec<u8> {
    [&key(parent, name)[..], &[0], &offset.to_be_bytes()].concat()
}

/// Returns the parent, the name of the join and the offset of the part, as far as a key has them.
pub(crate) fn decode_key(key: &[u8]) -> Option<(u64, &str, Option<u64>)> {
    let (parent, rest) = key.strip_prefix(JOINS)?.split_first_chunk()?;
    let mut pieces = rest.splitn(2, |byte| *byte == 0);
    let name = str::from_utf8(pieces.next()?).ok()?;
    let offset = match pieces.next() {
        Some(offset) => Some(u64::from_be_bytes(offset.try_into().ok()?)),
        None => None,
    };
    Some((u64::from_be_bytes(*parent), name, offset))
}

pub(crate) fn encode(row: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(row).unwrap_or_default()
}
