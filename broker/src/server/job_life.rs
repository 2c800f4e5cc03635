//! The reports of workers, and the statuses, lists and counts that callers ask for.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use waybill_protocol::internal::jobs::{
    HandleAnswer, HandleAnswers, HandleReport, HandleReports, IDS_MAX, JobFilter, JobPage,
    PageQuery, SEEN, StatusesQuery,
};
use waybill_protocol::internal::sessions::StopReason;
use waybill_protocol::job::{
    JobList, JobName, JobState, Report, ReportAnswer, WAIT_MS_MAX, WITH_MESSAGE, WITH_TENANT,
};
use waybill_protocol::remoting::Command;

use super::ack::refused;
use super::job_memory::{charge_wait, encode, payload_bytes};
use super::jobs::names;
use super::{HandlerResult, ok, ok_json, optional_number, required_field, required_number};
use crate::core::inspect::job_status::StatusQuery;
use crate::core::workers::SignOfWork;
use crate::core::{DeliveryRef, Effect, WorkerReport};
use crate::error::BrokerError;
use crate::limits::BATCH_BODY_BYTES_MAX;
use crate::{Broker, Peer};

/// The most reports of one request, as many as one call of a sidecar has.
const REPORTS_MAX: usize = 4_096;

/// Drops `applying` once the reports are in effect in memory, or have failed.
pub(super) async fn report(
    broker: &Broker,
    command: &Command,
    applying: Option<oneshot::Sender<()>>,
) -> HandlerResult {
    let HandleReports { entries } = command.json()?;
    if entries.len() > REPORTS_MAX {
        let reason =
            format!("{} reports in one request, the limit is {REPORTS_MAX}", entries.len());
        return Err(BrokerError::InvalidParameter(reason));
    }
    let mut reports = Vec::with_capacity(entries.len());
    for HandleReport { queue_id, offset, pop_time, handle_ms, report, cause } in entries {
        let delivery = DeliveryRef { queue: queue_id, offset, pop_time_ms: pop_time };
        let handle_ms = handle_ms.filter(|ms| *ms > 0);
        reports.push(WorkerReport { delivery, report, handle_ms, cause });
    }
    if reports.iter().any(|said| !said.cause.is_plain()) {
        let (group, topic) = names(command)?;
        broker.core().settle.fail_hopeless(group, topic, &mut reports)?;
    }
    broker.record_work(command, reports.iter().map(|it| (it.delivery, SignOfWork::Report)));
    let shift_ms = broker.core().state.date_shift();
    let answer = |effect| answer_to(effect, shift_ms);
    let effects = apply(broker, command, &reports, applying).await?;
    Ok(ok_json(&HandleAnswers { entries: effects.into_iter().map(answer).collect() }))
}

fn answer_to(effect: Result<Effect, BrokerError>, shift_ms: i64) -> HandleAnswer {
    match effect {
        Ok(Effect::Changed { pop_time_ms, invisible_ms }) => {
            let report = ReportAnswer {
                invisible_time: Some(invisible_ms),
                until: Some(pop_time_ms + invisible_ms + shift_ms),
                ..ReportAnswer::default()
            };
            HandleAnswer { report, stop: None }
        }
        Ok(Effect::Ended | Effect::Repeat) => HandleAnswer::default(),
        Ok(effect @ Effect::TooLate(refusal)) => rejection(&refused(&effect), Some(refusal.reason)),
        Ok(effect) => rejection(&refused(&effect), Some(StopReason::Lost)),
        Err(error) => rejection(&error, None),
    }
}

fn rejection(error: &BrokerError, stop: Option<StopReason>) -> HandleAnswer {
    let report =
        ReportAnswer { code: error.code(), remark: error.to_string(), ..ReportAnswer::default() };
    HandleAnswer { report, stop }
}

pub(super) async fn note_error(broker: &Broker, command: &Command) -> HandlerResult {
    let delivery = DeliveryRef {
        queue: required_number(command, "queueId")?,
        offset: required_number(command, "offset")?,
        pop_time_ms: required_number(command, "popTime")?,
    };
    let error = Some(String::from_utf8_lossy(&command.body).into_owned());
    let reports = [WorkerReport::new(delivery, Report { error, ..Report::default() })];
    match apply(broker, command, &reports, None).await?.pop().transpose()? {
        None | Some(Effect::Changed { .. } | Effect::Ended | Effect::Repeat) => Ok(ok()),
        Some(effect) => Err(refused(&effect)),
    }
}

/// Applies one report of a request whose header names group and topic.
pub(super) async fn report_one(
    broker: &Broker,
    command: &Command,
    report: WorkerReport,
) -> HandleAnswer {
    let effects = apply(broker, command, &[report], None).await;
    let effect = effects.and_then(|mut effects| effects.pop().unwrap_or(Ok(Effect::Unknown)));
    answer_to(effect, broker.core().state.date_shift())
}

