//! Pauses the reconciliation of a resource.

use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::ownership::{Ownership, ownership};
use super::{ApiError, Context, while_doing};
use crate::api::{Condition, HasConditions, JobQueue, patching};
use crate::scope::Namespaced;

/// The annotation that pauses a resource when set to `true`.
const PAUSE: &str = "waybill.dev/pause";
/// The annotation with which the operator passes a JobQueue's pause on to its parts.
const INHERITED: &str = "waybill.dev/paused-with-job-queue";
/// Prefix of condition messages during a pause.
const PAUSED: &str = "paused by the annotation waybill.dev/pause; before: ";

/// Returns whether `object`, or its JobQueue, has the annotation.
pub(crate) fn requests_pause(object: &impl ResourceExt) -> bool {
    let annotations = object.annotations();
    annotations.get(PAUSE).is_some_and(|value| value == "true")
        || annotations.contains_key(INHERITED)
}

/// Returns whether the parts of a JobQueue may still have its pause. `live` may be empty.
pub(super) fn may_be_passed_on(queue: &JobQueue, live: &[Value]) -> bool {
    queue.conditions().iter().any(|condition| condition.message.starts_with(PAUSED))
        || live.iter().any(|part| part["metadata"]["annotations"][INHERITED].is_string())
}

/// Makes a part of a JobQueue pause or resume with it.
///
/// # Errors
/// An API request failed.
pub(super) async fn pass_on<K: Namespaced>(
    queue: &JobQueue,
    context: &Context,
) -> Result<(), ApiError> {
    let api: Api<K> =
        Api::namespaced(context.client.clone(), &queue.namespace().unwrap_or_default());
    let name = queue.name_any();
    let part = api.get_opt(&name).await.map_err(while_doing("read an object"))?;
    let Some(part) = part.filter(|part| ownership(part, queue) == Ownership::Current) else {
        return Ok(());
    };
    let wanted = if requests_pause(queue) { Some("true") } else { None };
    if part.annotations().get(INHERITED).map(String::as_str) != wanted {
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { INHERITED: wanted } } }));
        api.patch(&name, &patching(), &patch).await.map_err(while_doing("pass on a pause"))?;
    }
    Ok(())
}

/// Returns whether `object` is paused. If so, prefixes its condition messages and changes nothing
/// else.
///
/// # Errors
/// An API request failed.
pub(super) async fn is_paused<K>(object: &K, context: &Context) -> Result<bool, ApiError>
where
    K: Namespaced + HasConditions,
{
    if !requests_pause(object) {
        return Ok(false);
    }
    if object.conditions().iter().all(|condition| condition.message.starts_with(PAUSED)) {
        return Ok(true);
    }
    let says = |condition: &Condition| Condition {
        message: format!("{PAUSED}{}", condition.message),
        ..condition.clone()
    };
    let conditions: Vec<Condition> = object.conditions().iter().map(says).collect();
    let api: Api<K> =
        Api::namespaced(context.client.clone(), &object.namespace().unwrap_or_default());
    let patch = Patch::Merge(json!({ "status": { "conditions": conditions } }));
    api.patch_status(&object.name_any(), &patching(), &patch)
        .await
        .map_err(while_doing("write the status"))?;
    context
        .events
        .normal(
            object,
            "Paused",
            "reconciliation is paused until the annotation is removed".to_owned(),
        )
        .await;
    Ok(true)
}
