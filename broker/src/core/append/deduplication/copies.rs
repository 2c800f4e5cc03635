//! Keeps the copies that a broker makes from opening or prolonging a window. Pure.
//!
//! A retry or a dead letter has no window, and so neither has what returns from it. A transferred
//! message replaces its original, and continues that one's window.

use waybill_protocol::message::{StoredMessage, properties, sys_flag};

use crate::limits;

/// The start of the names of all properties of a window.
const PREFIX: &str = "__DEDUP_";

/// Removes the properties of a window from a message.
#[inline]
pub(in crate::core) fn leave_window(raw: &mut String) {
    // The properties are rare, and a substring search is faster than parsing.
    if raw.contains(PREFIX) {
        for name in [properties::DEDUP_KEY, properties::DEDUP_SINCE, properties::DEDUP_SENDER] {
            properties::remove(raw, name);
        }
    }
}

/// Prepares the properties of a message for a copy that is stored later, but has the same window.
///
/// The window is given up if its start does not fit.
pub(in crate::core) fn keep_window(message: &mut StoredMessage) {
    if properties::get(&message.properties, properties::DEDUP_KEY).is_none() {
        return;
    }
    let start_ms = window_start_ms(message);
    let raw = &mut message.properties;
    if let Some(start_ms) = start_ms {
        properties::set(raw, properties::DEDUP_SINCE, &start_ms.to_string());
    }
    if start_ms.is_none() || raw.len() > limits::PROPERTIES_BYTES_MAX {
        leave_window(raw);
    }
}

/// Returns the time at which the window of a message with a digest began.
///
/// Returns `None` for a redriven copy, or one of an older version: it has the digest, but no time.
pub(super) fn window_start_ms(message: &StoredMessage) -> Option<i64> {
    match properties::get(&message.properties, properties::DEDUP_SINCE) {
        Some(text) => text.parse().ok(),
        None if message.sys_flag & sys_flag::FOR_ONE_GROUP != 0 => None,
        None => Some(message.store_timestamp),
    }
}
