//! Answers admission reviews. Every pod is admitted, with a warning if it cannot get its sidecar.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::LimitRange;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tracing::{info, warn};

use super::patch::patch;
use super::resources::{ranged, resources};
use crate::api::Proxy;
use crate::manifests::injectable::{check_pod, check_ports};
use crate::manifests::{self, INJECT, INJECT_NAMESPACE, SIDECAR, Sidecar};
use crate::metrics::Admission;
use crate::reconcile::{Context, provide};
use crate::scope::Scope;

/// Answers an AdmissionReview (v1).
///
/// # Errors
/// `review` is not an AdmissionReview.
pub async fn answer(review: &Value, context: &Context, scope: &Scope) -> Result<Value, String> {
    let request = &review["request"];
    let uid = request["uid"].as_str().ok_or("there is no request.uid")?;
    let mut response = json!({ "uid": uid, "allowed": true });
    match changes(request, context, scope).await {
        Ok(changes) if changes.is_empty() => context.metrics.admission(Admission::Unchanged),
        Ok(changes) => {
            context.metrics.admission(Admission::Injected);
            response["patchType"] = json!("JSONPatch");
            response["patch"] = json!(STANDARD.encode(json!(changes).to_string()));
        }
        Err(reason) => {
            let name =
                request["object"]["metadata"]["generateName"].as_str().or(request["name"].as_str());
            context.metrics.admission(Admission::Missed);
            warn!(
                namespace = request["namespace"].as_str(),
                pod = name,
                "cannot inject a sidecar: {reason}"
            );
            response["warnings"] = json!([format!("waybill: this pod has no sidecar: {reason}")]);
        }
    }
    Ok(
        json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response }),
    )
}

/// Returns the patch for the pod, or the reason it cannot get a sidecar.
async fn changes(request: &Value, context: &Context, scope: &Scope) -> Result<Vec<Value>, String> {
    let pod = &request["object"];
    if pod["kind"] != "Pod" || !pod["spec"]["containers"].is_array() {
        return Err("the object under review is not a pod".to_owned());
    }
    let namespace = request["namespace"].as_str().ok_or("the request has no namespace")?;
    let label = |name: &str| pod["metadata"]["labels"][name].as_str();
    // The webhook configuration selects on this label; without it there is nothing to do.
    let Some(name) = label(INJECT) else { return Ok(Vec::new()) };
    let home = label(INJECT_NAMESPACE).unwrap_or(namespace);
    // The API server validates labels only after admission, and these values go into a request
    // path.
    if let Some(invalid) = [name, home].into_iter().find(|name| !is_name(name)) {
        return Err(format!("{invalid:?} is not a valid Proxy or namespace name"));
    }
    check_pod(pod)?;
    let proxy = proxy(home, name, namespace, context, scope).await?;
    check_ports(pod, &proxy)?;
    let sidecar = sidecar(&proxy, namespace, pod, context).await?;
    let changes = patch(pod, &sidecar);
    // The sidecar could not start without its configuration, and the pod would wait.
    let is_new = |change: &Value| {
        [&change["value"], &change["value"][0]].iter().any(|added| added["name"] == SIDECAR)
    };
    if request["dryRun"] != true && changes.iter().any(is_new) {
        provide(&proxy, namespace, context).await?;
        info!(namespace, proxy = name, "injecting a sidecar");
    }
    Ok(changes)
}

/// Returns whether `text` is a valid Proxy or namespace name.
fn is_name(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len())
        && text.bytes().all(inner)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

async fn proxy(
    home: &str,
    name: &str,
    namespace: &str,
    context: &Context,
    scope: &Scope,
) -> Result<Proxy, String> {
    if !scope.has(home) || !scope.has(namespace) {
        return Err("the operator does not manage this namespace".to_owned());
    }
    let proxies: Api<Proxy> = Api::namespaced(context.client.clone(), home);
    let proxy = match proxies.get_opt(name).await {
        Ok(Some(proxy)) => proxy,
        Ok(None) => return Err(format!("there is no Proxy {name} in the namespace {home}")),
        Err(error) => return Err(format!("the Proxy {name} cannot be read: {error}")),
    };
    let injection = &proxy.spec.injection;
    if !injection.enabled {
        return Err(format!("spec.injection.enabled of the Proxy {name} is false"));
    }
    if !injection.allows(home, namespace) {
        return Err(format!(
            "spec.injection.namespaces of the Proxy {name} in {home} does not have {namespace}"
        ));
    }
    Ok(proxy)
}

/// Builds the sidecar for this pod and namespace.
async fn sidecar(
    proxy: &Proxy,
    namespace: &str,
    pod: &Value,
    context: &Context,
) -> Result<Sidecar, String> {
    let ranges: Api<LimitRange> = Api::namespaced(context.client.clone(), namespace);
    let ranges = match ranges.list(&ListParams::default()).await {
        Ok(ranges) => ranges.items,
        Err(error) => {
            warn!(%error, namespace, "cannot list LimitRanges, injecting without");
            Vec::new()
        }
    };
    let resources = resources(&proxy.spec.injection.resources, pod, &ranged(&ranges));
    let user = pod["spec"]["securityContext"]["runAsUser"].as_i64();
    manifests::sidecar(proxy, namespace, &context.images, &resources, user)
        .map_err(|invalid| format!("the Proxy {} cannot be used: {invalid}", proxy.name_any()))
}
