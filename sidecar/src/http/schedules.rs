//! The calls about schedules.

use hyper::StatusCode;
use serde_json::Value;
use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::internal::job_queue::{
    OwnSettings, STARTED, TENANT, UNIQUE_KEY, UNIQUE_UNTIL, check_name,
};
use waybill_protocol::internal::schedules::{
    self, DEFAULT_TIMEZONE, Declaration, Declared, Definition, Expected, JobTemplate, Owner,
    PAGE_MAX, RefusalKind, ScheduleAnswer, ScheduleRequest,
};

use super::audit;
use super::body::{parse, parse_leniently};
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::message_ids::MessageIds;
use super::new_job::NewJob;
use super::routes::{ScheduleCall, decode};
use super::wire::{
    ChangedSchedule, DeclarationAnswer, DeclaredSchedules, Message, Schedule, ScheduleDeletion,
    ScheduleList, ScheduleRun, ScheduleSettings, ScheduledJob, SendAnswer,
};
use crate::backend::BackendError;
use crate::messaging::Problem;
use crate::messaging::schedules::ScheduleProblem;

const LIST_DEFAULT: u64 = 100;

pub(super) async fn answer(call: &Call<'_>, kind: ScheduleCall, ids: &MessageIds) -> Reply {
    let queue = queue_name(call.topic()?)?;
    let request = request(call, kind, ids)?;
    let asking =
        async { call.core.ask_schedules(&call.caller(), &queue, &request).await.map_err(failure) };
    let answer = match &request {
        _ if request.is_read() => asking.await?,
        // Every worker repeats its list, also during an outage, so only a change is an action.
        ScheduleRequest::Declare(_) => {
            let answer = asking.await?;
            let done = async { Ok(answer) };
            audit::record_as(call, &request.summary(), done, |answer| answer.changed).await?
        }
        _ => audit::record_as(call, &request.summary(), asking, |_| true).await?,
    };
    let ScheduleAnswer { schedules, next, changed, job_id, warnings } = answer;
    let changed_job = job_after_change(call, &queue, &request).await;
    let has_job = request.is_read() || changed_job.is_some();
    let mut schedules = schedules.into_iter().map(|mut one| {
        if let Some(job) = &changed_job {
            one.definition.job.clone_from(job);
        }
        to_wire(one, has_job)
    });
    Ok(match kind {
        ScheduleCall::List => json(&ScheduleList { schedules: schedules.collect(), next }),
        ScheduleCall::Declare => json(&DeclarationAnswer { warnings }),
        ScheduleCall::Delete => json(&ScheduleDeletion { deleted: changed }),
        ScheduleCall::Run => {
            let repeat = if changed { None } else { Some(true) };
            json(&SendAnswer { message_id: job_id, repeat, ..SendAnswer::default() })
        }
        ScheduleCall::Get => json(&schedules.next().ok_or(Problem::Defect)?),
        ScheduleCall::Put | ScheduleCall::Pause | ScheduleCall::Resume => {
            let schedule = schedules.next().ok_or(Problem::Defect)?;
            json(&ChangedSchedule { schedule, unchanged: if changed { None } else { Some(true) } })
        }
    })
}

/// Returns the job for the answer to a change, if the caller has stated it or may read it.
///
/// The broker leaves it out, because a change takes only the permission to send.
async fn job_after_change(
    call: &Call<'_>,
    queue: &str,
    change: &ScheduleRequest,
) -> Option<JobTemplate> {
    let name = match change {
        ScheduleRequest::Put { schedule, .. } => return Some(schedule.definition.job.clone()),
        ScheduleRequest::Pause { name, .. } => name.clone(),
        _ => return None,
    };
    let caller = call.caller();
    if !call.core.shows_schedules(&caller, queue) {
        return None;
    }
    let read = ScheduleRequest::Get { name };
    // The change has succeeded, whatever becomes of this read.
    let answer = Box::pin(call.core.ask_schedules(&caller, queue, &read)).await.ok()?;
    answer.schedules.into_iter().next().map(|schedule| schedule.definition.job)
}

