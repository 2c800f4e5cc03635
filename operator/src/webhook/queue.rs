//! Turns the label of a job queue into the settings that a pod could also state itself; pure.

use kube::ResourceExt;
use serde_json::{Value, json};

use super::json::{entry, items_mut, set_default};
use crate::api::{ConsumerGroup, Proxy};
use crate::manifests::INJECT;
use crate::manifests::injectable::{CONCURRENCY, items};
use crate::manifests::queue_pods::{self, SETTINGS_HASH, TIMEOUTS_HASH, WAIT_FOR_WORKER};
use crate::manifests::worker::{GRACE_SECONDS, GROUP, PREFIX, asks_for_worker};
use crate::reconcile::{BrokerResource, job_timeout_ms};

/// Returns whether the pod belongs to the Deployment that the group names.
pub(super) fn is_replica(pod: &Value, namespace: &str, group: &ConsumerGroup) -> bool {
    let Some(workload) = &group.spec.workload else { return false };
    let home = workload.namespace.as_ref().or(group.metadata.namespace.as_ref());
    let owners = items(&pod["metadata"]["ownerReferences"]);
    let mut sets = owners.filter(|owner| owner["kind"] == "ReplicaSet");
    home.is_some_and(|home| home == namespace)
        && sets.any(|set| {
            queue_pods::belongs_to(set["name"].as_str().unwrap_or_default(), &workload.name)
        })
}

/// Returns whether the pod is to be unready until a worker has connected to its sidecar.
///
/// A labelled pod may only send, work through a shared Proxy, or connect only as a leader, and
/// would then never be ready. That looks like a broken release, so only the pod's author can say.
pub(super) fn waits_for_worker(pod: &Value) -> Result<bool, String> {
    match pod["metadata"]["annotations"][WAIT_FOR_WORKER].as_str() {
        Some("true") => Ok(true),
        Some("false") | None => Ok(false),
        Some(text) => Err(format!("{WAIT_FOR_WORKER} is {text:.20}: use true or false")),
    }
}

/// Completes the labels, the annotations and the grace period. The pod's own values stay.
///
/// `others` are the further job queues that name the pod's Deployment.
pub(super) fn expand(
    pod: &mut Value,
    group: &ConsumerGroup,
    others: &[ConsumerGroup],
    proxy: &Proxy,
) -> Result<(), String> {
    if proxy
        .spec
        .broker_ref
        .as_ref()
        .is_some_and(|broker| broker.name != group.spec.broker_ref.name)
    {
        let name = proxy.name_any();
        return Err(format!("the Proxy {name} uses another Broker: correct the label {INJECT}"));
    }
    if let Some(other) = pod["metadata"]["annotations"][GROUP].as_str()
        && other != group.name_on_brokers()
    {
        return Err(format!("{GROUP} is {other:.120}, which contradicts the label: remove it"));
    }
    // Network policies, monitors and the Proxy's controller select pods by this label.
    if group.spec.broker_ref.team(group).is_none() {
        set_default(pod, &["metadata", "labels", INJECT], json!(proxy.name_any()));
    }
    let mut annotations = vec![(SETTINGS_HASH.to_owned(), queue_pods::settings_hash(group))];
    annotations.extend(queue_pods::concurrency(group).map(|it| (CONCURRENCY.to_owned(), it)));
    let handler = queue_pods::handler_settings(group);
    if !handler.is_empty() || asks_for_worker(pod) {
        let topic = &pod["metadata"]["annotations"][format!("{PREFIX}topic")];
        if group.spec.topics.is_empty() && topic.is_null() {
            return Err(format!("the group {} has no topic: set spec.topics", group.name_any()));
        }
        let settings = handler.into_iter().chain(queue_pods::source_settings(group));
        annotations.extend(settings.map(|(name, value)| (format!("{PREFIX}{name}"), value)));
    }
    for (name, value) in annotations {
        set_default(pod, &["metadata", "annotations", &name], json!(value));
    }
    let queues = others.iter().chain([group]);
    if let Some(timeout_ms) = queues.filter_map(|queue| job_timeout_ms(proxy, &queue.spec)).max() {
        let grace = entry(pod, &["spec", "terminationGracePeriodSeconds"]);
        let own = grace.as_i64();
        *grace = json!(queue_pods::grace_seconds(own, timeout_ms));
        if !own.is_some_and(queue_pods::is_own_grace) {
            let hash = json!(queue_pods::timeouts_hash(others));
            set_default(pod, &["metadata", "annotations", TIMEOUTS_HASH], hash);
        }
    }
    Ok(())
}

/// Keeps the hours of a grace period from delaying the restart of a container that hangs.
pub(super) fn keep_restarts_quick(pod: &mut Value) {
    for list in ["/spec/initContainers", "/spec/containers"] {
        for container in items_mut(pod, list) {
            for kind in ["startupProbe", "livenessProbe"] {
                if let Some(probe) = container.get_mut(kind).filter(|probe| probe.is_object()) {
                    set_default(probe, &["terminationGracePeriodSeconds"], json!(GRACE_SECONDS));
                }
            }
        }
    }
}

/// Returns the variables that the libraries and `waybill work` read, apart from the keys.
pub(super) fn variables(pod: &Value, group: &ConsumerGroup, endpoint: &str) -> Vec<Value> {
    let all = [
        ("WAYBILL_CONCURRENCY", pod["metadata"]["annotations"][CONCURRENCY].as_str()),
        ("WAYBILL_QUEUE", group.spec.job_queue.then(|| group.name_on_brokers())),
        ("WAYBILL_ENDPOINT", Some(endpoint)),
    ];
    let variable = |(name, value): (&str, Option<&str>)| {
        value.map(|value| json!({ "name": name, "value": value }))
    };
    all.into_iter().filter_map(variable).collect()
}
