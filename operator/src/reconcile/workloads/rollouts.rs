//! Rolls out a Deployment whose pods have older settings than their job queue.
//!
//! The webhook gives a pod those settings when it is created, so no change reaches the template.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::WorkloadKey;
use super::pods::{ObservedWorkload, cannot};
use super::template_mistakes::labelled_group;
use crate::api::{ConsumerGroup, patching};
use crate::manifests::queue_pods::settings_hash;
use crate::reconcile::Context;

/// The annotation of a pod template whose change starts the rollout.
const REVISION: &str = "waybill.dev/queue-revision";

/// Starts a rollout if one is due, and returns whether it did.
pub(super) async fn start_if_outdated(
    key: &WorkloadKey,
    groups: &[Arc<ConsumerGroup>],
    workload: &ObservedWorkload,
    context: &Context,
) -> Result<bool, String> {
    let template = &workload.template.pod;
    let name = labelled_group(template, key);
    let Some(group) = groups.iter().find(|group| group.metadata.name.as_deref() == name) else {
        return Ok(false);
    };
    let wanted = settings_hash(group);
    // After a change and its reversal, the hash alone could be the one that the template has.
    let revision = format!("{}-{wanted}", group.metadata.generation.unwrap_or(0));
    let staying = workload.own_pods().filter(|pod| !pod.is_terminating());
    let is_current = staying.filter_map(|pod| pod.settings_hash.as_ref()).all(|it| *it == wanted);
    if is_current || template["metadata"]["annotations"][REVISION] == revision {
        return Ok(false);
    }
    let metadata = json!({ "annotations": { REVISION: revision } });
    let patch = Patch::Merge(json!({ "spec": { "template": { "metadata": metadata } } }));
    let api: Api<Deployment> = Api::namespaced(context.client.clone(), &key.namespace);
    let patched = api.patch(&key.name, &patching(), &patch).await;
    let name = patched.map_err(cannot("roll out the new settings"))?.name_any();
    let note = format!("rolling out the Deployment {name}, whose pods have older settings");
    context.events.about_workers(group, "Normal", "WorkersOutdated", &note).await;
    Ok(true)
}
