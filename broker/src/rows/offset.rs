//! Keyspace `Offset`: offsets that pull consumers commit themselves.
//!
//! - Key: consumer group u32, topic u32, queue u32, as in keyspace `Progress`.
//! - Value: offset u64, big-endian.

use super::lease::progress_key;

pub(crate) fn key(group: u32, topic: u32, queue: u32) -> [u8; 12] {
    progress_key(group, topic, queue)
}

pub(crate) fn value(offset: u64) -> [u8; 8] {
    offset.to_be_bytes()
}

pub(crate) fn read(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}
