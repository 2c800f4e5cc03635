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
const IGNORED_UNIQUE_KEY: &str = "the unique key has no effect: this topic is not a job queue; \
    create one with waybill queue create";
const IGNORED_SETTINGS: &str = "the job's own retries and timeout have no effect: this topic is \
    not a job queue; create one with waybill queue create";

/// The options of a job that a topic may ignore.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Options {
    deadline: bool,
    unique_key: bool,
    own_settings: bool,
}

impl Options {
    fn of(job: &NewJob) -> Self {
        Self {
            deadline: job.message.has_deadline(),
            unique_key: job.has_unique_key,
            own_settings: !own_settings(&job.message).is_empty(),
        }
    }

    /// Returns the options among those of `jobs` that have no effect.
    async fn ignored(call: &Call<'_>, topic: &str, jobs: &[Self]) -> Self {
        let has_deadline = jobs.iter().any(|job| job.deadline);
        let has_unique_key = jobs.iter().any(|job| job.unique_key);
        Self {
            deadline: has_deadline && call.core.ignores_deadlines(topic).await,
            unique_key: has_unique_key && call.core.ignores_unique_keys(topic).await,
            own_settings: jobs.iter().any(|job| job.own_settings)
                && call.core.ignores_own_settings(topic).await,
        }
    }

    fn warnings(self, ignored: Self) -> Vec<String> {
        let deadline = (self.deadline && ignored.deadline).then_some(IGNORED_DEADLINE);
        let unique_key = (self.unique_key && ignored.unique_key).then_some(IGNORED_UNIQUE_KEY);
        let mut warnings: Vec<_> =
            deadline.into_iter().chain(unique_key).map(str::to_owned).collect();
        if self.own_settings && ignored.own_settings {
            warnings.push(IGNORED_SETTINGS.to_owned());
        }
        warnings
    }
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
    let options = Options::of(&job);
    Box::pin(queues::create_for(call, std::slice::from_ref(&job.message))).await?;
    if options.own_settings {
        Box::pin(check_timeout(call, &job.message)).await?;
    }
    let mut one = vec![job.message];
    if one.iter().any(|it| it.due_ms.is_some()) {
        Box::pin(call.core.drop_needless_delays(&call.caller(), &mut one)).await;
    }
    let sent = call.core.send(&call.caller(), one).await?.pop().ok_or(Problem::Defect)??;
    let mut warnings = Vec::new();
    if options != Options::default() {
        let ignored = Box::pin(Options::ignored(call, &call.topic()?, &[options])).await;
        warnings = options.warnings(ignored);
    }
    Ok(json(&answer(Ok(sent), warnings)))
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
    let mut options = Vec::with_capacity(messages.len());
    let now_ms = call.core.clock.now_ms();
    for (index, message) in messages.into_iter().enumerate() {
        let mut job = match malformed.get(&index) {
            Some(error) => Err(explain(error)),
            None => convert(call, ids, now_ms, topic.clone(), message),
        };
        let stated = job.as_ref().map(Options::of).unwrap_or_default();
        if stated.own_settings
            && let Ok(new) = &job
            && let Err(failure) = Box::pin(check_timeout(call, &new.message)).await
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
        options.push(stated);
        converted.push(job.message);
    }
    Box::pin(queues::create_for(call, &converted)).await?;
    call.core.drop_needless_delays(&call.caller(), &mut converted).await;
    let sent = call.core.send_each(&call.caller(), &topic, converted).await?;
    let ignored = Options::ignored(call, &topic, &options).await;
    let results =
        sent.into_iter().zip(options).map(|(sent, it)| answer(sent, it.warnings(ignored)));
    let mut results: Vec<_> = results.collect();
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

fn answer(result: Result<SentMessage, Problem>, warnings: Vec<String>) -> SendAnswer {
    match result {
        Ok(sent) => SendAnswer {
            message_id: Some(sent.message_id),
            repeat: sent.is_repeat.then_some(true),
            tag: sent.first_tag,
            unchecked: sent.is_unchecked.then_some(true),
            recall_handle: sent.recall_handle,
            warnings: (!warnings.is_empty()).then_some(warnings),
            error: None,
        },
        Err(problem) => failed(problem.into()),
    }
}

fn failed(failure: Failure) -> SendAnswer {
    SendAnswer { error: Some(failure.into_detail()), ..SendAnswer::default() }
}
