//! The status and the cancellation of a job.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde_json::Value;
use waybill_protocol::job::{JobName, JobStatus};

use super::body::parse;
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::routes::decode;
use super::wire::{Job, Progress};
use crate::limits::HTTP_STATUS_WAIT_MS;
use crate::messaging::Subscription;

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
    let wait_ms = call.query()?.get("waitMs").and_then(Value::as_u64).unwrap_or(0);
    if wait_ms > HTTP_STATUS_WAIT_MS {
        return Err(Failure::invalid(format!(
            "waitMs is at most {HTTP_STATUS_WAIT_MS}; repeat the call to wait longer"
        )));
    }
    let wait = Duration::from_millis(wait_ms);
    answer(
        call,
        call.core.job_status(&call.caller(), path.subscription(), path.name(), wait).await?,
    )
}

pub(super) async fn cancel(call: &Call<'_>) -> Reply {
    let path = JobPath::read(call)?;
    answer(call, call.core.cancel_job(&call.caller(), path.subscription(), path.name()).await?)
}

fn answer(call: &Call<'_>, status: JobStatus) -> Reply {
    let result = status.result.as_deref();
    let is_hidden = !call.core.shows_details(&call.caller(), &call.group()?);
    Ok(json(&Job {
        state: status.state,
        message_id: status.message_id,
        topic: decode(call.target.topic)?.into_owned(),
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
    }))
}
