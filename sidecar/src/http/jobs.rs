//! The status, the cancellation and the recall of a job.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde_json::Value;
use waybill_protocol::job::{self, JobName, JobRecord};
use waybill_protocol::message::StoredMessage;

use super::audit;
use super::body::parse;
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::receive::add_content;
use super::routes::decode;
use super::waits::displaceable;
use super::wire::{
    Attempt, AwaitedJoin, Job, JobMessage, Progress, Recall, RecallAnswer, ReceivedMessage,
};
use crate::limits::HTTP_STATUS_WAIT_MS;
use crate::messaging::{StatusOptions, Subscription};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

/// The names in the path of a call.
struct JobPath {
    group: String,
    topic: String,
    name: String,
    is_key: bool,
}

impl JobPath {
    fn read(call: &Call<'_>) -> Result<Self, Failure> {
        let NoFields {} = parse(&call.body)?;
        let key = call.target.key;
        let name = decode(key.unwrap_or(call.target.id))?.into_owned();
        Ok(Self { group: call.group()?, topic: call.topic()?, name, is_key: key.is_some() })
    }

    fn subscription(&self) -> Subscription<'_> {
        Subscription { group: &self.group, topic: &self.topic }
    }

    fn name(&self) -> JobName<'_> {
        if self.is_key { JobName::Key(&self.name) } else { JobName::Id(&self.name) }
    }
}

pub(super) async fn status(call: &Call<'_>) -> Reply {
    let path = JobPath::read(call)?;
    let query = call.query()?;
    let with_message = includes_message(query.get("include"))?;
    let wait = wait(query.get("waitMs").and_then(Value::as_u64))?;
    let options = StatusOptions { wait, with_message };
    let caller = call.caller();
    let asking = Box::pin(call.core.job_status(&caller, path.subscription(), path.name(), options));
    answer(call, displaceable(call, !wait.is_zero(), asking).await?)
}

pub(super) async fn cancel(call: &Call<'_>) -> Reply {
    let path = JobPath::read(call)?;
    let cancelling =
        async { Ok(call.core.cancel_job(&call.caller(), path.subscription(), path.name()).await?) };
    answer(call, audit::record(call, cancelling, |_| true).await?)
}

pub(super) async fn recall(call: &Call<'_>) -> Reply {
    let Recall { recall_handle } = parse(&call.body)?;
    let message_id = call.core.recall(&call.caller(), &call.topic()?, &recall_handle).await?;
    Ok(json(&RecallAnswer { message_id }))
}

pub(super) fn wait(wait_ms: Option<u64>) -> Result<Duration, Failure> {
    if wait_ms > Some(HTTP_STATUS_WAIT_MS) {
        return Err(Failure::invalid(format!(
            "waitMs is at most {HTTP_STATUS_WAIT_MS}; repeat the call to wait longer"
        )));
    }
    Ok(Duration::from_millis(wait_ms.unwrap_or(0)))
}

/// Reads the parameter `include`.
pub(super) fn includes_message(include: Option<&Value>) -> Result<bool, Failure> {
    if include.is_some_and(|part| part != "message") {
        return Err(Failure::invalid("include can only be message"));
    }
    Ok(include.is_some())
}

pub(super) fn take_message(call: &Call<'_>, job: &mut JobRecord) -> Option<JobMessage> {
    let stored = StoredMessage::decode(&mut job.stored_message.take()?).ok()?;
    Some(message(&stored, call.core.body_max()))
}

fn answer(call: &Call<'_>, mut job: JobRecord) -> Reply {
    let message = take_message(call, &mut job);
    let is_hidden = !call.core.shows_details(&call.caller(), &call.group()?);
    Ok(json(&Job { message, ..to_wire(job, &decode(call.target.topic)?, is_hidden) }))
}

/// `topic` is the caller's name for it, without the namespace.
pub(super) fn to_wire(job: JobRecord, topic: &str, is_hidden: bool) -> Job {
    let JobRecord { status, snoozed, waits_for, tag, cause, history, key_held_by, .. } = job;
    let result = status.result.as_deref();
    Job {
        state: status.state,
        snoozed: snoozed.then_some(true),
        unknown_since: job.unknown_since,
        waits_for: Some(Vec::from_iter(waits_for.into_iter().map(awaited)))
            .filter(|joins| !joins.is_empty()),
        cause,
        history: (!history.is_empty()).then(|| history.into_iter().map(attempt).collect()),
        key_held_by: Some(key_held_by).filter(|groups| !groups.is_empty()),
        message: None,
        message_id: status.message_id,
        topic: topic.to_owned(),
        tag,
        tenant: job.tenant,
        keys: status.keys,
        attempts: status.attempts,
        broker: status.broker,
        queue_id: status.queue_id,
        offset: status.offset,
        stored_at: status.stored_at,
        started_at: status.started_at,
        next_at: status.next_at,
        ended_at: status.ended_at,
        reason: status.reason,
        worker: status.worker,
        progress: status.progress.map(|progress| Progress {
            fraction: progress.fraction,
            text: Some(progress.text).filter(|text| !text.is_empty()),
        }),
        error: status.error,
        checkpoint: status.checkpoint,
        result: result.and_then(|bytes| str::from_utf8(bytes).ok()).map(str::to_owned),
        result_base64: result.map(|bytes| BASE64_STANDARD.encode(bytes)),
        other_unfinished: status.other_unfinished,
        details_hidden: is_hidden.then_some(true),
    }
}

fn awaited(job::AwaitedJoin { name, queue, count, ended }: job::AwaitedJoin) -> AwaitedJoin {
    AwaitedJoin { name, queue, count, ended }
}

fn attempt(job::Attempt { attempt, worker, started_at, ended_at, error }: job::Attempt) -> Attempt {
    Attempt { attempt, worker, started_at, ended_at, error }
}

pub(super) fn message(stored: &StoredMessage, body_max: usize) -> JobMessage {
    let mut sent = ReceivedMessage::default();
    add_content(&mut sent, stored, body_max);
    JobMessage {
        body: sent.body,
        body_base64: sent.body_base64,
        body_error: sent.body_error,
        tag: sent.tag,
        properties: sent.properties.into_iter().collect(),
        message_group: sent.message_group,
        priority: sent.priority,
        traceparent: sent.traceparent,
    }
}
