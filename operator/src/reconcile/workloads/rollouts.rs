//! Rolls out a Deployment whose pods have older settings than their job queue.
//!
//! The webhook gives a pod those settings when it is created, so no change reaches the template.
//!
//! Each rollout is a revision of the Deployment. One on top of a broken release would make
//! `kubectl rollout undo` return to that release. So a release must first end and its pods must
//! start, and until then its unready pods are replaced by deleting them.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::WorkloadKey;
use super::plan::{Stage, Worker};
use super::pods::{self, ObservedWorkload, cannot};
use super::residents::Residents;
use super::symptoms::PATIENCE_MS;
use super::template_mistakes::labelled_group;
use crate::api::{ConsumerGroup, patching};
use crate::manifests::queue_pods::{WORKERS_LABEL, settings_hash, timeouts_hash};
use crate::reconcile::Context;

/// The annotations of a pod template whose change starts the rollout.
const REVISION: &str = "waybill.dev/queue-revision";
const TIMEOUTS_REVISION: &str = "waybill.dev/timeouts-revision";
/// How often each replica is deleted for one change. If a template states its own hash of the
/// settings, each new pod looks outdated too, and would never get the time to start.
const TRIES_MAX: usize = 3;
/// Maximum pods that one call deletes.
const DELETIONS_MAX: usize = 20;

/// The annotations of a pod template, by name.
type Annotations = BTreeMap<&'static str, String>;

/// A change of the job queues, and the pods that lack it.
struct Change<'a> {
    annotation: &'static str,
    revision: String,
    pods: Vec<&'a Worker>,
}

/// The way to give the pods the changes that they lack.
struct Update<'a> {
    group: &'a ConsumerGroup,
    annotations: Annotations,
    needs_rollout: bool,
    /// The pods that are neither ready nor busy, so that nobody would miss them.
    unready: Vec<&'a Worker>,
}

impl<'a> Update<'a> {
    fn of(
        key: &WorkloadKey,
        groups: &'a [Arc<ConsumerGroup>],
        workload: &'a ObservedWorkload,
        residents: &Residents,
        now_ms: i64,
    ) -> Option<Self> {
        let template = &workload.template.pod;
        let name = labelled_group(template, key);
        let group: &ConsumerGroup =
            groups.iter().find(|group| group.metadata.name.as_deref() == name)?;
        let changes =
            [settings_change(group, workload), timeouts_change(group, groups, workload, residents)];
        let mut annotations = Annotations::new();
        let mut outdated = BTreeMap::new();
        for change in changes.into_iter().flatten() {
            if template["metadata"]["annotations"][change.annotation] != change.revision {
                annotations.insert(change.annotation, change.revision);
                outdated.extend(change.pods.into_iter().map(|pod| (pod.name.as_str(), pod)));
            }
        }
        if annotations.is_empty() {
            return None;
        }
        let is_rolling = workload.scale.is_rolling;
        let mut update = Self { group, annotations, needs_rollout: false, unready: Vec::new() };
        for pod in outdated.into_values() {
            let load = residents.load(pod);
            let is_unready =
                pod.stage == Stage::Unready || (is_rolling && pod.stage < Stage::Ready);
            // Without a probe, a pod that is about to crash is ready too.
            let is_young = pod.start_ms.is_some_and(|start_ms| now_ms - start_ms < PATIENCE_MS);
            if is_unready && load.jobs == 0 {
                update.unready.push(pod);
            } else if !is_rolling && (load.is_connected || !is_young) {
                update.needs_rollout = true;
            }
        }
        Some(update)
    }
}

/// Counts the pods that were deleted for the latest change.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    annotations: Annotations,
    deletions: usize,
}

