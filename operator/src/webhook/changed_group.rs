//! Stops a rollout that takes the workers of a ConsumerGroup to a group that nobody has declared.
//!
//! Brokers may create a group on first use, so the name alone proves no mistake. A Deployment whose
//! pods already use such a group is left alone.

use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::Value;

use super::lookup::Lookup;
use crate::api::ConsumerGroup;
use crate::manifests::INJECT;
use crate::manifests::worker::GROUP;
use crate::reconcile::BrokerResource;

/// Fails for the first pod of such a rollout. A failed lookup rejects no pod.
pub(super) async fn check(pod: &Value, lookup: &Lookup<'_>) -> Result<(), String> {
    let new = pod["metadata"]["annotations"][GROUP].as_str().unwrap_or_default();
    let Some(old) = abandoned_group(pod, new, lookup).await else { return Ok(()) };
    Err(format!(
        "{GROUP} is {new}, but its Deployment is the workload of the group {old}: correct the \
         annotation, or create a ConsumerGroup for {new}"
    ))
}

async fn abandoned_group(pod: &Value, new: &str, lookup: &Lookup<'_>) -> Option<String> {
    let Lookup { client, home, namespace } = *lookup;
    let deployment = deployment_of(pod["metadata"]["generateName"].as_str())?;
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let pods = pods.list_metadata(&ListParams::default().labels(INJECT).match_any()).await.ok()?;
    let used: Vec<&str> = pods
        .iter()
        .filter(|it| deployment_of(it.metadata.generate_name.as_deref()) == Some(deployment))
        .filter_map(|it| it.annotations().get(GROUP).map(String::as_str))
        .collect();
    if used.is_empty() || used.contains(&new) {
        return None;
    }
    let groups: Api<ConsumerGroup> = Api::namespaced(client.clone(), home);
    let groups = groups.list(&ListParams::default()).await.ok()?.items;
    let old = groups.iter().find(|group| {
        used.contains(&group.name_on_brokers())
            && group.spec.workload.as_ref().is_some_and(|workload| {
                workload.name == deployment
                    && workload.namespace.as_deref().unwrap_or(home) == namespace
            })
    })?;
    let is_declared = groups.iter().any(|group| group.name_on_brokers() == new);
    (!is_declared).then(|| old.name_on_brokers().to_owned())
}

/// A ReplicaSet gives its pods the `generateName` `DEPLOYMENT-HASH-`.
fn deployment_of(prefix: Option<&str>) -> Option<&str> {
    prefix?.rsplitn(3, '-').nth(2)
}
