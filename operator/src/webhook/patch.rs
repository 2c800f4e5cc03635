//! Adds the sidecar and the worker to a pod; pure.

use serde_json::{Value, json};

use super::json::{entry, insert, push};
use super::{mesh, shutdown};
use crate::manifests::injectable::{NAMED_IMAGE, OMITTED, has, items};
use crate::manifests::teams::WORKER_GATE;
use crate::manifests::worker::{WORKER, Worker};
use crate::manifests::worker_pod::{READINESS, READINESS_DIR, READINESS_FILE, needs_relay};
use crate::manifests::{SIDECAR, Sidecar};

/// Adds the containers, the volume and the pull Secrets. Existing parts are skipped, because the
/// webhook may be called repeatedly.
pub(super) fn inject(pod: &mut Value, sidecar: Sidecar) {
    if !has(&pod["spec"]["initContainers"], SIDECAR) {
        *entry(pod, &["metadata", "annotations", NAMED_IMAGE]) = sidecar.container["image"].clone();
        // As early as possible, so that the other init containers can use the sidecar too.
        let index = mesh::first_index_with_network(pod);
        insert(entry(pod, &["spec", "initContainers"]), index, sidecar.container);
    }
    if let Some(worker) = sidecar.worker {
        add_worker(pod, worker);
    }
    if !has(&pod["spec"]["volumes"], SIDECAR) {
        push(entry(pod, &["spec", "volumes"]), sidecar.volume);
    }
    add_pull_secrets(pod, &sidecar.pull_secrets);
}

/// Adds only the worker, if there is one, to a pod that uses a shared Proxy.
pub(super) fn inject_worker(pod: &mut Value, sidecar: Sidecar) {
    if let Some(worker) = sidecar.worker {
        add_worker(pod, worker);
        add_pull_secrets(pod, &sidecar.pull_secrets);
    }
}

/// Keeps a pod without a sidecar unready until the operator has seen its worker.
pub(super) fn add_worker_gate(pod: &mut Value) {
    *entry(pod, &["metadata", "labels", WORKER_GATE]) = json!("gated");
    let gate = json!({ "conditionType": WORKER_GATE });
    if !items(&pod["spec"]["readinessGates"]).any(|other| *other == gate) {
        push(entry(pod, &["spec", "readinessGates"]), gate);
    }
}

fn add_worker(pod: &mut Value, mut worker: Worker) {
    if needs_relay(pod) {
        relay_readiness(pod, &mut worker.container);
    }
    shutdown::delay_signals(pod, &mut worker);
    // Last, so that the application stays the default container of kubectl.
    push(entry(pod, &["spec", "containers"]), worker.container);
}

fn add_pull_secrets(pod: &mut Value, secrets: &[String]) {
    for secret in secrets {
        if !has(&pod["spec"]["imagePullSecrets"], secret) {
            push(entry(pod, &["spec", "imagePullSecrets"]), json!({ "name": secret }));
        }
    }
}

/// Asks the operator for the annotation [`READINESS`], and shows that to the worker as a file.
fn relay_readiness(pod: &mut Value, worker: &mut Value) {
    *entry(pod, &["metadata", "labels", READINESS]) = json!("relayed");
    let name = format!("{WORKER}-readiness");
    let field = json!({ "fieldPath": format!("metadata.annotations['{READINESS}']") });
    let files = json!({ "items": [{ "path": READINESS_FILE, "fieldRef": field }] });
    push(entry(pod, &["spec", "volumes"]), json!({ "name": name, "downwardAPI": files }));
    let mount = json!({ "name": name, "mountPath": READINESS_DIR, "readOnly": true });
    push(entry(worker, &["volumeMounts"]), mount);
}

/// Returns the operation that records why a pod has no sidecar. The pod must have annotations.
pub(super) fn record_omission(reason: &str) -> Value {
    let path = format!("/metadata/annotations/{}", OMITTED.replace('/', "~1"));
    json!({ "op": "add", "path": path, "value": reason })
}
