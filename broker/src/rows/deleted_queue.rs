//! Keyspace `Meta`: a job queue that was deleted here, and has not been created again.
//!
//! - Key: `deleted/`, then the name.
//! - Value: the [`SettingsVersion`] of the deletion, as JSON.

use waybill_protocol::internal::job_queue::SettingsVersion;

pub(crate) const PREFIX: &[u8] = b"deleted/";

pub(crate) fn key(name: &str) -> Vec<u8> {
    [PREFIX, name.as_bytes()].concat()
}

pub(crate) fn value(version: SettingsVersion) -> Vec<u8> {
    serde_json::to_vec(&version).unwrap_or_default()
}

pub(crate) fn read(value: &[u8]) -> Option<SettingsVersion> {
    serde_json::from_slice(value).ok()
}