fn request(
    call: &Call<'_>,
    kind: ScheduleCall,
    ids: &MessageIds,
) -> Result<ScheduleRequest, Failure> {
    let name = decode(call.target.id)?.into_owned();
    let query = call.query()?;
    Ok(match kind {
        ScheduleCall::List => {
            let max = query.get("max").and_then(Value::as_u64).unwrap_or(LIST_DEFAULT);
            let max = usize::try_from(max).ok().filter(|max| (1..=PAGE_MAX).contains(max));
            let wrong = || Failure::invalid(format!("max must be from 1 to {PAGE_MAX}"));
            let after = query.get("cursor").and_then(Value::as_str).map(str::to_owned);
            ScheduleRequest::List { after, max: max.ok_or_else(wrong)? }
        }
        ScheduleCall::Get => ScheduleRequest::Get { name },
        ScheduleCall::Put => {
            let schedule = Box::new(declared(call, name, parse_leniently(&call.body)?)?);
            let expected = match query.get("exists").and_then(Value::as_bool) {
                None => Expected::Any,
                Some(true) => Expected::Present,
                Some(false) => Expected::Absent,
            };
            ScheduleRequest::Put { schedule, expected }
        }
        ScheduleCall::Pause => ScheduleRequest::Pause { name, paused: true },
        ScheduleCall::Resume => ScheduleRequest::Pause { name, paused: false },
        ScheduleCall::Run => {
            let ScheduleRun { message_id } = parse(&call.body)?;
            let id = message_id.unwrap_or_else(|| ids.next(call.core.clock.now_ms()));
            ScheduleRequest::Run { name, id }
        }
        ScheduleCall::Delete => {
            ScheduleRequest::Delete { name, force: query.get("force") == Some(&Value::Bool(true)) }
        }
        ScheduleCall::Declare => ScheduleRequest::Declare(declaration(call)?),
    })
}

fn declaration(call: &Call<'_>) -> Result<Declaration, Failure> {
    let DeclaredSchedules { schedules: stated, start, tick, worker, leave } = parse(&call.body)?;
    let is_leaving = leave == Some(true);
    if is_leaving && (worker.as_deref().is_none_or(str::is_empty) || !stated.is_empty()) {
        return Err(Failure::invalid("leave needs the name of the worker, and an empty list"));
    }
    let mut schedules = Vec::new();
    for (index, one) in stated.into_iter().enumerate() {
        if one.settings.paused.is_some() {
            return Err(Failure::invalid("a schedule in code has no field paused; leave it out"));
        }
        let converted = declared(call, one.name, one.settings);
        let mut schedule = converted.map_err(|failure| failure.in_entry("schedules", index))?;
        if let Some(target) = one.queue {
            schedule.definition.target = Some(queue_name(call.other_topic(&target)?)?);
        }
        schedules.push(schedule);
    }
    let tick = tick.map(|tick| (tick.schedule, tick.at));
    let is_start = start == Some(true);
    Ok(Declaration { owner: Owner::Code, schedules, is_start, tick, worker, is_leaving })
}

fn declared(
    call: &Call<'_>,
    name: String,
    settings: ScheduleSettings,
) -> Result<Declared, Failure> {
    let ScheduleSettings { cron, timezone, overlap, missed, paused, job } = settings;
    let definition = Definition {
        cron,
        timezone: timezone.unwrap_or_else(|| DEFAULT_TIMEZONE.to_owned()),
        overlap: overlap.unwrap_or_default(),
        missed: missed.unwrap_or_default(),
        job: template(job.unwrap_or_default(), call.core.clock.now_ms())?,
        target: None,
    };
    let sidecar_timeout_ms = Some(call.core.config.get().renew_max_time_ms);
    Ok(Declared { name, definition, paused, sidecar_timeout_ms })
}

/// Interprets a job as a send does, except for the times that count from each send.
fn template(mut job: Message, now_ms: i64) -> Result<JobTemplate, Failure> {
    if job.message_id.is_some() || job.once.is_some() || job.lite_topic.is_some() {
        return Err(Failure::invalid(
            "a schedule gives each job an id; leave out messageId, once and liteTopic",
        ));
    }
    NewJob::new(job.clone(), now_ms).map_err(Failure::invalid)?;
    let mut template = JobTemplate {
        delay_ms: job.delay_ms.take(),
        deliver_at: job.deliver_at.take(),
        expire_after_ms: job.expire_after_ms.take(),
        tag: job.tag.take(),
        keys: job.keys.take().unwrap_or_default(),
        message_group: job.message_group.take(),
        priority: job.priority,
        ..JobTemplate::default()
    };
    let has_body = job.body.is_some() || job.body_base64.is_some();
    let message = NewJob::new(job, now_ms).map_err(Failure::invalid)?.message;
    if has_body {
        template.set_body(&message.body);
    }
    template.properties = message.user_properties.into_iter().collect();
    Ok(template)
}

