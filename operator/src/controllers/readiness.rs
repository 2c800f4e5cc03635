//! Relays to injected workers the results of the probes that only the kubelet can run.

use std::sync::Arc;

use futures::future;
use k8s_openapi::api::core::v1::Pod;
use kube::api::Patch;
use kube::runtime::controller::{Action, Config};
use kube::runtime::{Controller, watcher};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::watch::log_watch_errors;
use crate::api::patching;
use crate::manifests::injectable::{items, pod_containers};
use crate::manifests::worker_pod::{READINESS, has_opaque_probe};
use crate::names::key;
use crate::reconcile::Context;
use crate::scope::Scope;

/// Maximum pods annotated at once.
const CONCURRENCY: u16 = 8;

/// Annotates the pods in `scope` that the webhook has labelled for this, until `stop`.
pub(super) async fn run_readiness_controller(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let controllers = scope.apis::<Pod>(&context.client).into_iter().map(|api| {
        let controller = Controller::new(api, watcher::Config::default().labels(READINESS))
            .with_config(Config::default().concurrency(CONCURRENCY));
        log_watch_errors(controller.run(relay, on_error, Arc::new(context.clone())))
    });
    stop.run_until_cancelled(future::join_all(controllers)).await;
}

async fn relay(pod: Arc<Pod>, context: Arc<Context>) -> Result<Action, kube::Error> {
    let wanted = readiness(&json!(*pod));
    if pod.metadata.deletion_timestamp.is_none()
        && pod.annotations().get(READINESS) != Some(&wanted)
    {
        let api: Api<Pod> =
            Api::namespaced(context.client.clone(), &pod.namespace().unwrap_or_default());
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { READINESS: wanted } } }));
        api.patch_metadata(&pod.name_any(), &patching(), &patch).await?;
    }
    Ok(Action::await_change())
}

fn on_error(pod: Arc<Pod>, error: &kube::Error, context: Arc<Context>) -> Action {
    warn!(pod = key(&*pod), %error, "cannot tell a worker whether its pod is ready, retrying");
    Action::requeue(context.intervals.retry_min * 5)
}

/// An application stays ready until it restarts, since a job may keep it too busy for its probe.
fn readiness(pod: &Value) -> String {
    let (status, mut restarts) = (&pod["status"], 0_u64);
    let (mut is_ready, mut is_running) = (true, true);
    for container in pod_containers(pod).filter(|it| has_opaque_probe(it)) {
        let mut all =
            items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
        let own = all.find(|it| it["name"] == container["name"]).unwrap_or(&Value::Null);
        is_ready &= own["ready"] == true;
        is_running &= own["state"]["running"].is_object();
        restarts = restarts.saturating_add(own["restartCount"].as_u64().unwrap_or(0));
    }
    let ready = format!("ready after {restarts} restarts");
    let stays_ready = is_running && pod["metadata"]["annotations"][READINESS] == ready;
    if is_ready || stays_ready { ready } else { "starting".to_owned() }
}
