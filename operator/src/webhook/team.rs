//! Completes the pods of a team's job queue, which work through the Broker's shared Proxy.
//!
//! They get no sidecar. It would call the brokers as their super user, and whoever can create a pod
//! in the namespace could read that key.

use kube::ResourceExt;
use serde_json::{Value, json};

use super::json::entry;
use crate::api::{ConsumerGroup, Proxy};
use crate::manifests::teams::{NAMESPACE, SHARED_PROXY};
use crate::manifests::{INJECT, Ports};
use crate::names::proxy_endpoint;
use crate::reconcile::{Context, teams};

/// The ports that such a pod gives up for a sidecar: none.
pub(super) const PORTS: Ports = Ports { clients: 0, admin: 0 };

/// Returns the Proxy for a pod in `namespace`, or why the pod cannot work for the team's group.
pub(super) async fn proxy(
    pod: &Value,
    namespace: &str,
    group: &ConsumerGroup,
    context: &Context,
) -> Result<Proxy, String> {
    let name = group.name_any();
    if group.namespace().as_deref() != Some(namespace) || !group.spec.job_queue {
        return Err(format!(
            "{name} is on a Broker elsewhere, so it must be a JobQueue in the pod's namespace"
        ));
    }
    if !pod["metadata"]["labels"][INJECT].is_null() {
        return Err(format!(
            "the pods of {name} use a shared Proxy and have no sidecar: remove the label {INJECT}"
        ));
    }
    let host = teams::host(&group.spec.broker_ref, namespace, context).await;
    Ok(host.map_err(|error| error.to_string())??.proxy)
}

/// Marks the pod as complete without a sidecar, and returns the address for its workers.
pub(super) fn connect(pod: &mut Value, proxy: &Proxy) -> String {
    let endpoint = proxy_endpoint(proxy);
    *entry(pod, &["metadata", "annotations", SHARED_PROXY]) = json!(endpoint);
    endpoint
}

/// Returns the variable that puts all queues of a library into the team's part of the names.
pub(super) fn variable(namespace: &str) -> Value {
    json!({ "name": NAMESPACE, "value": namespace })
}
