//! The properties that a result inherits from its job, and who may read them. Pure.
//!
//! They belong to the job's topic. A user may be allowed a group's results and denied that topic,
//! so every port that knows its users withholds them from such a reader. They stay the job's in a
//! retry or a dead letter of the result, and in the result of a pipeline's next step.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use super::Envelope;
use crate::job::results;
use crate::message::{StoredMessage, properties};
use crate::names::{DLQ_PREFIX, RETRY_PREFIX};
use crate::remoting::admin::MessageDescription;

/// In the result of a job that is itself a result: the topic of the pipeline's first job.
pub const FIRST_TOPIC: &str = "WAYBILL_FIRST_TOPIC";

/// Returns the name under which a result carries a property of its job.
///
/// Properties that steer a delivery, such as a deadline, must not steer the next step.
#[must_use]
pub fn name_in_result(name: &str) -> Option<&str> {
    use properties::*;
    match name {
        TAGS => Some(results::JOB_TAG),
        PRIORITY => Some(results::JOB_PRIORITY),
        CHECK_IMMUNITY_TIME_IN_SECONDS
        | TRANSACTION_CHECK_TIMES
        | FORWARD_QUEUE_ID
        | REDIRECT
        | HOLDER_DEATHS => None,
        _ if ["WAYBILL_", "INNER_", "__"].iter().any(|own| name.starts_with(own)) => None,
        _ if is_reserved(name) => None,
        _ => Some(name),
    }
}

/// Returns whether a property of a result is withheld from a reader who is denied the job's topic.
#[must_use]
pub fn is_private(name: &str) -> bool {
    match name {
        results::JOB_TAG | results::JOB_PRIORITY => true,
        // Every reader continues the job's trace.
        properties::TRACE_CONTEXT => false,
        _ => name_in_result(name) == Some(name),
    }
}

/// Returns whether a topic can have results, or their retries or dead letters.
#[must_use]
pub fn may_have_results(topic: &str) -> bool {
    topic.contains(results::PREFIX) || has_copies(topic)
}

fn has_copies(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX) || topic.starts_with(DLQ_PREFIX)
}

/// The topics that the inherited properties of a result come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sources<'a> {
    /// The topic of its job.
    pub job: &'a str,
    /// The topic to which a producer has sent them. It differs after a pipeline's first step.
    pub first: &'a str,
}

impl<'a> Sources<'a> {
    /// Returns `None` unless the message of `topic` with these properties is a result or its copy.
    pub fn of(topic: &str, property: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        if !may_have_results(topic) {
            return None;
        }
        // A worker may have passed a result's properties on to a job of its own, which then failed.
        let origin = property(properties::RETRY_TOPIC);
        if has_copies(topic) && origin.is_some_and(|origin| !may_have_results(origin)) {
            return None;
        }
        let job = property(results::JOB_TOPIC)?;
        Some(Self { job, first: property(FIRST_TOPIC).unwrap_or(job) })
    }

    /// Returns whether a reader lacks the permission on one of the topics.
    pub fn are_denied(self, may_read: impl Fn(&str) -> bool) -> bool {
        !(may_read(self.job) && may_read(self.first))
    }
}

fn is_denied(topic: &str, raw: &str, may_read: impl Fn(&str) -> bool) -> bool {
    let sources = Sources::of(topic, |name| properties::get(raw, name));
    sources.is_some_and(|sources| sources.are_denied(may_read))
}

/// Returns the properties of a message that its reader may see. `may_read` is asked about topics.
pub fn visible<'a>(topic: &str, raw: &'a str, may_read: impl Fn(&str) -> bool) -> Cow<'a, str> {
    if !is_denied(topic, raw, may_read) {
        return raw.into();
    }
    let mut shown = String::with_capacity(raw.len());
    for (name, value) in properties::iter(raw) {
        if !is_private(name) {
            properties::add(&mut shown, name, value);
        }
    }
    shown.into()
}

/// Removes from a message what its reader may not see.
pub fn withhold(message: &mut StoredMessage, may_read: impl Fn(&str) -> bool) {
    if let Cow::Owned(shown) = visible(&message.topic, &message.properties, may_read) {
        message.properties = shown;
    }
}

/// Does the same for encoded messages that follow each other.
///
/// A result that must change but cannot be decoded is left out.
#[must_use]
pub fn withhold_encoded(body: Bytes, may_read: impl Fn(&str) -> bool) -> Bytes {
    let mut shown = BytesMut::new();
    let mut copied = 0;
    let mut start = 0;
    while let Some(encoded) = body.get(start..).and_then(first_message) {
        let end = start + encoded.len();
        if let Some(envelope) = Envelope::of(encoded)
            && is_denied(envelope.topic, &envelope.properties, &may_read)
        {
            shown.extend_from_slice(body.get(copied..start).unwrap_or_default());
            copied = end;
            if let Ok(mut message) = StoredMessage::decode(&mut body.slice(start..end)) {
                withhold(&mut message, |_topic| false);
                // It has only become shorter, so it fits.
                let _encoded = message.encode(&mut shown);
            }
        }
        start = end;
    }
    if copied == 0 {
        return body;
    }
    shown.extend_from_slice(body.get(copied..).unwrap_or_default());
    shown.freeze()
}

/// Does the same for the description of a message.
pub fn withhold_described(message: &mut MessageDescription, may_read: impl Fn(&str) -> bool) {
    let property = |name: &str| message.properties.get(name).map(String::as_str);
    let sources = Sources::of(&message.topic, property);
    if sources.is_some_and(|sources| sources.are_denied(may_read)) {
        message.properties.retain(|name, _value| !is_private(name));
    }
}

fn first_message(encoded: &[u8]) -> Option<&[u8]> {
    match u32::from_be_bytes(*encoded.first_chunk()?) {
        0 => None,
        size => encoded.get(..size as usize),
    }
}
