//! Rolls out a Deployment whose pods have older settings than their job queue.
//!
//! The webhook gives a pod those settings when it is created, so no change reaches the template.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::WorkloadKey;
use super::pods::{ObservedWorkload, cannot};
use super::residents::Residents;
use super::template_mistakes::labelled_group;
use crate::api::{ConsumerGroup, patching};
use crate::manifests::queue_pods::{WORKERS_LABEL, settings_hash, timeouts_hash};
use crate::reconcile::Context;

/// The annotations of a pod template whose change starts the rollout.
const REVISION: &str = "waybill.dev/queue-revision";
const TIMEOUTS_REVISION: &str = "waybill.dev/timeouts-revision";

/// Starts a rollout if one is due, and returns whether it did.
pub(super) async fn start_if_outdated(
    key: &WorkloadKey,
    groups: &[Arc<ConsumerGroup>],
    workload: &ObservedWorkload,
    residents: &Residents,
    context: &Context,
) -> Result<bool, String> {
    let template = &workload.template.pod;
    let name = labelled_group(template, key);
    let Some(group) = groups.iter().find(|group| group.metadata.name.as_deref() == name) else {
        return Ok(false);
    };
    let due =
        [settings_revision(group, workload), timeouts_revision(group, groups, workload, residents)];
    let is_new =
        |(name, value): &(&str, String)| template["metadata"]["annotations"][*name] != *value;
    let annotations: BTreeMap<_, _> = due.into_iter().flatten().filter(is_new).collect();
    if annotations.is_empty() {
        return Ok(false);
    }
    let metadata = json!({ "annotations": annotations });
    let patch = Patch::Merge(json!({ "spec": { "template": { "metadata": metadata } } }));
    let api: Api<Deployment> = Api::namespaced(context.client.clone(), &key.namespace);
    let patched = api.patch(&key.name, &patching(), &patch).await;
    let name = patched.map_err(cannot("roll out the new settings"))?.name_any();
    let note = format!("rolling out the Deployment {name}, whose pods have older settings");
    context.events.about_workers(group, "Normal", "WorkersOutdated", &note).await;
    Ok(true)
}

/// Returns the annotation for a rollout, if a pod has older settings of the queue in its label.
fn settings_revision(
    group: &ConsumerGroup,
    workload: &ObservedWorkload,
) -> Option<(&'static str, String)> {
    let wanted = settings_hash(group);
    let mut given = workload.staying_pods().filter_map(|pod| pod.settings_hash.as_ref());
    given.find(|hash| **hash != wanted)?;
    // After a change and its reversal, the hash alone could be the one that the template has.
    Some((REVISION, format!("{}-{wanted}", group.metadata.generation.unwrap_or(0))))
}

/// Likewise, if a pod's grace period is from other job timeouts than the further queues have now.
///
/// That period may be too short for a running job, so the rollout waits until those pods are idle.
fn timeouts_revision(
    group: &ConsumerGroup,
    groups: &[Arc<ConsumerGroup>],
    workload: &ObservedWorkload,
    residents: &Residents,
) -> Option<(&'static str, String)> {
    let label = group.labels().get(WORKERS_LABEL)?;
    let others = groups.iter().map(Arc::as_ref).filter(|other| {
        other.metadata.name != group.metadata.name
            && other.labels().get(WORKERS_LABEL) == Some(label)
    });
    let wanted = timeouts_hash(others.clone());
    let outdated: Vec<_> = workload
        .staying_pods()
        .filter(|pod| pod.timeouts_hash.as_ref().is_some_and(|hash| *hash != wanted))
        .collect();
    if outdated.is_empty() || outdated.iter().any(|pod| residents.load(pod).jobs > 0) {
        return None;
    }
    let generations: i64 = others.filter_map(|other| other.metadata.generation).sum();
    Some((TIMEOUTS_REVISION, format!("{generations}-{wanted}")))
}
