//! The time at which a message was stored at its first broker. Pure.
//!
//! A transfer gives the copy a new time, because retention and searches need the times of a log to
//! ascend. A property keeps the first one. It also has the new time, and counts only beside that,
//! since clients and older brokers copy all properties into messages that are new.

use waybill_protocol::internal::Envelope;
use waybill_protocol::message::{StoredMessage, properties};

use super::job_message::set_if_it_fits;

/// Returns that time, given the raw properties of a message and its time in this log.
pub(in crate::core) fn of(raw: &str, stored_ms: i64) -> i64 {
    let times =
        properties::get(raw, properties::FIRST_STORED).and_then(|text| text.split_once(' '));
    match times {
        Some((first, last)) if last.parse() == Ok(stored_ms) => first.parse().unwrap_or(stored_ms),
        _ => stored_ms,
    }
}

/// Like [`of`], for an encoded message.
pub(in crate::core) fn of_payload(payload: &[u8]) -> i64 {
    Envelope::of(payload).map_or(0, |message| of(&message.properties, message.store_timestamp))
}

/// Dates the copy of a transfer, and keeps the time of its original.
pub(in crate::core) fn keep(message: &mut StoredMessage, date_ms: i64) {
    let first_ms = of(&message.properties, message.store_timestamp);
    // After a sender whose clock is ahead, a redrive would seem older than the job that has failed.
    let times = if first_ms < date_ms { format!("{first_ms} {date_ms}") } else { String::new() };
    set_if_it_fits(&mut message.properties, properties::FIRST_STORED, Some(&times));
    message.store_timestamp = date_ms;
}
