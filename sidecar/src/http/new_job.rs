//! The meaning of a job in JSON, for sends over HTTP and for `waybill message send`. Pure.

use waybill_protocol::expiry::{DEADLINE, parse_deadline};
use waybill_protocol::message::properties::SHARDING_KEY;

use super::body::{signed, text_or_base64};
use super::errors::Failure;
use super::wire::Message;
use crate::messaging::NewMessage;

/// A job as its sender has described it.
#[derive(Debug)]
pub struct NewJob {
    /// The message without its topic. Its id is empty unless the sender has chosen one.
    pub message: NewMessage,
    /// The fields that have no effect, or another than they seem to.
    pub warnings: Vec<String>,
}

impl NewJob {
    /// Interprets the fields of a job that is sent at `now_ms`.
    ///
    /// # Errors
    /// A time or the Base64 is invalid. The text names the field.
    pub fn new(fields: Message, now_ms: i64) -> Result<Self, String> {
        interpret(fields, now_ms).map_err(|failure| failure.into_detail().message)
    }
}

fn interpret(mut job: Message, now_ms: i64) -> Result<NewJob, Failure> {
    let warnings = drop_ineffective(&mut job);
    let due_ms = time(now_ms, ("delayMs", job.delay_ms), ("deliverAt", job.deliver_at))?;
    let (after, at) = (("expireAfterMs", job.expire_after_ms), ("expireAt", job.expire_at));
    let mut user_properties = job.properties.unwrap_or_default();
    if let Some(deadline) = time(due_ms.unwrap_or(0).max(now_ms), after, at)? {
        user_properties.insert(DEADLINE.to_owned(), deadline.to_string());
    }
    // A printed message has its message group among its properties too.
    if job.message_group.is_some() {
        user_properties.remove(SHARDING_KEY);
    }
    let message = NewMessage {
        message_id: job.message_id.filter(|_| job.copied_fields.is_empty()).unwrap_or_default(),
        body: text_or_base64("body", job.body, job.body_base64)?.unwrap_or_default(),
        user_properties,
        tag: job.tag.unwrap_or_default(),
        keys: job.keys.unwrap_or_default(),
        message_group: job.message_group.unwrap_or_default(),
        lite_topic: job.lite_topic.unwrap_or_default(),
        priority: job.priority,
        due_ms,
        ..NewMessage::default()
    };
    Ok(NewJob { message, warnings })
}

/// Removes the fields that others overrule, and returns all warnings.
fn drop_ineffective(job: &mut Message) -> Vec<String> {
    let mut warnings = Vec::new();
    // A printed message has a binary body in both forms.
    if job.body_base64.is_some() && job.body.take().is_some() && job.copied_fields.is_empty() {
        warnings.push("body has no effect beside bodyBase64".to_owned());
    }
    if job.message_group.as_ref().is_some_and(|it| !it.is_empty()) && job.priority.take().is_some()
    {
        warnings.push("priority has no effect beside messageGroup".to_owned());
    }
    if job.message_id.take_if(|id| id.trim().is_empty()).is_some() {
        warnings.push("a blank messageId has no effect".to_owned());
    }
    if job.keys.iter().flatten().any(|key| key.is_empty() || key.contains(' ')) {
        warnings.push("keys are split at each space, and an empty one has no effect".to_owned());
    }
    let deadline = job.properties.as_ref().and_then(|it| it.get(DEADLINE));
    if deadline.is_some_and(|value| parse_deadline(value).is_none()) {
        warnings.push(format!("{DEADLINE} has no effect: it is not in milliseconds since 1970"));
    }
    warnings
}

/// Reads a time that one field gives as a duration from `start_ms`, or another as it is.
fn time(
    start_ms: i64,
    (after_name, after): (&str, Option<u64>),
    (at_name, at): (&str, Option<u64>),
) -> Result<Option<i64>, Failure> {
    match (signed(after_name, after)?, at) {
        (after, None) => Ok(after.map(|ms| start_ms.saturating_add(ms))),
        (Some(_), Some(_)) => Err(Failure::both(after_name, at_name)),
        (None, Some(at)) => match parse_deadline(&at.to_string()) {
            Some(at) => Ok(Some(at)),
            None => Err(Failure::invalid(format!("{at_name} must be in milliseconds since 1970"))),
        },
    }
}
