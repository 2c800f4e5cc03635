//! Decides whether brokers get the key `clusterBrokers`, with which 0.1.0 does not start.

use k8s_openapi::api::core::v1::ConfigMap;

use crate::api::Broker;
use crate::reconcile::pods::ObservedPod;

/// Returns the previous decision. A new Broker with the operator's own image knows the key.
pub(crate) fn is_configured(broker: &Broker, live: Option<&ConfigMap>) -> bool {
    match live.and_then(|map| map.data.as_ref()) {
        Some(files) => files.values().any(|text| text.contains("\"clusterBrokers\"")),
        None => broker.spec.image.is_none(),
    }
}

/// Returns whether all pods know the key. Where a pod gives no evidence, `before` applies.
pub(crate) fn is_supported(broker: &Broker, pods: &[ObservedPod], before: bool) -> bool {
    let is_pinned = broker.spec.image.is_some();
    let knows = |pod: &ObservedPod| match &pod.configuration {
        Some(Ok(effective)) => Some(!effective.lacks_cluster_brokers),
        // After a downgrade, the pod fails before it can be queried.
        _ => (is_pinned && pod.failure()?.contains("exited with code 64")).then_some(false),
    };
    if pods.is_empty() { before } else { pods.iter().all(|pod| knows(pod).unwrap_or(before)) }
}