impl Replacements {
    /// Deletes the unready pods with older settings, and returns whether there were any.
    pub(super) async fn delete_unready(
        &mut self,
        key: &WorkloadKey,
        groups: &[Arc<ConsumerGroup>],
        workload: &ObservedWorkload,
        residents: &Residents,
        context: &Context,
    ) -> Result<bool, String> {
        let update = Update::of(key, groups, workload, residents, context.clock.now_ms());
        let Some(update) = update.filter(|update| !update.needs_rollout) else { return Ok(false) };
        if update.annotations != self.annotations {
            *self = Self { annotations: update.annotations, deletions: 0 };
        }
        let left = (TRIES_MAX * workload.scale.replicas).saturating_sub(self.deletions);
        let count = update.unready.len().min(left).min(DELETIONS_MAX);
        for pod in update.unready.into_iter().take(count) {
            // The list of pods may be half a minute old.
            let latest = pods::read(&context.client, &key.namespace, &pod.name).await?;
            if latest.is_none_or(|latest| latest.stage == Stage::Ready) {
                continue;
            }
            pods::delete(&context.client, &key.namespace, &pod.name).await?;
            self.deletions += 1;
            let note = format!("deleted the unready pod {}, which has older settings", pod.name);
            context.events.about_workers(update.group, "Normal", "WorkersOutdated", &note).await;
        }
        Ok(count > 0)
    }
}

/// Starts a rollout if one is due, and returns whether the Deployment has changed.
pub(super) async fn start_if_outdated(
    key: &WorkloadKey,
    groups: &[Arc<ConsumerGroup>],
    workload: &ObservedWorkload,
    residents: &Residents,
    context: &Context,
) -> Result<bool, String> {
    let update = Update::of(key, groups, workload, residents, context.clock.now_ms());
    let Some(update) = update.filter(|update| update.needs_rollout) else { return Ok(false) };
    // A release may have begun since the Deployment was read.
    let patch = Patch::Merge(json!({
        "metadata": { "resourceVersion": workload.scale.version },
        "spec": { "template": { "metadata": { "annotations": update.annotations } } },
    }));
    let api: Api<Deployment> = Api::namespaced(context.client.clone(), &key.namespace);
    let name = match api.patch(&key.name, &patching(), &patch).await {
        Err(kube::Error::Api(status)) if status.code == 409 => return Ok(true),
        patched => patched.map_err(cannot("roll out the new settings"))?.name_any(),
    };
    let note = format!("rolling out the Deployment {name}, whose pods have older settings");
    context.events.about_workers(update.group, "Normal", "WorkersOutdated", &note).await;
    Ok(true)
}

/// Returns the pods that no rollout is replacing.
fn current_pods(workload: &ObservedWorkload) -> impl Iterator<Item = &Worker> {
    workload.staying_pods().filter(|pod| !pod.is_outdated)
}

/// Returns a change if a pod has older settings of the queue in its label.
fn settings_change<'a>(
    group: &ConsumerGroup,
    workload: &'a ObservedWorkload,
) -> Option<Change<'a>> {
    let wanted = settings_hash(group);
    let pods: Vec<_> = current_pods(workload)
        .filter(|pod| pod.settings_hash.as_ref().is_some_and(|hash| *hash != wanted))
        .collect();
    if pods.is_empty() {
        return None;
    }
    // After a change and its reversal, the hash alone could be the one that the template has.
    let revision = format!("{}-{wanted}", group.metadata.generation.unwrap_or(0));
    Some(Change { annotation: REVISION, revision, pods })
}

/// Likewise, if a pod's grace period is from other job timeouts than the further queues have now.
///
/// That period may be too short for a running job, so the rollout waits until those pods are idle.
fn timeouts_change<'a>(
    group: &ConsumerGroup,
    groups: &[Arc<ConsumerGroup>],
    workload: &'a ObservedWorkload,
    residents: &Residents,
) -> Option<Change<'a>> {
    let label = group.labels().get(WORKERS_LABEL)?;
    let others = groups.iter().map(Arc::as_ref).filter(|other| {
        other.metadata.name != group.metadata.name
            && other.labels().get(WORKERS_LABEL) == Some(label)
    });
    let wanted = timeouts_hash(others.clone());
    let pods: Vec<_> = current_pods(workload)
        .filter(|pod| pod.timeouts_hash.as_ref().is_some_and(|hash| *hash != wanted))
        .collect();
    if pods.is_empty() || pods.iter().any(|pod| residents.load(pod).jobs > 0) {
        return None;
    }
    let generations: i64 = others.filter_map(|other| other.metadata.generation).sum();
    let revision = format!("{generations}-{wanted}");
    Some(Change { annotation: TIMEOUTS_REVISION, revision, pods })
}