fn to_wire(schedule: schedules::Schedule, has_job: bool) -> Schedule {
    let schedules::Schedule { name, definition, owner, paused, next, last_job, error } = schedule;
    let Definition { cron, timezone, overlap, missed, job, target } = definition;
    let job = if has_job { Some(to_message(job)) } else { None };
    let last_job = last_job.map(|job| ScheduledJob {
        message_id: job.message_id,
        tick: job.tick,
        state: job.state,
    });
    Schedule {
        name,
        cron,
        timezone,
        overlap,
        missed,
        owner,
        paused,
        next,
        job,
        last_job,
        error,
        sends_to: target,
    }
}

/// Reads the job of a schedule that a sidecar has returned.
///
/// # Errors
/// It is no job that a schedule can have.
pub fn from_message(job: Message) -> Result<JobTemplate, String> {
    // A deadline of the job may have passed since it was stated.
    template(job, 0).map_err(|failure| failure.into_detail().message)
}

/// Returns a schedule's job as a send states it, so that a `PUT` of the answer changes nothing.
#[must_use]
pub fn to_message(mut job: JobTemplate) -> Message {
    let tenant = job.properties.remove(TENANT);
    let unique_key = job.properties.remove(UNIQUE_KEY);
    let own = OwnSettings::take(&mut job.properties);
    let mut unique_until = None;
    if unique_key.is_some() && job.properties.get(UNIQUE_UNTIL).is_some_and(|end| end == STARTED) {
        unique_until = job.properties.remove(UNIQUE_UNTIL);
    }
    let mut expire_at: Option<u64> = None;
    if job.expire_after_ms.is_none() {
        expire_at = job.properties.remove(DEADLINE).and_then(|time| time.parse().ok());
    }
    Message {
        body: job.body,
        body_base64: job.body_base64,
        tag: job.tag,
        keys: Some(job.keys).filter(|keys| !keys.is_empty()),
        properties: Some(job.properties).filter(|all| !all.is_empty()).map(FromIterator::from_iter),
        message_group: job.message_group,
        priority: job.priority,
        delay_ms: job.delay_ms,
        deliver_at: job.deliver_at,
        expire_after_ms: job.expire_after_ms,
        expire_at,
        tenant,
        unique_key,
        unique_until,
        retries: own.retries.map(i64::unsigned_abs),
        retry_delay_ms: own.retry_delay_ms.map(i64::unsigned_abs),
        max_retry_delay_ms: own.max_retry_delay_ms.map(i64::unsigned_abs),
        retry_jitter_percent: own.retry_jitter_percent.map(i64::unsigned_abs),
        job_timeout_ms: own.job_timeout_ms.map(i64::unsigned_abs),
        ..Message::default()
    }
}

fn queue_name(name: String) -> Result<String, Failure> {
    check_name(&name).map_err(|why| Failure::new(StatusCode::BAD_REQUEST, "ILLEGAL_TOPIC", why))?;
    Ok(name)
}

fn failure(problem: ScheduleProblem) -> Failure {
    let (kind, text) = match problem {
        ScheduleProblem::Refused(kind, text) => (kind, text),
        ScheduleProblem::Other(problem) => return problem.into(),
    };
    match kind {
        RefusalKind::Invalid => Failure::new(StatusCode::BAD_REQUEST, "INVALID_SCHEDULE", text),
        RefusalKind::NotFound => Failure::new(StatusCode::NOT_FOUND, "SCHEDULE_NOT_FOUND", text),
        RefusalKind::Conflict => Failure::new(StatusCode::CONFLICT, "SCHEDULE_CONFLICT", text),
        RefusalKind::TooMany => Failure::new(StatusCode::CONFLICT, "TOO_MANY_SCHEDULES", text),
        RefusalKind::QueueFull => Problem::Backend(BackendError::TopicFull(text)).into(),
    }
}
