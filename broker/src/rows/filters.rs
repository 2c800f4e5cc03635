//! Keyspace `Meta`: the filters of a group's members on one topic.
//!
//! - Key: `filters/`, group u32, topic u32, big-endian.
//! - Value: a list of [`FilterRow`] as JSON.
//!
//! A group whose members all take every message has no row. Older versions ignore these rows.

use serde::{Deserialize, Serialize};

pub(crate) const FILTERS: &[u8] = b"filters/";
/// A key beyond them.
pub(crate) const FILTERS_END: &[u8] = b"filters0";

/// The largest value, which is a small part of the smallest segment.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// One filter, as a receive states it. The default takes every message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FilterRow {
    /// `SQL92`, or `None` for tags.
    pub(crate) kind: Option<String>,
    pub(crate) expression: Option<String>,
    /// The encoded permissions of a reader from whom the filter hides properties.
    pub(crate) reader: Option<String>,
}

pub(crate) fn key(group: u32, topic: u32) -> Vec<u8> {
    [FILTERS, &group.to_be_bytes(), &topic.to_be_bytes()].concat()
}

/// Returns the ids of a row's group and topic.
pub(crate) fn read_key(key: &[u8]) -> Option<(u32, u32)> {
    let (group, topic) = key.strip_prefix(FILTERS)?.split_first_chunk::<4>()?;
    Some((u32::from_be_bytes(*group), u32::from_be_bytes(*topic.first_chunk::<4>()?)))
}

/// Filters that do not fit are stored as one that takes every message, so that none is skipped.
pub(crate) fn value(filters: &[FilterRow]) -> Vec<u8> {
    match serde_json::to_vec(filters) {
        Ok(value) if value.len() <= VALUE_BYTES_MAX => value,
        _ => b"[{}]".to_vec(),
    }
}

/// An unreadable value takes every message too.
pub(crate) fn read(value: &[u8]) -> Vec<FilterRow> {
    serde_json::from_slice(value).unwrap_or_else(|_| vec![FilterRow::default()])
}
