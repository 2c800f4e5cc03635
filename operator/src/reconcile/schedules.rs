//! Applies the schedules of a JobQueue, and deletes those that it no longer has.

use futures::future::BoxFuture;
use waybill_admin::Error;
use waybill_admin::jobs::Brokers;
use waybill_admin::schedules::{self, ScheduleError};
use waybill_protocol::internal::job_queue::{OwnSettings, TENANT};
use waybill_protocol::internal::schedules::{
    self as wire, DEFAULT_TIMEZONE, Declaration, Declared, Definition, JobTemplate, Owner,
    RefusalKind, ScheduleRequest,
};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::broker::hosted_logs;
use super::status::Outcome;
use super::{ApiError, Context, broker_of, broker_tls};
use crate::admin::BrokerConnector;
use crate::api::schedule::{Missed, Overlap, Schedule};
use crate::api::{Duration, JobQueue, Reason};

/// The brokers of a JobQueue.
struct Cluster {
    addresses: Vec<String>,
    connector: BrokerConnector,
}

impl Brokers for Cluster {
    fn names(&self) -> Vec<String> {
        self.addresses.clone()
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            let answer = async { self.connector.open(address).await?.call(request).await };
            answer.await.map_err(|error| error.to_string())
        })
    }
}

/// Returns the problem of the schedules, if they have one. The job queue must exist.
pub(super) async fn apply(
    queue: &JobQueue,
    context: &Context,
) -> Result<Option<Outcome>, ApiError> {
    let spec = &queue.spec;
    let namespace = spec.broker_ref.home(queue);
    let Some(broker) = broker_of(context, namespace, &spec.broker_ref.name).await? else {
        return Ok(None);
    };
    let numbers = 0..broker.spec.replicas;
    let cluster = Cluster {
        addresses: numbers.map(|number| hosted_logs::address(&broker, number, context)).collect(),
        connector: broker_tls::connector(&broker, context).await?,
    };
    let stated: Result<Vec<Declared>, String> = spec.schedules.iter().map(declared).collect();
    let stated = match stated {
        Ok(stated) => stated,
        Err(problem) => {
            let message = format!("spec.schedules: {problem}");
            return Ok(Some(Outcome { reason: Reason::InvalidSpec, message }));
        }
    };
    let request = ScheduleRequest::Declare(Declaration {
        owner: Owner::Operator,
        schedules: stated,
        is_start: true,
        tick: None,
        worker: None,
        is_leaving: false,
    });
    let name = queue.name_on_brokers();
    let (reason, problem) = match schedules::ask(&cluster, &name, &request).await {
        Ok(answer) if answer.warnings.is_empty() => return Ok(None),
        Ok(answer) => (Reason::NameConflict, answer.warnings.join("; ")),
        Err(ScheduleError::Refused(RefusalKind::Invalid, text)) => (Reason::InvalidSpec, text),
        Err(ScheduleError::Broker(Error::Refused {
            code: response::REQUEST_CODE_NOT_SUPPORTED,
            ..
        })) => (Reason::BrokerRefused, "the brokers are too old for them: upgrade them".to_owned()),
        Err(error @ (ScheduleError::Unavailable(_) | ScheduleError::NoQueue)) => {
            (Reason::BrokerUnreachable, error.to_string())
        }
        Err(error) => (Reason::BrokerRefused, error.to_string()),
    };
    // A JobQueue without schedules stays ready while its brokers are being upgraded. The next
    // comparison deletes any that it had.
    if spec.schedules.is_empty() {
        return Ok(None);
    }
    Ok(Some(Outcome { reason, message: format!("spec.schedules: {problem}") }))
}

fn declared(schedule: &Schedule) -> Result<Declared, String> {
    let Schedule { name, cron, timezone, overlap, missed, paused, job } = schedule.clone();
    let mut properties = job.properties;
    properties.extend(job.tenant.map(|tenant| (TENANT.to_owned(), tenant)));
    let own = OwnSettings {
        retries: job.retries.map(i64::from),
        retry_delay_ms: job.retry_delay.map(Duration::millis),
        max_retry_delay_ms: job.max_retry_delay.map(Duration::millis),
        retry_jitter_percent: job.retry_jitter_percent,
        job_timeout_ms: job.job_timeout.map(Duration::millis),
    };
    properties.extend(own.to_properties().map_err(|why| format!("schedule {name}: {why}"))?);
    let definition = Definition {
        cron,
        timezone: timezone.unwrap_or_else(|| DEFAULT_TIMEZONE.to_owned()),
        overlap: match overlap {
            Overlap::Allow => wire::Overlap::Allow,
            Overlap::Skip => wire::Overlap::Skip,
        },
        missed: match missed {
            Missed::Latest => wire::Missed::Latest,
            Missed::All => wire::Missed::All,
            Missed::None => wire::Missed::None,
        },
        job: JobTemplate {
            body: job.body,
            tag: job.tag,
            properties,
            message_group: job.message_group,
            priority: job.priority,
            expire_after_ms: job.expire_after.map(|duration| duration.millis().unsigned_abs()),
            ..JobTemplate::default()
        },
        target: None,
    };
    Ok(Declared { name, definition, paused, sidecar_timeout_ms: None })
}
