//! Answers admission reviews. A pod gets its sidecar, or is rejected unless it can do without.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tracing::warn;

use super::injection::injected;
use super::json::difference;
use super::patch::record_omission;
use crate::api::QUEUE_LABEL;
use crate::manifests::SIDECAR;
use crate::manifests::injectable::{NEED, has, is_mirror, is_optional};
use crate::metrics::Admission;
use crate::reconcile::Context;
use crate::scope::Scope;

/// Answers an AdmissionReview (v1).
///
/// # Errors
/// `review` is not an AdmissionReview.
pub async fn answer(review: &Value, context: &Context, scope: &Scope) -> Result<Value, String> {
    let request = &review["request"];
    let uid = request["uid"].as_str().ok_or("there is no request.uid")?;
    let mut response = json!({ "uid": uid, "allowed": true });
    let (changes, admission) = match changes(request, context, scope).await {
        Ok(changes) if changes.is_empty() => (changes, Admission::Unchanged),
        Ok(changes) => (changes, Admission::Injected),
        Err(reason) => without_sidecar(request, scope, &reason, &mut response),
    };
    context.metrics.admission(admission);
    if !changes.is_empty() {
        response["patchType"] = json!("JSONPatch");
        response["patch"] = json!(STANDARD.encode(json!(changes).to_string()));
    }
    Ok(
        json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response }),
    )
}

/// Rejects a pod that cannot get its sidecar, or admits it with a warning. Returns its patch.
fn without_sidecar(
    request: &Value,
    scope: &Scope,
    reason: &str,
    response: &mut Value,
) -> (Vec<Value>, Admission) {
    let (pod, namespace) = (&request["object"], request["namespace"].as_str());
    let name = pod["metadata"]["generateName"].as_str().or(request["name"].as_str());
    warn!(namespace, pod = name, "cannot inject a sidecar: {reason}");
    if has(&pod["spec"]["initContainers"], SIDECAR) {
        return (Vec::new(), Admission::Unchanged);
    }
    let is_ours = is_pod(pod) && !is_mirror(pod) && namespace.is_some_and(|it| scope.has(it));
    if is_ours && !is_optional(pod) {
        let mut message = format!("this pod cannot get its sidecar: {reason}");
        // A job queue's worker would be of no use without one.
        if pod["metadata"]["labels"][QUEUE_LABEL].is_null() {
            message += &format!(". To start without one, annotate the pod with {NEED}: optional");
        }
        response["allowed"] = json!(false);
        response["status"] = json!({ "code": 403, "reason": "Forbidden", "message": message });
        return (Vec::new(), Admission::Rejected);
    }
    response["warnings"] = json!([format!("waybill: this pod has no sidecar: {reason}")]);
    (Vec::from_iter(is_ours.then(|| record_omission(reason))), Admission::Missed)
}

fn is_pod(object: &Value) -> bool {
    object["kind"] == "Pod" && object["spec"]["containers"].is_array()
}

/// Returns the patch for the pod, or the reason it cannot get a sidecar.
async fn changes(request: &Value, context: &Context, scope: &Scope) -> Result<Vec<Value>, String> {
    let pod = &request["object"];
    if !is_pod(pod) {
        return Err("the object under review is not a pod".to_owned());
    }
    let namespace = request["namespace"].as_str().ok_or("the request has no namespace")?;
    let injected = injected(pod, namespace, request["dryRun"] == true, context, scope).await?;
    Ok(difference("", pod, &injected))
}
