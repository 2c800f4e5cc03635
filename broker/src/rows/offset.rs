//! Keyspace `Offset`: offsets that version 0.1.0 kept apart from the ledger.
//!
//! A row is reported as the consumer offset until the next commit or reset deletes it.
//!
//! - Key: consumer group u32, topic u32, queue u32, as in keyspace `Progress`.
//! - Value: offset u64, big-endian.

use super::lease::progress_key;

pub(crate) fn key(group: u32, topic: u32, queue: u32) -> [u8; 12] {
    progress_key(group, topic, queue)
}

pub(crate) fn read(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}
