//! Sends: one message, a list, or the body of the request as it is.

use hyper::header::{AUTHORIZATION, HeaderName, PROXY_AUTHORIZATION};
use serde_json::Value;
use waybill_protocol::internal::job_queue::{OwnSettings, UNIQUE_KEY};
use waybill_protocol::job;

use super::body::{explain, parse_leniently};
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::message_ids::MessageIds;
use super::new_job::NewJob;
use super::queues;
use super::wire::{Message, Messages, SendAnswer, SendAnswers};
use crate::limits;
use crate::messaging::new_message::TRACESTATE_BYTES_MAX;
use crate::messaging::{IGNORED_DEADLINE, NewMessage, Problem, SentMessage, rules};

const TRACEPARENT: HeaderName = HeaderName::from_static(job::TRACEPARENT);
/// A valid trace context has 55 bytes, and its standard says to ignore an invalid one.
const TRACEPARENT_BYTES_MAX: usize = 128;

/// Returns whether the job has an option that a plain topic would ignore.
fn has_queue_options(job: &NewJob) -> bool {
    job.has_unique_key || !own_settings(&job.message).is_empty()
}

/// Refuses the options that the job's topic would ignore, since it would run the job twice, or with
/// other retries than its sender has stated.
async fn check_queue_options(call: &Call<'_>, job: &NewJob) -> Result<(), Failure> {
    let caller = call.caller();
    let topic = &job.message.topic;
    let refusal = |options: &str| {
        Err(Failure::invalid(format!(
            "{topic} is not a job queue, and so has no {options}; create one with waybill queue \
             create"
        )))
    };
    if job.has_unique_key && call.core.ignores_unique_keys(&caller, topic).await {
        return refusal("unique keys");
    }
    let has_own_settings = !own_settings(&job.message).is_empty();
    if has_own_settings && call.core.ignores_own_settings(&caller, topic).await {
        return refusal("retries or timeout for one job");
    }
    check_timeout(call, &job.message).await
}

fn own_settings(message: &NewMessage) -> OwnSettings {
    OwnSettings::of_map(&message.user_properties)
}

/// Refuses a timeout above the queue's, from which a worker's pod has its time to finish.
pub(super) async fn check_timeout(call: &Call<'_>, message: &NewMessage) -> Result<(), Failure> {
    let Some(own_ms) = own_settings(message).job_timeout_ms else { return Ok(()) };
    let topic = &message.topic;
    let Some(limit_ms) = call.core.shorter_job_timeout_ms(&call.caller(), topic, own_ms).await
    else {
        return Ok(());
    };
    Err(Failure::invalid(format!(
        "the job's timeout of {own_ms} ms exceeds that of the job queue {topic}, {limit_ms} ms; \
         raise the queue's, and give the other jobs a shorter one"
    )))
}

pub(super) async fn one(call: &Call<'_>, ids: &MessageIds) -> Reply {
    // Lists have a path of their own only so that generated clients get one type for each call.
    let fields = call.body.trim_ascii_start().get(1..).unwrap_or_default();
    if fields.trim_ascii_start().starts_with(b"\"messages\"") {
        return Box::pin(list(call, ids)).await;
    }
    let now_ms = call.core.clock.now_ms();
    store(call, convert(call, ids, now_ms, call.topic()?, parse_leniently(&call.body)?)?).await
}

pub(super) async fn raw(call: &Call<'_>, ids: &MessageIds) -> Reply {
    let mut query = call.query()?;
    let kept = query.remove("headers").unwrap_or_default();
    let fields = serde_json::from_value(query.into()).map_err(|error| explain(&error))?;
    let now_ms = call.core.clock.now_ms();
    let NewJob { mut message, has_unique_key } = convert(call, ids, now_ms, call.topic()?, fields)?;
    for name in kept.as_array().into_iter().flatten().filter_map(Value::as_str) {
        let name = name.parse::<HeaderName>().ok();
        let Some(name) = name.filter(|name| name != AUTHORIZATION && name != PROXY_AUTHORIZATION)
        else {
            return Err(Failure::invalid(
                "each headers names one header, and none with credentials",
            ));
        };
        message
            .user_properties
            .extend(header(call, name.as_str()).map(|it| (name.to_string(), it)));
    }
    message.body = call.body.clone();
    store(call, NewJob { message, has_unique_key }).await
}

/// Returns the lines of a header as one value, unless that is empty.
fn header(call: &Call<'_>, name: &str) -> Option<String> {
    let lines = call.head.headers.get_all(name).iter();
    let lines: Vec<_> = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    Some(lines.join(",").replace('\t', " ")).filter(|value| !value.is_empty())
}

