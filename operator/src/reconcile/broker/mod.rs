//! Reconciles a Broker into a StatefulSet and its supporting objects.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod backup_jobs;
pub(crate) mod backups;
pub(crate) mod certificate;
pub(crate) mod console;
mod converge;
pub(crate) mod default_tls;
pub(crate) mod drain;
pub(crate) mod hosted_logs;
mod known_logs;
mod newer_keys;
mod outcome;
mod plan;
pub(crate) mod rollouts;
mod scaling;
mod stateful_set;
pub(crate) mod storage_moves;
pub(crate) mod volume_claims;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use tracing::warn;

use self::converge::{Interruption, converge};
use self::outcome::BrokerOutcome;
use self::rollouts::RolloutDelay;
use self::scaling::Record;
use self::stateful_set::StatefulSetState;
use super::objects::ApplyError;
use super::pause::is_paused;
use super::pods::ObservedPod;
use super::{ApiError, Context, status, while_doing};
use crate::api::{
    Broker, BrokerPod, BrokerStatus, ConditionType, HasConditions, Reason, StorageMode,
};
use crate::manifests;
use crate::names::{broker_set, key, number_of};

/// Reconciles a Broker's pods and updates its status.
///
/// # Errors
/// An API request failed.
pub async fn reconcile_broker(
    broker: Arc<Broker>,
    context: Arc<Context>,
) -> Result<Action, ApiError> {
    if broker.metadata.deletion_timestamp.is_some() {
        // Kubernetes garbage-collects the owned objects.
        return Ok(Action::await_change());
    }
    // First, because neither a pause nor an invalid spec may delay a revocation.
    super::teams::users::reconcile(&broker, &context).await?;
    let credentials = match access::reconcile(&broker, &context).await {
        Err(ApplyError::Api(error)) => return Err(error),
        other => other,
    };
    let set = read_set(&broker, &context).await?;
    let broker = default_tls::resolve(broker, set.as_ref(), &context).await?;
    if is_paused(&*broker, &context).await? {
        return certificate::renew_during_pause(&broker, &context).await;
    }
    let mut before = StatefulSetState::of(set.as_ref());
    if set.is_none() {
        // The StatefulSet may have been deleted during a scale-down. Its brokers must still drain.
        before.desired = broker.status.as_ref().map_or(0, |status| status.replicas);
    }
    let record = Record::of(&broker, set.as_ref());
    before.desired = before.desired.max(record.stopped_with);
    let (credentials, converged) = match credentials {
        Ok(uid) => (uid, converge(&broker, &context, set.as_ref(), &before, record).await),
        Err(error) => (String::new(), Err(error.into())),
    };
    let result = match converged {
        Ok(result) => result,
        Err(Interruption::ApplyError(ApplyError::Api(error))) => return Err(error),
        Err(Interruption::ApplyError(ApplyError::Conflict(message))) => {
            BrokerOutcome::stopped(before, Reason::ObjectConflict, message)
        }
        Err(Interruption::ApplyError(ApplyError::Refused(message))) => {
            BrokerOutcome::stopped(before, Reason::ObjectRefused, message)
        }
        Err(Interruption::Invalid(message)) => {
            BrokerOutcome::stopped(before, Reason::InvalidSpec, message)
        }
    };
    let is_outdated =
        broker.status.as_ref().map_or("", |status| &status.credentials) != credentials;
    update_status(&broker, &context, &result, credentials).await?;
    if is_outdated {
        // The console was built from the previous status.
        return Ok(Action::requeue(context.intervals.progress_poll));
    }
    Ok(next_round(&broker, &context, &result))
}

fn next_round(broker: &Broker, context: &Context, result: &BrokerOutcome) -> Action {
    let intervals = context.intervals;
    match result.outcome.reason {
        Reason::DrainingBroker | Reason::MovingStorage => Action::requeue(intervals.progress_poll),
        // Logs change their host without an event, and topics and groups follow the status.
        reason if broker.spec.storage.objects.is_some() => {
            let rounds = if reason.holds(ConditionType::Progressing) { 1 } else { 5 };
            Action::requeue(intervals.progress_poll * rounds)
        }
        // No event signals that the wait is over, so poll.
        Reason::PodsReady
            if matches!(result.delay, Some(RolloutDelay::Upgrade(_))) || !result.grown =>
        {
            Action::requeue(intervals.progress_poll * 5)
        }
        // Nor does one signal a full disk.
        Reason::PodsReady => Action::requeue(intervals.retry_max),
        Reason::RollingOut | Reason::PodsNotReady | Reason::ConfigurationPending => {
            Action::requeue(status::poll_interval(broker.conditions(), context))
        }
        Reason::Restoring => Action::requeue(intervals.progress_poll * 5),
        Reason::RolloutStopped | Reason::ConfigurationRefused => Action::requeue(
            status::poll_interval(broker.conditions(), context).max(intervals.progress_poll * 5),
        ),
        _degraded => Action::requeue(intervals.retry_max),
    }
}

