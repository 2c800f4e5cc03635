//! Sends: one message, a list, or the body of the request as it is.

use hyper::header::{AUTHORIZATION, HeaderName, PROXY_AUTHORIZATION};
use serde_json::Value;
use waybill_protocol::job;

use super::body::{explain, parse_leniently};
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::message_ids::MessageIds;
use super::new_job::NewJob;
use super::wire::{Message, Messages, SendAnswer, SendAnswers};
use crate::messaging::new_message::TRACESTATE_BYTES_MAX;
use crate::messaging::{IGNORED_DEADLINE, Problem, SentMessage, rules};

const TRACEPARENT: HeaderName = HeaderName::from_static(job::TRACEPARENT);
/// A valid trace context has 55 bytes, and its standard says to ignore an invalid one.
const TRACEPARENT_BYTES_MAX: usize = 128;

pub(super) async fn one(call: &Call<'_>, ids: &MessageIds) -> Reply {
    // Lists have a path of their own only so that generated clients get one type for each call.
    let fields = call.body.trim_ascii_start().get(1..).unwrap_or_default();
    if fields.trim_ascii_start().starts_with(b"\"messages\"") {
        return Box::pin(list(call, ids)).await;
    }
    store(call, convert(call, ids, call.topic()?, parse_leniently(&call.body)?)?).await
}

pub(super) async fn raw(call: &Call<'_>, ids: &MessageIds) -> Reply {
    let mut query = call.query()?;
    let kept = query.remove("headers").unwrap_or_default();
    let fields = serde_json::from_value(query.into()).map_err(|error| explain(&error))?;
    let NewJob { mut message, warnings } = convert(call, ids, call.topic()?, fields)?;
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
    store(call, NewJob { message, warnings }).await
}

/// Returns the lines of a header as one value, unless that is empty.
fn header(call: &Call<'_>, name: &str) -> Option<String> {
    let lines = call.head.headers.get_all(name).iter();
    let lines: Vec<_> = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    Some(lines.join(",").replace('\t', " ")).filter(|value| !value.is_empty())
}

async fn store(call: &Call<'_>, NewJob { message, mut warnings }: NewJob) -> Reply {
    let (has_deadline, mut one) = (message.has_deadline(), vec![message]);
    if one.iter().any(|it| it.due_ms.is_some()) {
        Box::pin(call.core.drop_needless_delays(&call.caller(), &mut one)).await;
    }
    let sent = call.core.send(&call.caller(), one).await?.pop().ok_or(Problem::Defect)??;
    if has_deadline && Box::pin(call.core.ignores_deadlines(&call.topic()?)).await {
        warnings.push(IGNORED_DEADLINE.to_owned());
    }
    Ok(json(&answer(Ok(sent), warnings)))
}

pub(super) async fn list(call: &Call<'_>, ids: &MessageIds) -> Reply {
    let topic = call.topic()?;
    // Each message gets a copy of the name.
    rules::topic(&topic)?;
    let Messages { messages } = parse_leniently(&call.body)?;
    let mut converted = Vec::with_capacity(messages.len());
    let mut remarks = Vec::with_capacity(messages.len());
    for (index, message) in messages.into_iter().enumerate() {
        let job = convert(call, ids, topic.clone(), message);
        let job = job.map_err(|failure| failure.in_entry("messages", index))?;
        remarks.push((job.message.has_deadline(), job.warnings));
        converted.push(job.message);
    }
    call.core.drop_needless_delays(&call.caller(), &mut converted).await;
    let sent = call.core.send_each(&call.caller(), &topic, converted).await?;
    let is_ignored = remarks.iter().any(|it| it.0) && call.core.ignores_deadlines(&topic).await;
    let results = sent.into_iter().zip(remarks).map(|(result, (has_deadline, mut warnings))| {
        warnings.extend((has_deadline && is_ignored).then(|| IGNORED_DEADLINE.to_owned()));
        answer(result, warnings)
    });
    Ok(json(&SendAnswers { results: results.collect() }))
}

fn convert(
    call: &Call<'_>,
    ids: &MessageIds,
    topic: String,
    fields: Message,
) -> Result<NewJob, Failure> {
    let now_ms = call.core.clock.now_ms();
    let copied = (!fields.copied_fields.is_empty()).then(|| fields.copied_fields.join(", "));
    let mut new = NewJob::new(fields, now_ms).map_err(Failure::invalid)?;
    if let Some(names) = copied {
        new.warnings.push(format!("{names}: no effect; the job is a copy, with a new messageId"));
    }
    let message = &mut new.message;
    message.topic = topic;
    if message.message_id.is_empty() {
        message.message_id = ids.next(now_ms);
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

fn answer(result: Result<SentMessage, Problem>, warnings: Vec<String>) -> SendAnswer {
    match result {
        Ok(sent) => SendAnswer {
            message_id: Some(sent.message_id),
            repeat: sent.is_repeat.then_some(true),
            unchecked: sent.is_unchecked.then_some(true),
            recall_handle: sent.recall_handle,
            warnings: (!warnings.is_empty()).then_some(warnings),
            error: None,
        },
        Err(problem) => SendAnswer {
            error: Some(Failure::from(problem).into_detail()),
            ..SendAnswer::default()
        },
    }
}
