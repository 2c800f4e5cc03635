//! Answers admission reviews. A pod gets its sidecar, or is rejected unless it can do without.

use std::fmt::Debug;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::LimitRange;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::environment::Imports;
use super::patch::{patch, record_omission};
use super::quota;
use super::resources::{ranged, resources};
use crate::api::Proxy;
use crate::manifests::injectable::{
    NEED, check_pod, choose_ports, has, is_mirror, is_optional, stated_concurrency,
    stops_deliveries,
};
use crate::manifests::worker::worker;
use crate::manifests::{self, INJECT, INJECT_NAMESPACE, Ports, SIDECAR, Sidecar};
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
        let message = format!(
            "this pod cannot get its sidecar: {reason}. To start without one, annotate the pod \
             with {NEED}: optional"
        );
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
    let ports = choose_ports(pod, &proxy)?;
    let (ranges, imports) = tokio::join!(
        list_or_empty(Api::namespaced(context.client.clone(), namespace)),
        Imports::read(pod, namespace, &context.client),
    );
    let mut sidecar = sidecar(&proxy, namespace, pod, ports, &ranges, context)?;
    if stops_deliveries(pod)? {
        sidecar.stop_deliveries_on_deletion();
    }
    sidecar.worker = worker(pod, &proxy, &sidecar, ports, &context.images)?;
    if let Some(number) = stated_concurrency(pod)? {
        sidecar.state_concurrency(number);
    }
    // Any other pod gets its sidecar, and the quota rejects both.
    if is_optional(pod) && !has(&pod["spec"]["initContainers"], SIDECAR) {
        let quotas = list_or_empty(Api::namespaced(context.client.clone(), namespace)).await;
        quota::check(pod, &sidecar, &quotas, &ranges)?;
    }
    let changes = patch(pod, &sidecar, |container| imports.supply(container));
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

async fn list_or_empty<K: Clone + Debug + DeserializeOwned>(api: Api<K>) -> Vec<K> {
    match api.list(&ListParams::default()).await {
        Ok(listed) => listed.items,
        Err(error) => {
            warn!(%error, "cannot list the quotas or limit ranges, injecting without");
            Vec::new()
        }
    }
}

/// Builds the sidecar for this pod and namespace.
fn sidecar(
    proxy: &Proxy,
    namespace: &str,
    pod: &Value,
    ports: Ports,
    ranges: &[LimitRange],
    context: &Context,
) -> Result<Sidecar, String> {
    let resources = resources(&proxy.spec.injection.resources, pod, &ranged(ranges));
    let user = pod["spec"]["securityContext"]["runAsUser"].as_i64();
    manifests::sidecar(proxy, namespace, &context.images, &resources, user, ports)
        .map_err(|invalid| format!("the Proxy {} cannot be used: {invalid}", proxy.name_any()))
}
