//! Builds the job of a planned time, and checks that a definition gives valid jobs. Pure.

use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::internal::job_queue::{DELAY_MAX_MS, UNIQUE_KEY, UNIQUE_UNTIL};
use waybill_protocol::internal::joins::split_namespace;
use waybill_protocol::internal::schedules::{Definition, Overlap, TICK_PROPERTY};
use waybill_protocol::message::properties;

use super::calendar::time_text;
use crate::core::append::request::OutgoingMessage;
use crate::rows::schedule::ScheduleRow;

/// Returns the name of a schedule of `queue` in the id and the unique key of a time's job.
///
/// Where the jobs of several queues' schedules meet, the name alone does not tell them apart.
pub(crate) fn name_in_job(queue: &str, name: &str, row: &ScheduleRow, time_ms: i64) -> String {
    let is_own = row.definition.target.as_deref().is_none_or(|target| target == queue);
    if is_own || row.plain_until_ms.is_some_and(|until_ms| time_ms <= until_ms) {
        return name.to_owned();
    }
    format!("{}/{name}", split_namespace(queue).1)
}

/// Returns the id of a planned time's job. With a plain name, it is that of 0.4.0's libraries.
pub(crate) fn job_id(name: &str, time_ms: i64) -> String {
    format!("cron/{name}/{}", time_text(time_ms))
}

/// Like [`job_id`], with a number added if the job replaces a cancelled one, which keeps its id.
pub(crate) fn current_id(queue: &str, name: &str, row: &ScheduleRow, time_ms: i64) -> String {
    let id = job_id(&name_in_job(queue, name, row, time_ms), time_ms);
    match row.replaced.iter().filter(|time| **time == time_ms).count() {
        0 => id,
        earlier => format!("{id}/{}", earlier + 1),
    }
}

/// Builds a job that is sent at `now_ms`. `name` is that of [`name_in_job`].
///
/// # Errors
/// The text says what is wrong with the definition.
pub(crate) fn job(
    name: &str,
    definition: &Definition,
    id: &str,
    tick_ms: i64,
    now_ms: i64,
) -> Result<OutgoingMessage, String> {
    let template = &definition.job;
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    let delayed_ms = template.delay_ms.map(|ms| now_ms.saturating_add(signed(ms)));
    let due_ms = delayed_ms.or(template.deliver_at.map(signed)).filter(|ms| *ms > now_ms);
    if due_ms.is_some_and(|ms| ms - now_ms > DELAY_MAX_MS) {
        return Err("the delay of a job is at most 366 days".to_owned());
    }
    let mut all = template.properties.clone();
    let mut set = |name: &str, value: String| all.insert(name.to_owned(), value);
    set(TICK_PROPERTY, time_text(tick_ms));
    set(properties::UNIQ_KEY, id.to_owned());
    if definition.overlap == Overlap::Skip {
        set(UNIQUE_KEY, format!("cron/{name}"));
    }
    let start_ms = due_ms.unwrap_or(now_ms);
    let deadline_ms = template.expire_after_ms.map(|ms| start_ms.saturating_add(signed(ms)));
    for (name, value) in [
        (properties::TAGS, template.tag.clone()),
        (properties::SHARDING_KEY, template.message_group.clone()),
        (properties::PRIORITY, template.priority.map(|priority| priority.to_string())),
        (properties::TIMER_DELIVER_MS, due_ms.map(|ms| ms.to_string())),
        (DEADLINE, deadline_ms.map(|ms| ms.to_string())),
    ] {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            set(name, value);
        }
    }
    // As a key, a unique key also finds the job.
    let mut keys = template.keys.clone();
    let unique_key = all.get(UNIQUE_KEY).filter(|key| !key.contains(' ') && !keys.contains(key));
    keys.extend(unique_key.cloned());
    if !keys.is_empty() {
        all.insert(properties::KEYS.to_owned(), keys.join(" "));
    }
    if let Some((name, _)) =
        all.iter().find(|(name, value)| has_control(name) || has_control(value))
    {
        return Err(format!("the job's {name:.64?} has a control character"));
    }
    let body = template.bytes().ok_or("the job's bodyBase64 is not Base64")?;
    let properties = properties::encode(&all).map_err(|error| error.to_string())?;
    Ok(OutgoingMessage { flag: 0, body, properties })
}

/// Checks the rules that a sidecar has for a send.
///
/// # Errors
/// The text names the rule.
pub(crate) fn check(definition: &Definition, is_ordered: bool) -> Result<(), String> {
    let job = &definition.job;
    let is_reserved = |name: &&String| {
        properties::is_reserved(name)
            || [properties::SHARDING_KEY, properties::TRACE_CONTEXT].contains(&name.as_str())
    };
    if let Some(name) = job.properties.keys().find(is_reserved) {
        return Err(format!("the property {name} is used by the system; choose another name"));
    }
    let problem = if job.priority.is_some() && is_ordered {
        "this job queue is ordered, so a job cannot have a priority; leave it out"
    } else if job.priority.is_some_and(|priority| priority < 0) {
        "a priority is 0 or more"
    } else if job.message_group.is_some() && !is_ordered {
        "this job queue is not ordered, so a job cannot have a message group (an order key); \
         leave it out"
    } else if job.tag.as_ref().is_some_and(|tag| tag.contains('|')) {
        "a tag cannot contain '|'"
    } else if job.keys.iter().any(|key| key.is_empty() || key.contains(' ')) {
        "a key cannot be empty or contain a space"
    } else if definition.overlap == Overlap::Skip && job.properties.contains_key(UNIQUE_KEY) {
        "the overlap skip gives each job a unique key; leave out one of the two"
    } else if definition.overlap == Overlap::Skip && job.properties.contains_key(UNIQUE_UNTIL) {
        "the overlap skip keeps its key until a job has ended; leave out WAYBILL_UNIQUE_UNTIL"
    } else {
        return Ok(());
    };
    Err(problem.to_owned())
}

fn has_control(text: &str) -> bool {
    text.chars().any(char::is_control)
}
