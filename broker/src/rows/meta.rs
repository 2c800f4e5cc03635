//! Keyspace `Meta`: single rows about the broker itself.
//!
//! | Key | Value |
//! |---|---|
//! | `next-id` | the next topic or group id, u32 big-endian |
//! | `lease-clock` | [`LeaseClockRow`] as JSON |
//! | `lived` | [`Uptime`] as JSON |
//! | `recall-key` | a secret of 16 bytes, then the end of the log at its creation, u64 big-endian |
//! | `config-overrides` | `OverridesRow` as JSON |
//! | `kv/`, namespace, NUL, key | a key-value setting of RocketMQ's tools, as text |
//! | `user/`, access key | a `UserRecord` as JSON. Versions that do not know it reject that user. |
//!
//! [`super::clients`], [`super::limits`], [`super::undue`], [`super::note`], [`super::end`],
//! [`super::mark`], [`super::schedule`], [`super::home`], [`super::deleted_queue`],
//! [`super::shipment`], [`super::stranded`] and [`super::filters`] have further rows of this
//! keyspace.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) const NEXT_ID: &[u8] = b"next-id";
pub(crate) const LEASE_CLOCK: &[u8] = b"lease-clock";
pub(crate) const UPTIME: &[u8] = b"lived";
pub(crate) const RECALL_KEY: &[u8] = b"recall-key";
pub(crate) const OVERRIDES: &[u8] = b"config-overrides";
pub(crate) const SETTINGS: &[u8] = b"kv/";
pub(crate) const USERS: &[u8] = b"user/";

/// Length of the secret that signs recall handles.
pub(crate) const SECRET_BYTES: usize = 16;

/// The state needed to resume the lease clock after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LeaseClockRow {
    /// The boot for which `anchor_ms` is valid.
    pub(crate) boot: String,
    /// Lease time minus steady time.
    pub(crate) anchor_ms: i64,
    /// Lease time minus wall time.
    pub(crate) ahead_ms: i64,
    /// The lease time at which this was written.
    pub(crate) seen_ms: i64,
}

/// A period in which the broker ran without a jump of the date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Span {
    /// The start date, in milliseconds since 1970.
    pub(crate) date_ms: i64,
    /// Total uptime at the start, in milliseconds.
    pub(crate) lived_ms: i64,
}

/// The periods in which the broker has run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Uptime {
    /// At least one span, in the order they occurred. The first extends indefinitely into the past.
    pub(crate) spans: Vec<Span>,
    /// The end date of the last span, in milliseconds since 1970.
    pub(crate) seen_ms: i64,
}

/// Overrides by configuration key.
pub(crate) type OverridesRow = BTreeMap<String, Override>;

/// A configuration value that a tool has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Override {
    pub(crate) value: Value,
    /// The file's value at that time.
    pub(crate) replaces: Value,
}

pub(crate) fn setting_key(namespace: &str, key: &str) -> Vec<u8> {
    [SETTINGS, namespace.as_bytes(), b"\0", key.as_bytes()].concat()
}

pub(crate) fn user_key(access_key: &str) -> Vec<u8> {
    [USERS, access_key.as_bytes()].concat()
}

pub(crate) fn next_id_value(id: u32) -> [u8; 4] {
    id.to_be_bytes()
}

pub(crate) fn read_next_id(value: &[u8]) -> Option<u32> {
    value.try_into().ok().map(u32::from_be_bytes)
}

pub(crate) fn recall_key_value(secret: &[u8; SECRET_BYTES], since: u64) -> Vec<u8> {
    [&secret[..], &since.to_be_bytes()].concat()
}

pub(crate) fn read_recall_key(value: &[u8]) -> Option<(&[u8; SECRET_BYTES], u64)> {
    let (secret, since) = value.split_first_chunk()?;
    Some((secret, u64::from_be_bytes(since.try_into().ok()?)))
}