async fn apply(
    broker: &Broker,
    command: &Command,
    reports: &[WorkerReport],
    applying: Option<oneshot::Sender<()>>,
) -> Result<Vec<Result<Effect, BrokerError>>, BrokerError> {
    let group = required_field(command, "consumerGroup")?;
    let core = broker.core();
    let topic = required_field(command, "topic")?;
    // Only the caller knows its time limit, so one that allows no wait is answered at once.
    let allowed = wait(command)?;
    let paced_from = (!allowed.is_zero()).then(Instant::now);
    let ends = reports.iter().filter(|it| it.report.outcome.ends_delivery());
    core.settle.end_session_jobs((group, topic), ends.map(|it| it.delivery));
    let effects = core.settle.report(group, topic, reports, Some(&*core.inspect), applying).await?;
    if let Some(began) = paced_from {
        Box::pin(core.settle.pace_answer(began, allowed, &effects)).await;
    }
    Ok(effects)
}

pub(super) async fn status(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let name = match (command.ext.get("messageId"), command.ext.get("key")) {
        (Some(id), None) if !id.is_empty() => JobName::Id(id),
        (None, Some(key)) if !key.is_empty() => JobName::Key(key),
        _ => return Err(BrokerError::InvalidParameter("name the job by messageId or key".into())),
    };
    let query = StatusQuery {
        group: required_field(command, "consumerGroup")?,
        topic: required_field(command, "topic")?,
        name,
        wait: wait(command)?,
        seen: command.ext.get(SEEN),
        waits_at: broker.waiting_sidecar(peer, command),
        with_message: command.ext.get(WITH_MESSAGE) == Some("true"),
    };
    let _memory = charge_wait(query.topic, query.wait)?;
    let core = broker.core();
    let mut job = core.inspect.job_status(&query, broker, &peer.closed).await?;
    if command.ext.get(WITH_TENANT) == Some("true") {
        job.tenant = core.inspect.tenant_of(query.group, &job.status).await?;
    }
    encode(query.topic, &job, payload_bytes(&job)).await
}

pub(super) async fn list(broker: &Broker, command: &Command) -> HandlerResult {
    let word = required_field(command, "state")?;
    let unknown = || BrokerError::InvalidParameter(format!("{word:?} is no state of a job"));
    let state = Some(JobState::of_word(word).ok_or_else(unknown)?);
    let filter = JobFilter { state, ..JobFilter::default() };
    let query = PageQuery { filter, max: required_number(command, "max")?, ..PageQuery::default() };
    let names = (required_field(command, "consumerGroup")?, command.ext.get("topic"));
    let page = broker.core().inspect.list_jobs(names, &query, broker).await?;
    let mut jobs = Vec::from_iter(page.jobs.into_iter().map(|listed| listed.job.status));
    jobs.sort_by_key(|job| std::cmp::Reverse(job.ended_at));
    Ok(ok_json(&JobList { jobs, truncated: page.reached.is_some() }))
}

pub(super) async fn browse(broker: &Broker, command: &Command) -> HandlerResult {
    super::bounded_body(command)?;
    let (group, topic) = names(command)?;
    let core = broker.core();
    let mut query = command.json::<PageQuery>()?;
    super::jobs::limit_to_reader(&mut query.filter, command);
    if query.filter.state.is_some() {
        return Ok(ok_json(&core.inspect.list_jobs((group, Some(topic)), &query, broker).await?));
    }
    let (counts, approximate) = core.inspect.job_counts(group, topic).await?;
    Ok(ok_json(&JobPage { counts, approximate, ..JobPage::default() }))
}

pub(super) async fn statuses(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let query =
        (command.body.len() <= BATCH_BODY_BYTES_MAX).then(|| command.json::<StatusesQuery>());
    let Some(query) = query.transpose()?.filter(|query| query.ids.len() <= IDS_MAX) else {
        let reason = format!("a request may have {IDS_MAX} ids in {BATCH_BODY_BYTES_MAX} bytes");
        return Err(BrokerError::InvalidParameter(reason));
    };
    let (wait, core) = ((wait(command)?, broker.waiting_sidecar(peer, command)), broker.core());
    let (group, topic) = names(command)?;
    let _memory = charge_wait(topic, wait.0)?;
    let found = core.inspect.job_statuses((group, topic), &query, wait, &peer.closed).await?;
    let bytes = found.jobs.iter().map(|(_, job)| payload_bytes(job)).sum();
    encode(topic, &found, bytes).await
}

fn wait(command: &Command) -> Result<Duration, BrokerError> {
    let wait_ms: i64 = optional_number(command, "waitMs")?.unwrap_or(0);
    Ok(Duration::from_millis(wait_ms.clamp(0, WAIT_MS_MAX).unsigned_abs()))
}
