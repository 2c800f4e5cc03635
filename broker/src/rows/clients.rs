//! Keyspace `Meta`: what the next owner of the log must know of remoting consumers.
//!
//! | Key | Value |
//! |---|---|
//! | `member/`, group, NUL, client id | [`MemberRow`] as JSON |
//! | `lock/`, group u32, queue i32, topic | the client id of the lock's owner |
//! | `reset/`, group u32, topic u32, queue u32 | empty: no pull has followed a reset yet |
//!
//! Numbers are big-endian. Older versions ignore these rows.

use serde::{Deserialize, Serialize};
use waybill_protocol::remoting::ConsumerData;

use super::lease::progress_key;

pub(crate) const MEMBERS: &[u8] = b"member/";
pub(crate) const LOCKS: &[u8] = b"lock/";
pub(crate) const RESETS: &[u8] = b"reset/";

/// Group id, topic and queue.
pub(crate) type LockKey = (u32, String, i32);

/// One client in one consumer group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberRow {
    pub(crate) id: String,
    /// `None` without access control.
    pub(crate) user: Option<String>,
    /// The number of the client's language. Older versions stored none.
    pub(crate) language: Option<u8>,
    pub(crate) consumer: ConsumerData,
}

pub(crate) fn member_key(group: &str, id: &str) -> Vec<u8> {
    [MEMBERS, group.as_bytes(), b"\0", id.as_bytes()].concat()
}

pub(crate) fn lock_key((group, topic, queue): &LockKey) -> Vec<u8> {
    [LOCKS, &group.to_be_bytes(), &queue.to_be_bytes(), topic.as_bytes()].concat()
}

/// Returns the lock and its owner.
pub(crate) fn read_lock(key: &[u8], value: &[u8]) -> Option<(LockKey, String)> {
    let (group, rest) = key.strip_prefix(LOCKS)?.split_first_chunk()?;
    let (queue, topic) = rest.split_first_chunk()?;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    Some(((u32::from_be_bytes(*group), text(topic)?, i32::from_be_bytes(*queue)), text(value)?))
}

pub(crate) fn reset_key(group: u32, topic: u32, queue: u32) -> Vec<u8> {
    [RESETS, &progress_key(group, topic, queue)].concat()
}
