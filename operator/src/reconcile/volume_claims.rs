//! The claims of a Broker's volumes. The template of a StatefulSet cannot be changed, so each claim is.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::objects::ApplyError;
use super::{Context, while_doing};
use crate::api::{Broker, FIELD_MANAGER};
use crate::manifests::{self, INSTANCE, BROKER_LABEL};
use crate::names::LAST_APPLIED;
use crate::names::broker_set;
use crate::quantity;

/// Gives the claims their labels, and asks for the size of the resource where a claim asks for less. They are found by their names, so those that were
/// made from snapshots are among them, and those of brokers that are gone. Returns whether all volumes have that size.
///
/// # Errors
/// The API server could not be asked, or the storage class does not let volumes grow.
pub(super) async fn reconcile(broker: &Broker, context: &Context) -> Result<bool, ApplyError> {
    if broker.spec.storage.ephemeral {
        return Ok(true);
    }
    let namespace = broker.namespace().unwrap_or_default();
    let api: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &namespace);
    let listed = api.list(&ListParams::default()).await.map_err(while_doing("list the claims"))?;
    let mut grown = true;
    for claim in listed.items.iter().filter(|claim| belongs_to(claim, broker)) {
        let (name, patch) = (claim.name_any(), changes(claim, broker));
        let has = claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage"));
        grown &= has.is_none_or(|has| {
            quantity::parse(&has.0) >= quantity::parse(&broker.spec.storage.size)
        });
        if let Some(why) = refused(claim) {
            return Err(ApplyError::Refused(format!(
                "PersistentVolumeClaim {name} does not grow: {why}"
            )));
        }
        if patch == json!({}) {
            continue;
        }
        let params =
            PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        match api.patch(&name, &params, &Patch::Merge(patch)).await {
            Ok(_changed) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 422) => {
                return Err(ApplyError::Refused(format!(
                    "PersistentVolumeClaim {name}: {}",
                    status.message
                )));
            }
            Err(error) => return Err(while_doing("change a claim")(error).into()),
        }
    }
    Ok(grown)
}

/// Why the storage does not let a volume grow, in its words.
fn refused(claim: &PersistentVolumeClaim) -> Option<String> {
    let conditions = claim.status.as_ref()?.conditions.iter().flatten();
    let mut failed = conditions
        .filter(|condition| condition.type_.ends_with("ResizeError") && condition.status == "True");
    failed.next().map(|condition| condition.message.clone().unwrap_or_default())
}

/// Whether a StatefulSet gives the claim to a broker of this resource.
fn belongs_to(claim: &PersistentVolumeClaim, broker: &Broker) -> bool {
    let name = claim.name_any();
    let number = name.strip_prefix(&format!("data-{}-", broker_set(&broker.name_any())));
    number.is_some_and(|number| {
        !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns what is to be changed, as a merge patch.
fn changes(claim: &PersistentVolumeClaim, broker: &Broker) -> Value {
    let mut changes = json!({});
    let name = broker.name_any();
    for (key, value) in manifests::labels_without_owner("broker", BROKER_LABEL, &name) {
        if claim.labels().get(&key) != Some(&value) {
            changes["metadata"]["labels"][key] = json!(value);
        }
    }
    // The template of an older operator gave it. Where somebody applies the claim its labels are theirs.
    if claim.labels().get(INSTANCE) == Some(&name)
        && !claim.annotations().contains_key(LAST_APPLIED)
    {
        changes["metadata"]["labels"][INSTANCE] = Value::Null;
    }
    let wanted = &broker.spec.storage.size;
    let asks = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    if asks.is_some_and(|asks| quantity::parse(&asks.0) < quantity::parse(wanted)) {
        changes["spec"] = json!({ "resources": { "requests": { "storage": wanted } } });
    }
    changes
}
