//! Sends: one message, a list, or the body of the request as it is.

use hyper::header::{AUTHORIZATION, HeaderName, PROXY_AUTHORIZATION};
use serde_json::Value;
use waybill_protocol::expiry::{DEADLINE, parse_deadline};
use waybill_protocol::job;

use super::body::{explain, parse, signed, text_or_base64};
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::message_ids::MessageIds;
use super::wire::{Message, Messages, SendAnswer, SendAnswers};
use crate::messaging::new_message::TRACESTATE_BYTES_MAX;
use crate::messaging::{NewMessage, Problem, SentMessage, rules};

const TRACEPARENT: HeaderName = HeaderName::from_static(job::TRACEPARENT);
/// A valid trace context has 55 bytes, and its standard says to ignore an invalid one.
const TRACEPARENT_BYTES_MAX: usize = 128;

pub(super) async fn one(call: &Call<'_>, ids: &MessageIds) -> Reply {
    // Lists have a path of their own only so that generated clients get one type for each call.
    let fields = call.body.trim_ascii_start().get(1..).unwrap_or_default();
    if fields.trim_ascii_start().starts_with(b"\"messages\"") {
        return Box::pin(list(call, ids)).await;
    }
    store(call, vec![convert(call, ids, call.topic()?, parse(&call.body)?)?]).await
}

pub(super) async fn raw(call: &Call<'_>, ids: &MessageIds) -> Reply {
    let mut query = call.query()?;
    let kept = query.remove("headers").unwrap_or_default();
    let fields = serde_json::from_value(query.into()).map_err(|error| explain(&error))?;
    let mut message = convert(call, ids, call.topic()?, fields)?;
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
    store(call, vec![NewMessage { body: call.body.clone(), ..message }]).await
}

/// Returns the lines of a header as one value, unless that is empty.
fn header(call: &Call<'_>, name: &str) -> Option<String> {
    let lines = call.head.headers.get_all(name).iter();
    let lines: Vec<_> = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    Some(lines.join(",").replace('\t', " ")).filter(|value| !value.is_empty())
}

async fn store(call: &Call<'_>, one: Vec<NewMessage>) -> Reply {
    let sent = call.core.send(&call.caller(), one).await?.pop().ok_or(Problem::Defect)??;
    Ok(json(&answer(Ok(sent))))
}

pub(super) async fn list(call: &Call<'_>, ids: &MessageIds) -> Reply {
    let topic = call.topic()?;
    // Each message gets a copy of the name.
    rules::topic(&topic)?;
    let Messages { messages } = parse(&call.body)?;
    let mut converted = Vec::with_capacity(messages.len());
    for (index, message) in messages.into_iter().enumerate() {
        let message = convert(call, ids, topic.clone(), message);
        converted.push(message.map_err(|failure| failure.in_entry("messages", index))?);
    }
    let results = call.core.send_each(&call.caller(), &topic, converted).await?;
    Ok(json(&SendAnswers { results: results.into_iter().map(answer).collect() }))
}

fn convert(
    call: &Call<'_>,
    ids: &MessageIds,
    topic: String,
    message: Message,
) -> Result<NewMessage, Failure> {
    let now_ms = call.core.clock.now_ms();
    let due_ms = time(now_ms, ("delayMs", message.delay_ms), ("deliverAt", message.deliver_at))?;
    let after = ("expireAfterMs", message.expire_after_ms);
    let mut user_properties = message.properties.unwrap_or_default();
    if let Some(deadline) =
        time(due_ms.unwrap_or(0).max(now_ms), after, ("expireAt", message.expire_at))?
    {
        user_properties.insert(DEADLINE.to_owned(), deadline.to_string());
    }
    if user_properties.get(DEADLINE).is_some_and(|value| parse_deadline(value).is_none()) {
        return Err(Failure::invalid("WAYBILL_DEADLINE is not a time in milliseconds since 1970"));
    }
    // The stored form would drop the priority, and split the key.
    if message.priority.is_some() && message.message_group.is_some() {
        return Err(Failure::both("priority", "messageGroup"));
    }
    let keys = message.keys.unwrap_or_default();
    if keys.iter().any(|key| key.is_empty() || key.contains(' ')) {
        return Err(Failure::invalid("a key cannot be empty or contain a space"));
    }
    let trace = call.head.headers.get(TRACEPARENT).filter(|it| it.len() <= TRACEPARENT_BYTES_MAX);
    let trace_state = trace.and_then(|_| header(call, job::TRACESTATE));
    if let Some(state) = trace_state.filter(|it| it.len() <= TRACESTATE_BYTES_MAX) {
        // The header may have tabs between its entries, which no property can hold.
        let state = state.replace(char::is_control, " ");
        user_properties.entry(job::TRACESTATE.to_owned()).or_insert(state);
    }
    Ok(NewMessage {
        topic,
        message_id: message.message_id.unwrap_or_else(|| ids.next(now_ms)),
        body: text_or_base64("body", message.body, message.body_base64)?.unwrap_or_default(),
        user_properties,
        tag: message.tag.unwrap_or_default(),
        keys,
        message_group: message.message_group.unwrap_or_default(),
        lite_topic: message.lite_topic.unwrap_or_default(),
        priority: message.priority,
        due_ms,
        trace_context: trace.and_then(|it| it.to_str().ok()).unwrap_or_default().to_owned(),
        ..NewMessage::default()
    })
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

fn answer(result: Result<SentMessage, Problem>) -> SendAnswer {
    match result {
        Ok(sent) => SendAnswer {
            message_id: Some(sent.message_id),
            repeat: sent.is_repeat.then_some(true),
            unchecked: sent.is_unchecked.then_some(true),
            recall_handle: sent.recall_handle,
            error: None,
        },
        Err(problem) => SendAnswer {
            error: Some(Failure::from(problem).into_detail()),
            ..SendAnswer::default()
        },
    }
}
