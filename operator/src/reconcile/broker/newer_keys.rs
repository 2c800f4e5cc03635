//! Decides whether brokers get the keys with which an older broker does not start.

use k8s_openapi::api::core::v1::ConfigMap;

use crate::admin::EffectiveConfig;
use crate::api::Broker;
use crate::manifests::KnownKeys;
use crate::reconcile::pods::ObservedPod;

/// Returns the previous decision. A new Broker with the operator's own image knows the keys.
pub(super) fn configured(broker: &Broker, live: Option<&ConfigMap>) -> KnownKeys {
    let has = |key: &str| match live.and_then(|map| map.data.as_ref()) {
        Some(files) => files.values().any(|text| text.contains(&format!("\"{key}\""))),
        None => broker.spec.image.is_none(),
    };
    KnownKeys { cluster_brokers: has("clusterBrokers"), client_endpoint: has("clientEndpoint") }
}

/// Returns the keys that all pods know. Where a pod gives no evidence, `before` applies.
pub(super) fn supported(broker: &Broker, pods: &[ObservedPod], before: KnownKeys) -> KnownKeys {
    let is_pinned = broker.spec.image.is_some();
    let all_know = |lacks: fn(&EffectiveConfig) -> bool, before: bool| {
        let knows = |pod: &ObservedPod| match &pod.configuration {
            Some(Ok(effective)) => Some(!lacks(effective)),
            // After a downgrade, the pod fails before it can be queried.
            _ => (is_pinned && pod.failure()?.contains("exited with code 64")).then_some(false),
        };
        if pods.is_empty() { before } else { pods.iter().all(|pod| knows(pod).unwrap_or(before)) }
    };
    KnownKeys {
        cluster_brokers: all_know(|it| it.lacks_cluster_brokers, before.cluster_brokers),
        client_endpoint: all_know(|it| it.lacks_client_endpoint, before.client_endpoint),
    }
}
