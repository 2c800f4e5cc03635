//! Pauses the reconciliation of a resource.

use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::{ApiError, Context, while_doing};
use crate::api::{Condition, HasConditions, patching};
use crate::scope::Namespaced;

/// The annotation that pauses a resource when set to `true`.
const PAUSE: &str = "waybill.dev/pause";
/// Prefix of condition messages during a pause.
const PAUSED: &str = "paused by the annotation waybill.dev/pause; before: ";

/// Returns whether `object` has the annotation.
pub(crate) fn requests_pause(object: &impl ResourceExt) -> bool {
    object.annotations().get(PAUSE).is_some_and(|value| value == "true")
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
