//! What a group's limits must remember through a restart, in keyspace `Meta`.
//!
//! ```text
//! Key:   "limits/" · group u32 · "g"                 Value: RateRow as JSON
//!        "limits/" · group u32 · "k" · key u64              RateRow as JSON
//!        "limits/" · group u32 · "b" · broker name          PeerRow as JSON
//! ```
//!
//! Numbers in keys are big-endian, and times are lease times.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::turns::EndedLeases;

pub(crate) const LIMITS: &[u8] = b"limits/";

/// Names a row within its group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LimitKey {
    /// Another broker.
    Peer(String),
    /// The throttle of a fairness key, or of the group.
    Rate(Option<u64>),
}

/// The time until which deliveries take up a rate.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RateRow {
    pub(crate) version: i64,
    pub(crate) until_us: i64,
}

/// The group's last known leases on another broker.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerRow {
    pub(crate) version: i64,
    pub(crate) counted_ms: i64,
    pub(crate) leases: u32,
    pub(crate) key_leases: Vec<(u64, u32)>,
    #[serde(default, skip_serializing_if = "EndedLeases::is_empty")]
    pub(crate) ended: EndedLeases,
}

impl PeerRow {
    pub(crate) fn has_counts_of(&self, other: &Self) -> bool {
        self.leases == other.leases
            && self.key_leases == other.key_leases
            && self.ended == other.ended
    }
}

/// Returns the prefix of a group's rows.
pub(crate) fn group_prefix(group: u32) -> Vec<u8> {
    [LIMITS, &group.to_be_bytes()].concat()
}

impl LimitKey {
    pub(crate) fn encode(&self, group: u32) -> Vec<u8> {
        let mut key = group_prefix(group);
        match self {
            Self::Peer(name) => key.extend(b"b".iter().chain(name.as_bytes())),
            Self::Rate(Some(hash)) => key.extend(b"k".iter().chain(&hash.to_be_bytes())),
            Self::Rate(None) => key.push(b'g'),
        }
        key
    }

    /// Returns the group too.
    pub(crate) fn decode(key: &[u8]) -> Option<(u32, Self)> {
        let (group, rest) = key.strip_prefix(LIMITS)?.split_first_chunk()?;
        let key = match rest.split_first()? {
            (b'b', name) => Self::Peer(String::from_utf8(name.to_vec()).ok()?),
            (b'k', hash) => Self::Rate(Some(u64::from_be_bytes(hash.try_into().ok()?))),
            (b'g', []) => Self::Rate(None),
            _ => return None,
        };
        Some((u32::from_be_bytes(*group), key))
    }
}