async fn store(call: &Call<'_>, job: NewJob) -> Reply {
    Box::pin(queues::create_for(call, std::slice::from_ref(&job.message))).await?;
    if has_queue_options(&job) {
        Box::pin(check_queue_options(call, &job)).await?;
    }
    let has_deadline = job.message.has_deadline();
    let mut one = vec![job.message];
    if one.iter().any(|it| it.due_ms.is_some()) {
        Box::pin(call.core.drop_needless_delays(&call.caller(), &mut one)).await;
    }
    let sent = call.core.send(&call.caller(), one).await?.pop().ok_or(Problem::Defect)??;
    let is_ignored = has_deadline && Box::pin(call.core.ignores_deadlines(&call.topic()?)).await;
    Ok(json(&answer(Ok(sent), is_ignored)))
}

pub(super) async fn list(call: &Call<'_>, ids: &MessageIds) -> Reply {
    let topic = call.topic()?;
    // Each message gets a copy of the name.
    rules::topic(&topic)?;
    let Messages { messages, partial, malformed } = parse_leniently(&call.body)?;
    if partial == Some(true) && messages.len() > limits::ACK_ENTRIES {
        return Err(Problem::TooManyEntries.into());
    }
    let mut rejected = Vec::new();
    let mut converted = Vec::with_capacity(messages.len());
    let mut deadlines = Vec::with_capacity(messages.len());
    let now_ms = call.core.clock.now_ms();
    for (index, message) in messages.into_iter().enumerate() {
        let mut job = match malformed.get(&index) {
            Some(error) => Err(explain(error)),
            None => convert(call, ids, now_ms, topic.clone(), message),
        };
        if let Ok(new) = &job
            && has_queue_options(new)
            && let Err(failure) = Box::pin(check_queue_options(call, new)).await
        {
            job = Err(failure);
        }
        let job = match job {
            Ok(job) => job,
            Err(failure) if partial == Some(true) => {
                rejected.push((index, failure));
                continue;
            }
            Err(failure) => return Err(failure.in_entry("messages", index)),
        };
        deadlines.push(job.message.has_deadline());
        converted.push(job.message);
    }
    Box::pin(queues::create_for(call, &converted)).await?;
    call.core.drop_needless_delays(&call.caller(), &mut converted).await;
    let sent = call.core.send_each(&call.caller(), &topic, converted).await?;
    let is_ignored = deadlines.contains(&true) && call.core.ignores_deadlines(&topic).await;
    let results = sent.into_iter().zip(deadlines);
    let mut results: Vec<_> =
        results.map(|(sent, has_deadline)| answer(sent, has_deadline && is_ignored)).collect();
    for (index, failure) in rejected {
        results.insert(index.min(results.len()), failed(failure));
    }
    Ok(json(&SendAnswers { results }))
}

fn convert(
    call: &Call<'_>,
    ids: &MessageIds,
    now_ms: i64,
    topic: String,
    fields: Message,
) -> Result<NewJob, Failure> {
    let has_id = fields.message_id.is_some();
    let mut new = NewJob::new(fields, now_ms).map_err(Failure::invalid)?;
    let message = &mut new.message;
    message.topic = topic;
    if !has_id {
        message.message_id = ids.next(now_ms);
    }
    // A unique key that cannot be checked is refused, since its job might run twice.
    if !message.is_once {
        message.needs_key_check = message.user_properties.contains_key(UNIQUE_KEY);
        message.is_repeatable = !message.needs_key_check;
    }
    let trace = call.head.headers.get(TRACEPARENT).filter(|it| it.len() <= TRACEPARENT_BYTES_MAX);
    let trace_state = trace.and_then(|_| header(call, job::TRACESTATE));
    if let Some(state) = trace_state.filter(|it| it.len() <= TRACESTATE_BYTES_MAX) {
        // The header may have tabs between its entries, which no property can hold.
        let state = state.replace(char::is_control, " ");
        message.user_properties.entry(job::TRACESTATE.to_owned()).or_insert(state);
    }
    message.trace_context = trace.and_then(|it| it.to_str().ok()).unwrap_or_default().into();
    Ok(new)
}

fn answer(result: Result<SentMessage, Problem>, is_deadline_ignored: bool) -> SendAnswer {
    match result {
        Ok(sent) => SendAnswer {
            message_id: Some(sent.message_id),
            repeat: sent.is_repeat.then_some(true),
            tag: sent.first_tag,
            unchecked: sent.is_unchecked.then_some(true),
            recall_handle: sent.recall_handle,
            warnings: if is_deadline_ignored {
                Some(vec![IGNORED_DEADLINE.to_owned()])
            } else {
                None
            },
            error: None,
        },
        Err(problem) => failed(problem.into()),
    }
}

fn failed(failure: Failure) -> SendAnswer {
    SendAnswer { error: Some(failure.into_detail()), ..SendAnswer::default() }
}
