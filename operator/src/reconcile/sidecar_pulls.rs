//! Replaces application pods that wait for a sidecar image that cannot be pulled.
//!
//! A container cannot be removed from a pod. So the Proxy's status first records the workload, for
//! the webhook of every operator to read, and the next reconciliation deletes the pod.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::obstacles::with_advice;
use super::{ApiError, Context, objects, status, while_doing};
use crate::api::{Proxy, PullFailure};
use crate::manifests::SIDECAR;
use crate::names::key;

/// Milliseconds from a pod's start in which the kubelet may retry the pull.
const PATIENCE_MS: i64 = 120_000;
/// Milliseconds for which the workload's new pods get no sidecar.
const SUSPENSION_MS: i64 = 180_000;
/// Maximum workloads in a status. Further ones wait until an entry expires.
const FAILURES_MAX: usize = 50;
const PULL_ERRORS: [&str; 4] =
    ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"];
/// The controllers that replace a deleted pod.
const REPLACING: [&str; 4] = ["ReplicaSet", "StatefulSet", "DaemonSet", "Job"];
/// A Job counts a deleted pod as failed only if it has this finalizer.
const JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// Fails if the workload of the new `pod` recently could not pull the image of `sidecar`.
pub(crate) fn check_pull(
    proxy: &Proxy,
    pod: &Value,
    sidecar: &Value,
    context: &Context,
) -> Result<(), String> {
    let applies = |failure: &PullFailure| {
        let mut owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        sidecar["image"] == failure.image && owners.any(|owner| owner["uid"] == failure.owner)
    };
    let failure = recorded(proxy, context).into_iter().find(applies);
    failure.map_or(Ok(()), |it| Err(format!("its image cannot be pulled: {}", it.message)))
}

/// Describes the pods that wait for the image.
pub(super) fn describe(pods: &[Pod]) -> Vec<String> {
    pods.iter().filter_map(|pod| Some(format!("{}: {}", key(pod), pull_error(pod)?.1))).collect()
}

/// Deletes the waiting pods of recorded workloads. Returns the failures for the new status.
pub(super) async fn replace_pods(
    proxy: &Proxy,
    pods: &[Pod],
    context: &Context,
) -> Result<Vec<PullFailure>, ApiError> {
    let mut failures = recorded(proxy, context);
    let published = failures.len();
    for pod in pods {
        let Some(failure) = lasting_failure(pod, context.clock.now_ms()) else { continue };
        match failures.iter().position(|it| it.owner == failure.owner && it.image == failure.image)
        {
            Some(index) if index < published => {
                if !untrack(pod, context).await? {
                    continue;
                }
                objects::delete_pod(&context.client, &pod.namespace().unwrap_or_default(), pod)
                    .await?;
                let note = format!("{} is replaced: it cannot pull {}", key(pod), failure.image);
                context.events.warning(proxy, "PodReplaced", note).await;
            }
            None if failures.len() < FAILURES_MAX => failures.push(failure),
            _ => {}
        }
    }
    Ok(failures)
}

/// Keeps a Job from counting a pod that never ran against its `backoffLimit`.
///
/// Returns `false` if the pod has changed since it was read, because it may have started.
async fn untrack(pod: &Pod, context: &Context) -> Result<bool, ApiError> {
    let others: Vec<&String> = pod.finalizers().iter().filter(|it| *it != JOB_TRACKING).collect();
    if others.len() == pod.finalizers().len() {
        return Ok(true);
    }
    let metadata = json!({ "finalizers": others, "resourceVersion": pod.resource_version() });
    let api: Api<Pod> =
        Api::namespaced(context.client.clone(), &pod.namespace().unwrap_or_default());
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    match api.patch_metadata(&pod.name_any(), &PatchParams::default(), &patch).await {
        Ok(_patched) => Ok(true),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(false),
        Err(error) => Err(while_doing("remove a Job's finalizer from a pod")(error)),
    }
}

/// Returns the failures that still apply. A changed spec may be their fix.
fn recorded(proxy: &Proxy, context: &Context) -> Vec<PullFailure> {
    let current =
        proxy.status.iter().filter(|it| Some(it.observed_generation) == proxy.metadata.generation);
    let failures = current.flat_map(|status| &status.injected.pull_failures);
    failures
        .filter(|it| status::millis(&it.until) > Some(context.clock.now_ms()))
        .cloned()
        .collect()
}

fn lasting_failure(pod: &Pod, now_ms: i64) -> Option<PullFailure> {
    let (image, message) = pull_error(pod)?;
    let started_ms = pod.status.as_ref()?.start_time.as_ref()?.0.as_millisecond();
    let owner = pod.owner_references().iter().find(|owner| owner.controller == Some(true))?;
    (now_ms - started_ms >= PATIENCE_MS && REPLACING.contains(&owner.kind.as_str())).then(|| {
        let until = status::time(now_ms + SUSPENSION_MS);
        PullFailure { owner: owner.uid.clone(), image, message, until }
    })
}

/// Returns the image and the kubelet's error, if the application has not started because of them.
fn pull_error(pod: &Pod) -> Option<(String, String)> {
    let status = pod.status.as_ref().filter(|it| it.phase.as_deref() == Some("Pending"))?;
    let sidecar = status.init_container_statuses.iter().flatten().find(|it| it.name == SIDECAR)?;
    let waiting = sidecar.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref().filter(|reason| PULL_ERRORS.contains(reason))?;
    let message = format!("{:.300}", waiting.message.as_deref().unwrap_or(reason));
    Some((sidecar.image.clone(), with_advice(&message)))
}
