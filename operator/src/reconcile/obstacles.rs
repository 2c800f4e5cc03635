//! Finds Kubernetes' explanation for pods that do not start.
//!
//! Much of it appears only in events: pods that the API server rejects, and a kubelet's volume
//! errors.

use k8s_openapi::api::events::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;
use tracing::warn;

use super::Context;

/// Maximum events read per object.
const EVENTS_MAX: u32 = 100;

/// Fragments of Kubernetes messages, each with its remedy.
const ADVICE: [(&str, &str); 14] = [
    ("Insufficient ", "add a node, or lower spec.resources"),
    ("PersistentVolumeClaims", "check that the storage class exists and can provide the volume"),
    ("untolerated taint", "check the nodes, or set spec.pod.tolerations"),
    ("pulling image", "check spec.image and spec.pod.imagePullSecrets"),
    ("failed to pull", "check spec.image and spec.pod.imagePullSecrets"),
    ("must specify", "a quota of the namespace requires these values: set spec.resources"),
    ("requested: requests.storage", "raise the quota, or recreate the Broker with a smaller size"),
    ("exceeded quota", "raise the quota, or lower spec.resources"),
    ("violates PodSecurity", "spec.pod requests more privileges than the namespace allows"),
    ("runAsUser", "leave users to the cluster: spec.pod.securityContext: {}"),
    ("fsGroup", "leave groups to the cluster: spec.pod.securityContext: {}"),
    ("security context constraint", "leave users to the cluster: spec.pod.securityContext: {}"),
    ("no PriorityClass", "create it, or name another in spec.pod.priorityClassName"),
    ("secret \"", "create the Secret, or name another"),
];

/// Errors that a controller gets while an old pod with the same name is being replaced.
const TRANSIENT: [&str; 3] =
    ["pod updates may not change", "already exists", "object is being deleted"];

/// Returns `detail` with its remedy appended, if one is known.
pub(super) fn with_advice(detail: &str) -> String {
    let advice = ADVICE.iter().find(|(part, _)| detail.contains(part));
    advice.map_or_else(|| detail.to_owned(), |(_, advice)| format!("{detail} ({advice})"))
}

/// Returns the note of an object's newest event, if that is a warning. A later normal event means
/// that the failure is over.
pub(super) async fn newest_warning(
    context: &Context,
    namespace: &str,
    kind: &str,
    name: &str,
) -> Option<String> {
    let api: Api<Event> = Api::namespaced(context.client.clone(), namespace);
    let about = ListParams::default()
        .fields(&format!("regarding.kind={kind},regarding.name={name}"))
        .limit(EVENTS_MAX);
    let events = match api.list(&about).await {
        Ok(events) => events.items,
        // Events only add detail, and older installations lack the permission to list them.
        Err(error) => {
            warn!(%error, kind, name, "cannot list the events of an object");
            return None;
        }
    };
    let newest = events.into_iter().max_by_key(last_seen)?;
    let note = newest.note.filter(|_| newest.type_.as_deref() == Some("Warning"))?;
    let passes = TRANSIENT.iter().any(|detail| note.contains(detail));
    (!passes).then(|| note.trim().to_owned())
}

/// Returns when an event last occurred. Older clients use a different field.
fn last_seen(event: &Event) -> Option<Timestamp> {
    let series = event.series.as_ref().map(|series| series.last_observed_time.0);
    let last = event.deprecated_last_timestamp.as_ref().map(|time| time.0);
    let first = event.event_time.as_ref().map(|time| time.0);
    [series, last, first].into_iter().flatten().max()
}
