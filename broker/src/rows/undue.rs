//! Keyspace `Meta`: one row for each group that has cancelled a delayed message.
//!
//! - Key: `undue/`, the key of the message in keyspace `Timer`, and the group's id, u32 big-endian.
//! - Value: the group's name, UTF-8.
//!
//! The row ends in the batch that queues or removes the message.

use waybill_store::ParkedMessage;

/// The start of all keys.
pub(crate) const FIRST: &[u8] = b"undue/";
/// A key beyond them.
pub(crate) const END: &[u8] = b"undue0";

/// Returns the start of the keys of one message.
pub(crate) fn prefix(row: &ParkedMessage) -> Vec<u8> {
    [FIRST, &ParkedMessage::key(row.time_ms, row.position)].concat()
}

pub(crate) fn key(row: &ParkedMessage, group: u32) -> Vec<u8> {
    [&prefix(row)[..], &group.to_be_bytes()].concat()
}

/// Returns the id of a row's group.
pub(crate) fn group(key: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*key.strip_prefix(FIRST)?.last_chunk()?))
}

/// Returns the key of a row's message in keyspace `Timer`.
pub(crate) fn message_key(key: &[u8]) -> Option<&[u8]> {
    Some(key.strip_prefix(FIRST)?.split_last_chunk::<4>()?.0)
}
