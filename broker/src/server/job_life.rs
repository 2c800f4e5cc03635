//! REPORT_JOBS, NOTE_ERROR, JOB_STATUS and LIST_JOBS: what workers say, and callers learn.

use std::time::Duration;

use waybill_protocol::job::{
    JobName, JobState, LIST_MAX, Report, ReportAnswer, ReportAnswers, ReportBatch, ReportEntry,
    WAIT_MS_MAX, WITH_MESSAGE,
};
use waybill_protocol::remoting::Command;

use super::ack::refused;
use super::{HandlerResult, ok, ok_json, optional_number, required_field, required_number};
use crate::core::inspect::job_list::ListQuery;
use crate::core::inspect::job_status::StatusQuery;
use crate::core::{DeliveryRef, Effect};
use crate::error::BrokerError;
use crate::{Broker, Peer};

/// The most reports of one request, as many as one call of a sidecar has.
const REPORTS_MAX: usize = 4_096;

pub(super) async fn report(broker: &Broker, command: &Command) -> HandlerResult {
    let ReportBatch { entries } = command.json()?;
    if entries.len() > REPORTS_MAX {
        let reason =
            format!("{} reports in one request, the limit is {REPORTS_MAX}", entries.len());
        return Err(BrokerError::InvalidParameter(reason));
    }
    let mut reports = Vec::with_capacity(entries.len());
    for ReportEntry { queue_id, offset, pop_time, report } in entries {
        reports.push((DeliveryRef { queue: queue_id, offset, pop_time_ms: pop_time }, report));
    }
    broker.record_work(command, reports.iter().map(|(delivery, _)| *delivery));
    let rejection = |error: BrokerError| ReportAnswer {
        code: error.code(),
        remark: error.to_string(),
        ..ReportAnswer::default()
    };
    let answers = apply(broker, command, &reports).await?.into_iter();
    Ok(ok_json(&ReportAnswers {
        entries: answers.map(|it| it.unwrap_or_else(rejection)).collect(),
    }))
}

pub(super) async fn note_error(broker: &Broker, command: &Command) -> HandlerResult {
    let delivery = DeliveryRef {
        queue: required_number(command, "queueId")?,
        offset: required_number(command, "offset")?,
        pop_time_ms: required_number(command, "popTime")?,
    };
    let error = Some(String::from_utf8_lossy(&command.body).into_owned());
    let reports = [(delivery, Report { error, ..Report::default() })];
    apply(broker, command, &reports).await?.pop().transpose()?;
    Ok(ok())
}

async fn apply(
    broker: &Broker,
    command: &Command,
    reports: &[(DeliveryRef, Report)],
) -> Result<Vec<Result<ReportAnswer, BrokerError>>, BrokerError> {
    let group = required_field(command, "consumerGroup")?;
    let core = broker.core();
    let topic = required_field(command, "topic")?;
    let ends = reports.iter().filter(|(_, report)| report.outcome.ends_delivery());
    core.settle.end_session_jobs((group, topic), ends.map(|(delivery, _)| *delivery));
    let mut effects = core.settle.report(group, topic, reports).await?;
    for (effect, (delivery, report)) in effects.iter_mut().zip(reports) {
        // Only the repeat of an accepted outcome succeeds without an effect.
        if matches!(effect, Ok(Effect::AlreadyDone))
            && (!report.outcome.ends_delivery()
                || Box::pin(core.inspect.has_ended_without((group, topic), *delivery)).await?)
        {
            *effect = Err(BrokerError::StaleHandle("too late, the job has already ended".into()));
        }
    }
    let answers = effects.into_iter().zip(reports).map(|(effect, (_, report))| match effect? {
        Effect::Changed { pop_time_ms, invisible_ms } => Ok(ReportAnswer {
            invisible_time: Some(invisible_ms),
            until: Some(pop_time_ms + invisible_ms + core.state.date_shift()),
            ..ReportAnswer::default()
        }),
        Effect::Ended | Effect::AlreadyDone if report.outcome.ends_delivery() => {
            Ok(ReportAnswer::default())
        }
        effect => Err(refused(&effect)),
    });
    Ok(answers.collect())
}

pub(super) async fn status(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let name = match (command.ext.get("messageId"), command.ext.get("key")) {
        (Some(id), None) if !id.is_empty() => JobName::Id(id),
        (None, Some(key)) if !key.is_empty() => JobName::Key(key),
        _ => return Err(BrokerError::InvalidParameter("name the job by messageId or key".into())),
    };
    let wait_ms: i64 = optional_number(command, "waitMs")?.unwrap_or(0);
    let query = StatusQuery {
        group: required_field(command, "consumerGroup")?,
        topic: required_field(command, "topic")?,
        name,
        wait: Duration::from_millis(wait_ms.clamp(0, WAIT_MS_MAX).unsigned_abs()),
        waits_at: broker.waiting_sidecar(peer, command),
        with_message: command.ext.get(WITH_MESSAGE) == Some("true"),
    };
    Ok(ok_json(&broker.core().inspect.job_status(&query, broker, &peer.closed).await?))
}

pub(super) async fn list(broker: &Broker, command: &Command) -> HandlerResult {
    let word = required_field(command, "state")?;
    let unknown = || BrokerError::InvalidParameter(format!("{word:?} is no state of a job"));
    let query = ListQuery {
        group: required_field(command, "consumerGroup")?,
        topic: command.ext.get("topic"),
        state: JobState::of_word(word).ok_or_else(unknown)?,
        max: LIST_MAX.min(required_number(command, "max")?),
    };
    Ok(ok_json(&broker.core().inspect.list_jobs(&query, broker).await?))
}
