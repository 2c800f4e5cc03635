//! Builds conditions and writes statuses.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::api::Patch;
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use tracing::info;

use super::outdated_crds;
use super::{ApiError, Context, while_doing};
use crate::api::{Condition, ConditionStatus, ConditionType, Reason, applying, patching};
use crate::names::key;
use crate::scope::Namespaced;

/// How long a failure lasts before it is `Stalled`. Shorter ones often end by themselves, as when a
/// node is being added.
const STALL_MS: i64 = 120_000;

/// The reason and message that a reconciliation reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(super) reason: Reason,
    pub(super) message: String,
}

/// Returns the conditions for `outcome`. They equal `before` if nothing changed.
pub(super) fn conditions(
    before: &[Condition],
    outcome: &Outcome,
    generation: i64,
    now_ms: i64,
) -> Vec<Condition> {
    conditions_with(before, outcome, None, generation, now_ms)
}

/// Like [`conditions`], but `secondary` can make one more condition true, for objects that the
/// resource does not own.
pub(super) fn conditions_with(
    before: &[Condition],
    outcome: &Outcome,
    secondary: Option<&Outcome>,
    generation: i64,
    now_ms: i64,
) -> Vec<Condition> {
    let of_kind = |kind: ConditionType| {
        let secondary = secondary
            .filter(|secondary| secondary.reason.holds(kind) && !outcome.reason.holds(kind));
        condition(kind, before, secondary.unwrap_or(outcome), generation, now_ms)
    };
    [ConditionType::Ready, ConditionType::Progressing, ConditionType::Degraded]
        .map(of_kind)
        .into_iter()
        .chain(stalled(before, outcome, generation, now_ms))
        .collect()
}

/// Returns one condition. It keeps its time from `before` while its status stays.
pub(super) fn condition(
    kind: ConditionType,
    before: &[Condition],
    outcome: &Outcome,
    generation: i64,
    now_ms: i64,
) -> Condition {
    let status =
        if outcome.reason.holds(kind) { ConditionStatus::True } else { ConditionStatus::False };
    let since = before.iter().find(|old| old.kind == kind && old.status == status);
    Condition {
        kind,
        status,
        reason: outcome.reason,
        message: outcome.message.clone(),
        last_transition_time: since
            .map_or_else(|| time(now_ms), |old| old.last_transition_time.clone()),
        observed_generation: generation,
    }
}

/// Returns the condition on which Flux gives up. It exists only during a failure, and is false at
/// first. A new spec may be the remedy, so its time begins anew.
fn stalled(
    before: &[Condition],
    outcome: &Outcome,
    generation: i64,
    now_ms: i64,
) -> Option<Condition> {
    if !outcome.reason.holds(ConditionType::Degraded) {
        return None;
    }
    let kind = ConditionType::Stalled;
    let has_lasted = |old: &Condition| {
        millis(&old.last_transition_time)
            .is_none_or(|since| now_ms.saturating_sub(since) >= STALL_MS)
    };
    let old = before.iter().find(|old| old.kind == kind && old.observed_generation == generation);
    let (status, last_transition_time) = match old {
        None => (ConditionStatus::False, time(now_ms)),
        Some(old) if old.status != ConditionStatus::True && has_lasted(old) => {
            (ConditionStatus::True, time(now_ms))
        }
        Some(old) => (old.status, old.last_transition_time.clone()),
    };
    let Outcome { reason, message } = outcome.clone();
    Some(Condition {
        kind,
        status,
        reason,
        message,
        last_transition_time,
        observed_generation: generation,
    })
}

/// Returns the Ready condition.
pub(super) fn ready(conditions: &[Condition]) -> Option<&Condition> {
    conditions.iter().find(|condition| condition.kind == ConditionType::Ready)
}

/// Returns a polling interval that grows while the resource is not ready, because a pod with an
/// unreachable admin port is polled forever.
pub(super) fn poll_interval(conditions: &[Condition], context: &Context) -> Duration {
    let since = ready(conditions).and_then(|ready| millis(&ready.last_transition_time));
    let waited = since.map_or(0, |since| context.clock.now_ms().saturating_sub(since));
    let rarer = Duration::from_millis(u64::try_from(waited).unwrap_or(0)) / 8;
    rarer.clamp(context.intervals.progress_poll, context.intervals.retry_max)
}

/// Writes a status. Returns whether the resource still exists.
pub(super) async fn write<K>(
    object: &K,
    context: &Context,
    status: &impl Serialize,
) -> Result<bool, ApiError>
where
    K: Namespaced + Serialize,
{
    let api: Api<K> =
        Api::namespaced(context.client.clone(), &object.namespace().unwrap_or_default());
    let mut patch = serde_json::json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "metadata": { "name": object.name_any() },
        "status": status,
    });
    let name = object.name_any();
    let mut written = api.patch_status(&name, &applying(), &Patch::Apply(&patch)).await;
    if written.as_ref().is_err_and(outdated_crds::explain) {
        outdated_crds::report(object, context, "it does not fit the status").await;
        // A merge drops unknown fields instead of failing, but needs nulls to remove the others.
        let before = serde_json::json!(object)["status"].take();
        for field in before.as_object().into_iter().flat_map(|fields| fields.keys()) {
            patch["status"][field] = patch["status"][field].take();
        }
        written = api.patch_status(&name, &patching(), &Patch::Merge(&patch)).await;
    }
    match written {
        Ok(_written) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        Err(error) => Err(while_doing("write the status")(error)),
    }
}

/// Logs and publishes an event if the reason changed.
pub(super) async fn announce(
    object: &impl Resource<DynamicType = ()>,
    context: &Context,
    was: Option<&Condition>,
    outcome: &Outcome,
) {
    if was.is_some_and(|was| was.reason == outcome.reason) {
        return;
    }
    let (reason, note) = (format!("{:?}", outcome.reason), outcome.message.clone());
    info!(resource = key(object), reason, "{note}");
    if outcome.reason.holds(ConditionType::Degraded) || outcome.reason == Reason::BrokerUnreachable
    {
        context.events.warning(object, &reason, note).await;
    } else {
        context.events.normal(object, &reason, note).await;
    }
}

/// Like [`announce`], for the `secondary` outcome of [`conditions_with`].
pub(super) async fn announce_secondary(
    object: &impl Resource<DynamicType = ()>,
    context: &Context,
    before: &[Condition],
    secondary: Option<&Outcome>,
) {
    if let Some(outcome) = secondary {
        let was = before.iter().find(|was| was.reason == outcome.reason);
        announce(object, context, was, outcome).await;
    }
}

/// Formats a Kubernetes timestamp, in whole seconds.
pub(super) fn time(ms: i64) -> String {
    Timestamp::from_second(ms.div_euclid(1_000)).unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

/// Parses a Kubernetes timestamp into Unix milliseconds.
pub(super) fn millis(time: &str) -> Option<i64> {
    time.parse::<Timestamp>().ok().map(|time| time.as_millisecond())
}
