//! The original topic of a retry or a dead letter, which decides where it may return. Pure.
//!
//! The broker writes the origin when it copies a message. A client that sends to a retry topic or
//! a dead-letter topic writes it itself, and could name any topic. If permissions limit that
//! client, the message is marked, and never leaves the topics of its group.

use waybill_protocol::message::properties;
use waybill_protocol::names::{RETRY_PREFIX, retry_topic_of_group};

/// The property that marks a message whose `RETRY_TOPIC` is only a client's claim.
const UNVERIFIED: &str = "UNVERIFIED_ORIGIN";

/// Marks the properties of a message that a limited user sends.
pub(crate) fn mark_unverified(raw: &mut String) {
    // `RETRY_TOPIC` stays, because consumers show it as the topic.
    properties::remove(raw, properties::REAL_TOPIC);
    properties::remove(raw, properties::DLQ_ORIGIN_TOPIC);
    properties::set(raw, UNVERIFIED, "true");
}

/// Records the origin in the properties of a copy of a message of `topic`.
pub(in crate::core) fn record_topic(raw: &mut String, topic: &str) {
    let is_first = !topic.starts_with(RETRY_PREFIX);
    if is_first {
        properties::remove(raw, UNVERIFIED);
    }
    if is_first || properties::get(raw, properties::RETRY_TOPIC).is_none() {
        properties::set(raw, properties::RETRY_TOPIC, topic);
    }
}

/// Removes a producer's claims from a dead letter of `topic` that has no space for its true origin.
pub(in crate::core) fn forget_claims(raw: &mut String, topic: &str) {
    properties::remove(raw, properties::REAL_TOPIC);
    properties::remove(raw, properties::DLQ_ORIGIN_TOPIC);
    if !topic.starts_with(RETRY_PREFIX) {
        properties::remove(raw, properties::RETRY_TOPIC);
    }
}

/// Returns the topic to which a retry may return.
pub(in crate::core) fn of_retry(raw: &str) -> Option<&str> {
    let is_verified = properties::get(raw, UNVERIFIED).is_none();
    properties::get(raw, properties::RETRY_TOPIC).filter(|_| is_verified)
}

/// Returns the topic to which a dead letter of `group` may return.
pub(in crate::core) fn of_dead_letter(raw: &str, group: &str) -> Option<String> {
    let last = [properties::REAL_TOPIC, properties::DLQ_ORIGIN_TOPIC];
    match last.into_iter().find_map(|name| properties::get(raw, name)) {
        Some(topic) if !topic.starts_with(RETRY_PREFIX) => Some(topic.to_owned()),
        _ if properties::get(raw, UNVERIFIED).is_some() => Some(retry_topic_of_group(group)),
        // A remoting consumer's last attempt comes from its retry topic.
        last => of_retry(raw).or(last).map(str::to_owned),
    }
}
