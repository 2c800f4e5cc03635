//! The work that a trigger's workers could do now.

use tonic::{Code, Status};
use waybill_protocol::remoting::Slots;

use super::trigger::{SIGNED_TEXT, Trigger};
use crate::access::{AccessError, CallerIdentity, Operation};
use crate::backend::BackendError;
use crate::messaging::Messaging;
use crate::messaging::job_counts::Demand;
use crate::messaging::last_answers::{Figure, LastAnswer, Question};

/// Returns the number of jobs that can run.
pub(super) async fn total(context: &Messaging, trigger: &Trigger) -> Result<u64, Status> {
    let fresh = async {
        let demand = measure(context, trigger).await?;
        let per_worker = match trigger.jobs_per_worker {
            Some(number) => number,
            None if demand.counts_replicas() => slots(context, trigger).await?,
            None => 1,
        };
        let last =
            context.last_answers.get(context.clock.steady_ms(), &question(trigger, Figure::Jobs));
        let value = demand.total(per_worker, last.map(|it| it.value)).map_err(backend_status)?;
        Ok(LastAnswer { value, topics: demand.topics })
    };
    bridge_outage(context, trigger, Figure::Jobs, fresh.await)
}

/// Returns whether any worker is needed.
pub(super) async fn is_active(context: &Messaging, trigger: &Trigger) -> Result<bool, Status> {
    let threshold = trigger.activation_threshold;
    let fresh = measure(context, trigger).await.and_then(|demand| {
        let value = demand.is_active(threshold).map_err(backend_status)?.into();
        Ok(LastAnswer { value, topics: demand.topics })
    });
    Ok(bridge_outage(context, trigger, Figure::Activity { threshold }, fresh)? > 0)
}

/// Returns a fresh answer, or during an outage the last one if that asked for workers.
///
/// An error does not keep the replicas: KEDA 2.21 then closes its scalers, and a poll that meets a
/// closed one finds the workload inactive and scales it to zero.
fn bridge_outage(
    context: &Messaging,
    trigger: &Trigger,
    figure: Figure,
    fresh: Result<LastAnswer, Status>,
) -> Result<u64, Status> {
    let (now_ms, question) = (context.clock.steady_ms(), question(trigger, figure));
    let answer = match fresh {
        Err(outage) if outage.code() == Code::Unavailable => {
            let last = context.last_answers.get(now_ms, &question);
            let last = last.filter(|it| it.value > 0).ok_or(outage)?;
            let needs =
                last.topics.iter().flat_map(|it| Operation::ReadJobs.needs(&trigger.group, it));
            context.access.authorize(&admit(context, trigger)?, needs).map_err(access_status)?;
            last
        }
        other => other?,
    };
    let value = answer.value;
    context.last_answers.record(now_ms, question, answer);
    Ok(value)
}

fn question(trigger: &Trigger, figure: Figure) -> Question {
    Question { group: trigger.group.clone(), topic: trigger.topic.clone(), figure }
}

/// Counts the jobs, if the trigger's user may see them.
async fn measure(context: &Messaging, trigger: &Trigger) -> Result<Demand, Status> {
    let (caller, group) = (admit(context, trigger)?, trigger.group.as_str());
    let mut count = context.messages.count_jobs(group).await.map_err(backend_status)?;
    count.topics.retain(|topic, _| trigger.topic.as_ref().is_none_or(|only| only == topic));
    let needs = count.topics.keys().flat_map(|topic| Operation::ReadJobs.needs(group, topic));
    context.access.authorize(&caller, needs).map_err(access_status)?;
    if count.topics.is_empty() {
        return Err(count.incomplete.map_or_else(|| without_topics(trigger), backend_status));
    }
    if let Some(pool) = &mut count.pool {
        pool.target.take_if(|target| target.scaled_object != trigger.scaled_object);
    }
    Demand::of(&context.messages, group, count).await.map_err(backend_status)
}

/// Returns the jobs that one worker takes: the trigger's number, the group's slots, or 1.
pub(super) async fn jobs_per_worker(context: &Messaging, trigger: &Trigger) -> Result<u64, Status> {
    admit(context, trigger)?;
    if let Some(number) = trigger.jobs_per_worker {
        return Ok(number);
    }
    let fresh = async {
        // The lookup of a misspelt group could create it.
        context.messages.count_jobs(&trigger.group).await.map_err(backend_status)?;
        Ok(LastAnswer { value: slots(context, trigger).await?, topics: Vec::new() })
    };
    bridge_outage(context, trigger, Figure::Slots, fresh.await)
}

async fn slots(context: &Messaging, trigger: &Trigger) -> Result<u64, Status> {
    let config = context
        .messages
        .current_group_config(&trigger.group, None)
        .await
        .map_err(backend_status)?;
    Ok(match Slots::of(&config.attributes) {
        Slots::Exact(slots) => slots as u64,
        Slots::Auto | Slots::Unlimited => 1,
    })
}

/// Checks that the trigger's user may see the group.
pub(super) fn admit(context: &Messaging, trigger: &Trigger) -> Result<CallerIdentity, Status> {
    let (access, header) = (&context.access, trigger.authorization.as_deref());
    let caller =
        access.authenticate(&trigger.origin, header, Some(SIGNED_TEXT)).map_err(access_status)?;
    access
        .authorize(&caller, Operation::SeeGroup.needs(&trigger.group, ""))
        .map_err(access_status)?;
    Ok(caller)
}

fn without_topics(trigger: &Trigger) -> Status {
    let (group, topic) = (&trigger.group, trigger.topic.as_deref().unwrap_or("any topic"));
    Status::failed_precondition(format!(
        "consumer group {group} has not read {topic} yet; name its topics in spec.topics of the \
         ConsumerGroup, or with waybill group create --topics"
    ))
}

fn access_status(error: AccessError) -> Status {
    match error {
        AccessError::Forbidden { .. } => Status::permission_denied(error.to_string()),
        AccessError::Unsigned => Status::unauthenticated(format!(
            "{error}; set metadata.accessKeyFromEnv and metadata.secretKeyFromEnv; for injected \
             keys, to WAYBILL_SCALER_ACCESS_KEY and WAYBILL_SCALER_SECRET_KEY"
        )),
        _ => Status::unauthenticated(error.to_string()),
    }
}

fn backend_status(error: BackendError) -> Status {
    match error {
        BackendError::GroupNotFound(_) => Status::not_found(error.to_string()),
        BackendError::NoPermission(_) => Status::permission_denied(error.to_string()),
        BackendError::NotSupported => Status::failed_precondition(
            "only Waybill's brokers count jobs; with Apache's, scale on the exporter's metrics",
        ),
        _ => Status::unavailable(format!("cannot count the jobs on all brokers: {error}")),
    }
}
