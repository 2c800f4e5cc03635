//! Applies the ConsumerGroup and the Topic of a JobQueue, and reports their state as its own.

use std::sync::Arc;

use kube::api::Patch;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::warn;

use super::objects::{self, ApplyError};
use super::ownership::{Ownership, ownership};
use super::pause::{self, is_paused};
use super::status::{self, Outcome};
use super::{ApiError, Context, after_api_error, finalizer, handler, while_doing};
use crate::api::{
    AppliedStatus, ConditionStatus, ConditionType, ConsumerGroup, GroupDeletionPolicy, GroupStatus,
    HasConditions, JobQueue, JobQueueStatus, Reason, Topic, patching,
};
use crate::manifests::job_queue::parts;
use crate::names::key;
use crate::scope::Namespaced;

/// Applies the parts and updates the status.
///
/// # Errors
/// An API request failed.
pub async fn reconcile_job_queue(
    queue: Arc<JobQueue>,
    context: Arc<Context>,
) -> Result<Action, ApiError> {
    let (queue, context) = (&*queue, &*context);
    let api: Api<JobQueue> =
        Api::namespaced(context.client.clone(), &queue.namespace().unwrap_or_default());
    let deletes = queue.spec.deletion_policy == GroupDeletionPolicy::Delete;
    // Kubernetes deletes the parts, which follow their own policy. The finalizer only ensures that
    // a change to Retain reaches them first.
    if queue.metadata.deletion_timestamp.is_some() {
        if finalizer::present(queue) && !deletes {
            retain::<ConsumerGroup>(queue, context).await?;
            retain::<Topic>(queue, context).await?;
        }
        finalizer::set(&api, queue, false).await?;
        return Ok(Action::await_change());
    }
    if is_paused(queue, context).await? {
        pass_on_pause(queue, context).await?;
        return Ok(Action::await_change());
    }
    if deletes {
        finalizer::set(&api, queue, true).await?;
    }
    if let Some(problem) = super::teams::keys::provide(queue, context).await? {
        update_status(queue, context, &problem, None).await?;
        // No watch tells of the Broker's namespace, where the User is about to appear.
        let is_brief = problem.reason == Reason::CredentialsMissing;
        let intervals = context.intervals;
        return Ok(Action::requeue(if is_brief {
            intervals.retry_min * 5
        } else {
            intervals.retry_max
        }));
    }
    let (mut outcome, live) = match super::homes::apply(queue, context).await? {
        None => converge(queue, context).await?,
        // New parts would create the queue where the spec does not want it.
        Some(problem) if !has_part(queue, context).await? => (problem, Vec::new()),
        Some(problem) => (problem, converge(queue, context).await?.1),
    };
    if outcome.reason == Reason::Applied {
        outcome = super::schedules::apply(queue, context).await?.unwrap_or(outcome);
    }
    if outcome.reason == Reason::Applied {
        outcome = super::celery::apply(queue, context).await?.unwrap_or(outcome);
    }
    if pause::may_be_passed_on(queue, &live) {
        pass_on_pause(queue, context).await?;
    }
    if !deletes && !live.is_empty() {
        finalizer::set(&api, queue, false).await?;
    }
    update_status(queue, context, &outcome, live.first()).await?;
    Ok(match outcome.reason {
        Reason::Applied => context.intervals.resync(&key(queue)),
        _other => Action::requeue(context.intervals.retry_max),
    })
}

/// Logs a failed API request and schedules a retry.
pub fn on_job_queue_error(queue: Arc<JobQueue>, error: &ApiError, context: Arc<Context>) -> Action {
    warn!(kind = "JobQueue", resource = key(&*queue), %error, "reconciliation failed, retrying");
    after_api_error(error, context.intervals)
}

async fn has_part(queue: &JobQueue, context: &Context) -> Result<bool, ApiError> {
    let api: Api<Topic> =
        Api::namespaced(context.client.clone(), &queue.namespace().unwrap_or_default());
    Ok(api.get_opt(&queue.name_any()).await.map_err(while_doing("read an object"))?.is_some())
}

async fn pass_on_pause(queue: &JobQueue, context: &Context) -> Result<(), ApiError> {
    pause::pass_on::<ConsumerGroup>(queue, context).await?;
    pause::pass_on::<Topic>(queue, context).await
}

/// Sets the deletion policy of a part to Retain, even if the rest of the spec is invalid.
async fn retain<K: Namespaced>(queue: &JobQueue, context: &Context) -> Result<(), ApiError> {
    let api: Api<K> =
        Api::namespaced(context.client.clone(), &queue.namespace().unwrap_or_default());
    let name = queue.name_any();
    let part = api.get_opt(&name).await.map_err(while_doing("read an object"))?;
    if part.is_some_and(|part| ownership(&part, queue) == Ownership::Current) {
        let patch =
            Patch::Merge(json!({ "spec": { "deletionPolicy": GroupDeletionPolicy::Retain } }));
        api.patch(&name, &patching(), &patch).await.map_err(while_doing("retain a job queue"))?;
    }
    Ok(())
}

