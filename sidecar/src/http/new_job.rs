//! The meaning of a job in JSON, for sends over HTTP and for `waybill message send`. Pure.

use waybill_protocol::expiry::{DEADLINE, parse_deadline};
use waybill_protocol::internal::job_queue::{
    OwnSettings, STARTED, TENANT, UNIQUE_KEY, UNIQUE_UNTIL,
};

use super::body::{signed, text_or_base64};
use super::errors::Failure;
use super::wire::Message;
use crate::messaging::NewMessage;

/// A job as its sender has described it.
#[derive(Debug)]
pub struct NewJob {
    /// The message without its topic. Its id is empty unless the sender has chosen one.
    pub message: NewMessage,
    /// Whether the sender relies on a unique key, and has not only set a property of that name.
    pub has_unique_key: bool,
}

impl NewJob {
    /// Interprets the fields of a job that is sent at `now_ms`.
    ///
    /// # Errors
    /// A value is invalid, or two fields exclude each other. The text names the field.
    pub fn new(fields: Message, now_ms: i64) -> Result<Self, String> {
        interpret(fields, now_ms).map_err(|failure| failure.into_detail().message)
    }
}

fn interpret(job: Message, now_ms: i64) -> Result<NewJob, Failure> {
    if let Some(name) = job.copied_fields.first() {
        return Err(Failure::invalid(format!("unknown field `{name}`; leave it out")));
    }
    let due_ms = time(now_ms, ("delayMs", job.delay_ms), ("deliverAt", job.deliver_at))?;
    let (after, at) = (("expireAfterMs", job.expire_after_ms), ("expireAt", job.expire_at));
    let mut user_properties = job.properties.unwrap_or_default();
    if let Some(deadline) = time(due_ms.unwrap_or(0).max(now_ms), after, at)? {
        user_properties.insert(DEADLINE.to_owned(), deadline.to_string());
    }
    if user_properties.get(DEADLINE).is_some_and(|value| parse_deadline(value).is_none()) {
        return Err(Failure::invalid("WAYBILL_DEADLINE is not a time in milliseconds since 1970"));
    }
    let own = OwnSettings {
        retries: signed("retries", job.retries)?,
        retry_delay_ms: signed("retryDelayMs", job.retry_delay_ms)?,
        max_retry_delay_ms: signed("maxRetryDelayMs", job.max_retry_delay_ms)?,
        retry_jitter_percent: signed("retryJitterPercent", job.retry_jitter_percent)?,
        job_timeout_ms: signed("jobTimeoutMs", job.job_timeout_ms)?,
    };
    if !own.is_empty() {
        user_properties.extend(own.to_properties().map_err(Failure::invalid)?);
    }
    match job.unique_until.as_deref() {
        None => {}
        Some(_) if job.unique_key.is_none() => {
            return Err(Failure::invalid("uniqueUntil needs a uniqueKey"));
        }
        Some(STARTED) => drop(user_properties.insert(UNIQUE_UNTIL.to_owned(), STARTED.to_owned())),
        Some("ended") => drop(user_properties.remove(UNIQUE_UNTIL)),
        Some(_) => return Err(Failure::invalid("uniqueUntil must be started or ended")),
    }
    // The stored form would drop the priority, and split the key.
    if job.priority.is_some() && job.message_group.is_some() {
        return Err(Failure::both("priority", "messageGroup"));
    }
    let mut keys = job.keys.unwrap_or_default();
    if keys.iter().any(|key| key.is_empty() || key.contains(' ')) {
        return Err(Failure::invalid("a key cannot be empty or contain a space"));
    }
    let (is_once, has_unique_key) = (job.once == Some(true), job.unique_key.is_some());
    if is_once && job.message_id.is_none() {
        return Err(Failure::invalid("once needs a messageId, by which a repeat is recognised"));
    }
    // As a key, it also finds the job.
    keys.extend(job.unique_key.clone().filter(|key| !key.contains(' ') && !keys.contains(key)));
    for (name, value) in [(TENANT, job.tenant), (UNIQUE_KEY, job.unique_key)] {
        let Some(value) = value else { continue };
        if value.is_empty() {
            return Err(Failure::invalid(format!("{name} cannot be empty; leave it out")));
        }
        user_properties.insert(name.to_owned(), value);
    }
    let message = NewMessage {
        message_id: job.message_id.unwrap_or_default(),
        is_once,
        body: text_or_base64("body", job.body, job.body_base64)?.unwrap_or_default(),
        user_properties,
        tag: job.tag.unwrap_or_default(),
        keys,
        message_group: job.message_group.unwrap_or_default(),
        lite_topic: job.lite_topic.unwrap_or_default(),
        priority: job.priority,
        due_ms,
        ..NewMessage::default()
    };
    Ok(NewJob { message, has_unique_key })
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