/// Logs a failed API request and schedules a retry.
pub fn on_broker_error(broker: Arc<Broker>, error: &ApiError, context: Arc<Context>) -> Action {
    warn!(resource = key(&*broker), %error, "reconciliation failed, retrying");
    super::after_api_error(error, context.intervals)
}

async fn read_set(broker: &Broker, context: &Context) -> Result<Option<StatefulSet>, ApiError> {
    let api: Api<StatefulSet> =
        Api::namespaced(context.client.clone(), &broker.namespace().unwrap_or_default());
    api.get_opt(&broker_set(&broker.name_any())).await.map_err(while_doing("read the StatefulSet"))
}

/// Returns whether all brokers support TLS.
///
/// The value turns true once all have the certificate and stays true until TLS is turned off.
/// Sidecars follow it, so it must not flap during later rollouts.
fn speaks_tls(broker: &Broker, result: &BrokerOutcome) -> bool {
    let before = broker.status.as_ref().is_some_and(|before| before.tls);
    // All pods are ready and up to date.
    let all = matches!(result.outcome.reason, Reason::PodsReady | Reason::ConfigurationPending);
    // Sidecars keep their connections, so the first ones must already use TLS.
    let has_it = |seen: &ObservedPod| default_tls::mounts_issued(seen.pod.spec.as_ref(), broker);
    let is_new = certificate::is_issued(broker)
        && result.pods.as_ref().is_some_and(|pods| pods.iter().all(has_it));
    broker.tls().is_some() && (before || all || is_new)
}

async fn update_status(
    broker: &Broker,
    context: &Context,
    result: &BrokerOutcome,
    credentials: String,
) -> Result<(), ApiError> {
    let before = broker.status.as_ref();
    let generation = broker.metadata.generation.unwrap_or(0);
    let old = broker.conditions();
    let reported = before.map_or(&[][..], |before| &before.pods);
    let configuration = match result.configuration.as_str() {
        "" => before.map(|before| before.configuration.clone()).unwrap_or_default(),
        hash => hash.to_owned(),
    };
    let pods = match &result.pods {
        None => reported.to_vec(),
        Some(pods) => {
            let mut pods: Vec<&ObservedPod> =
                pods.iter().filter(|pod| !pod.is_terminating()).collect();
            pods.sort_by_key(|pod| number_of(&pod.name()));
            let reported_for = |name: &str| {
                reported.iter().map(|pod| &pod.state).find(|reported| reported.name == name)
            };
            pods.iter()
                .map(|pod| BrokerPod {
                    state: pod.state(reported_for(&pod.name()), &configuration, generation),
                    logs: hosted_logs::of_pod(pod),
                })
                .collect()
        }
    };
    let (storage, object_store_url) = match &result.storage {
        Some(state) => (
            broker.spec.storage.objects.as_ref().and(Some(state.mode)),
            state.stored_at().map(str::to_owned),
        ),
        None => before.map(|it| (it.storage, it.object_store_url.clone())).unwrap_or_default(),
    };
    let volume_size = match result.grown {
        _ if storage == Some(StorageMode::Objects) => None,
        true => Some(broker.spec.storage.size.clone()),
        false => before.and_then(|before| before.volume_size.clone()),
    };
    // Sidecars and topics follow `replicas`, and a draining log is served even without its pod.
    let logs = if storage.is_some() { result.counts.desired } else { 0 };
    let now = BrokerStatus {
        observed_generation: generation,
        volume_size,
        storage,
        object_store_url,
        replicas: result.counts.current.max(logs),
        ready_replicas: result.counts.ready,
        updated_replicas: result.counts.updated,
        selector: manifests::selector("broker", &broker.name_any()),
        configuration,
        tls: speaks_tls(broker, result),
        credentials,
        inherited_namespaces: Some(admission::inherited_namespaces(broker, context).await?),
        pods,
        conditions: status::conditions_with(
            old,
            &result.outcome,
            result.secondary.as_ref(),
            generation,
            context.clock.now_ms(),
        ),
    };
    if before != Some(&now) && status::write(broker, context, &now).await? {
        status::announce(broker, context, status::ready(old), &result.outcome).await;
        status::announce_secondary(broker, context, old, result.secondary.as_ref()).await;
        hosted_logs::announce(broker, context, reported, &now.pods).await;
    }
    Ok(())
}
