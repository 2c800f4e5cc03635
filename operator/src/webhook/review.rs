//! Answers admission reviews. Every pod is admitted, with a warning if it cannot get its sidecar.

use std::fmt::Debug;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::LimitRange;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::patch::{patch, record_omission};
use super::quota;
use super::resources::{ranged, resources};
use crate::api::Proxy;
use crate::manifests::injectable::{check_pod, check_ports, has};
use crate::manifests::{self, INJECT, INJECT_NAMESPACE, SIDECAR, Sidecar};
use crate::metrics::Admission;
use crate::reconcile::{Context, check_start, provide};
use crate::scope::Scope;

/// Answers an AdmissionReview (v1).
///
/// # Errors
/// `review` is not an AdmissionReview.
pub async fn answer(review: &Value, context: &Context, scope: &Scope) -> Result<Value, String> {
    let request = &review["request"];
    let uid = request["uid"].as_str().ok_or("there is no request.uid")?;
    let mut response = json!({ "uid": uid, "allowed": true });
    let (changes, omission) = match changes(request, context, scope).await {
        Ok(Decision::Inject(changes)) => (changes, None),
        Ok(Decision::Omit(reason)) => {
            (vec![record_omission(&request["object"], &reason)], Some(reason))
        }
        Err(reason) => (Vec::new(), Some(reason)),
    };
    if !changes.is_empty() {
        response["patchType"] = json!("JSONPatch");
        response["patch"] = json!(STANDARD.encode(json!(changes).to_string()));
    }
    match omission {
        None if changes.is_empty() => context.metrics.admission(Admission::Unchanged),
        None => context.metrics.admission(Admission::Injected),
        Some(reason) => {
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

/// The answer for a pod that may have a sidecar.
enum Decision {
    Inject(Vec<Value>),
    /// The sidecar would keep the pod from starting, for a reason that the pod does not show.
    Omit(String),
}

/// Returns the patch for the pod, or the reason it cannot get a sidecar.
async fn changes(request: &Value, context: &Context, scope: &Scope) -> Result<Decision, String> {
    let pod = &request["object"];
    if pod["kind"] != "Pod" || !pod["spec"]["containers"].is_array() {
        return Err("the object under review is not a pod".to_owned());
    }
    let namespace = request["namespace"].as_str().ok_or("the request has no namespace")?;
    let label = |name: &str| pod["metadata"]["labels"][name].as_str();
    // The webhook configuration selects on this label; without it there is nothing to do.
    let Some(name) = label(INJECT) else { return Ok(Decision::Inject(Vec::new())) };
    let home = label(INJECT_NAMESPACE).unwrap_or(namespace);
    // The API server validates labels only after admission, and these values go into a request
    // path.
    if let Some(invalid) = [name, home].into_iter().find(|name| !is_name(name)) {
        return Err(format!("{invalid:?} is not a valid Proxy or namespace name"));
    }
    check_pod(pod)?;
    let proxy = proxy(home, name, namespace, context, scope).await?;
    check_ports(pod, &proxy)?;
    let (ranges, quotas) = tokio::join!(
        list_or_empty(Api::namespaced(context.client.clone(), namespace)),
        list_or_empty(Api::namespaced(context.client.clone(), namespace)),
    );
    let sidecar = sidecar(&proxy, namespace, pod, &ranges, context)?;
    if !has(&pod["spec"]["initContainers"], SIDECAR)
        && let Err(reason) = quota::check(pod, &sidecar.container, &quotas, &ranges)
            .and_then(|()| check_start(&proxy, pod, &sidecar.container, context))
    {
        return Ok(Decision::Omit(reason));
    }
    let changes = patch(pod, &sidecar);
    // The sidecar could not start without its configuration, and the pod would wait.
    let is_new = |change: &Value| {
        [&change["value"], &change["value"][0]].iter().any(|added| added["name"] == SIDECAR)
    };
    if request["dryRun"] != true && changes.iter().any(is_new) {
        provide(&proxy, namespace, context).await?;
        info!(namespace, proxy = name, "injecting a sidecar");
    }
    Ok(Decision::Inject(changes))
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
    ranges: &[LimitRange],
    context: &Context,
) -> Result<Sidecar, String> {
    let resources = resources(&proxy.spec.injection.resources, pod, &ranged(ranges));
    let user = pod["spec"]["securityContext"]["runAsUser"].as_i64();
    manifests::sidecar(proxy, namespace, &context.images, &resources, user)
        .map_err(|invalid| format!("the Proxy {} cannot be used: {invalid}", proxy.name_any()))
}