/// Returns the outcome, and the live parts if they were applied.
async fn converge(queue: &JobQueue, context: &Context) -> Result<(Outcome, Vec<Value>), ApiError> {
    let mistake = handler::mistake(queue, context).await?;
    let (reason, message) = match mistake.map_or_else(|| parts(queue), Err) {
        Err(message) => (Reason::InvalidSpec, message),
        Ok(wanted) => match objects::apply_all(queue, context, &wanted).await {
            Ok(live) => return Ok((combine(&live), live)),
            Err(ApplyError::Conflict(message)) => (Reason::ObjectConflict, message),
            Err(ApplyError::Refused(message)) => (Reason::ObjectRefused, message),
            Err(ApplyError::Api(error)) => return Err(error),
        },
    };
    Ok((Outcome { reason, message }, Vec::new()))
}

/// Returns the state of the part that is worse off.
fn combine(live: &[Value]) -> Outcome {
    let problems = live.iter().filter_map(problem);
    let message = match live.iter().find_map(|part| part["status"]["home"].as_str()) {
        Some(home) => format!("the job queue has its home at {home}"),
        None => "the job queue is on all brokers".to_owned(),
    };
    let worst = problems.min_by_key(|it| !it.reason.holds(ConditionType::Degraded));
    worst.unwrap_or(Outcome { reason: Reason::Applied, message })
}

/// Returns why a part is not ready.
pub(super) fn problem(part: &Value) -> Option<Outcome> {
    let reported = AppliedStatus::deserialize(&part["status"]).unwrap_or_default();
    let is_current = part["metadata"]["generation"] == reported.observed_generation;
    let (reason, message) = match status::ready(&reported.conditions).filter(|_| is_current) {
        Some(ready) if ready.status == ConditionStatus::True => return None,
        Some(ready) => (ready.reason, ready.message.as_str()),
        None => (Reason::ConfigurationPending, "not yet applied to the brokers"),
    };
    let kind = part["kind"].as_str().unwrap_or_default();
    Some(Outcome { reason, message: format!("its {kind}: {message}") })
}

/// Restates a problem of the ConsumerGroup with the field that the JobQueue's author wrote.
fn own_wording(problem: &str) -> String {
    let origin = if problem.starts_with("spec.workload") { "" } else { "its ConsumerGroup: " };
    format!("{origin}{}", own_fields(problem))
}

fn own_fields(text: &str) -> String {
    text.replace("spec.workload", "spec.workers")
}

/// Without the `group`, the counts stay as they were reported.
async fn update_status(
    queue: &JobQueue,
    context: &Context,
    outcome: &Outcome,
    group: Option<&Value>,
) -> Result<(), ApiError> {
    let (mut now, mut secondary) = (queue.status.clone().unwrap_or_default(), None);
    let mut workers = None;
    if let Some(group) = group.and_then(|it| GroupStatus::deserialize(&it["status"]).ok()) {
        let mut conditions = group.applied.conditions.iter();
        secondary = conditions
            .find(|it| it.reason == Reason::SettingIneffective)
            .map(|it| Outcome { reason: it.reason, message: own_wording(&it.message) });
        let pool = group.pool;
        now = JobQueueStatus {
            desired_replicas: pool.as_ref().map(|pool| pool.desired_replicas),
            ready_replicas: pool.as_ref().map(|pool| pool.ready_replicas),
            waiting: group.waiting.unwrap_or(0),
            running: group.counts.in_flight,
            failed: group.counts.dead_letters,
            workers: group.counts.members,
            paused: group.paused,
            home: group.applied.home.clone(),
            wait_reason: group.wait_reason,
            warnings: group.warnings,
            ..now
        };
        workers = pool.map(|pool| Outcome { reason: pool.reason, message: pool.message });
        // Pods that start or wait for a node are usual, and need nobody's help.
        let failure = workers.clone().filter(|workers| workers.reason == Reason::WorkersFailing);
        secondary = failure.or(secondary);
        for warning in &mut now.warnings {
            warning.message = own_fields(&warning.message);
        }
    }
    let (old, generation) = (queue.conditions(), queue.metadata.generation.unwrap_or(0));
    let secondary = secondary.as_ref();
    now.observed_generation = generation;
    let now_ms = context.clock.now_ms();
    now.conditions = status::conditions_with(old, outcome, secondary, generation, now_ms);
    now.conditions.extend(workers.map(|workers| {
        status::condition(ConditionType::WorkersAvailable, old, &workers, generation, now_ms)
    }));
    if queue.status.as_ref() != Some(&now) && status::write(queue, context, &now).await? {
        status::announce(queue, context, status::ready(old), outcome).await;
        status::announce_secondary(queue, context, old, secondary).await;
    }
    Ok(())
}
