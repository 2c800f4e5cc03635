//! Delays the SIGTERM of a web application until its worker has no job left; pure.
//!
//! A job may need any of the pod's containers, such as a proxy in front of the application.

use serde_json::{Value, json};

use super::json::{entry, items_mut, push, set_default};
use super::mesh;
use crate::api::QUEUE_LABEL;
use crate::manifests::injectable::{is_application, items};
use crate::manifests::worker::Worker;

const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// The parts of a container that may refer to one of its ports by name.
const PORT_USERS: [&str; 5] =
    ["startupProbe", "readinessProbe", "livenessProbe", "lifecycle/postStart", "lifecycle/preStop"];

/// Returns whether a container of the application has a `preStop` hook.
pub(super) fn has_own_hook(pod: &Value) -> bool {
    let has_hook = |it: &Value| is_application(it) && it["lifecycle"]["preStop"].is_object();
    items(&pod["spec"]["containers"]).any(has_hook)
}

/// Makes all containers of `pod` wait for `worker`, which is not among them yet.
pub(super) fn delay_signals(pod: &mut Value, worker: &mut Worker) {
    // Pods with only annotations keep their shape, and the group warns of their hook.
    if pod["metadata"]["labels"][QUEUE_LABEL].is_string() && has_own_hook(pod) {
        return make_native_sidecars(pod, &mut worker.container);
    }
    let hook = json!({ "httpGet": { "path": "/drained", "port": worker.hook_port } });
    for container in items_mut(pod, "/spec/containers") {
        set_default(container, &["lifecycle", "preStop"], hook.clone());
    }
    mesh::admit_kubelet(pod, worker.hook_port);
}

/// A container has only one hook, and to chain two would take a shell. The kubelet signals a native
/// sidecar after its hook, and only when the ordinary containers have exited.
fn make_native_sidecars(pod: &mut Value, worker: &mut Value) {
    let Value::Array(mut containers) = entry(pod, &["spec", "containers"]).take() else { return };
    if let Some(first) = containers.iter().find(|it| is_application(it)) {
        set_default(pod, &["metadata", "annotations", DEFAULT_CONTAINER], first["name"].clone());
    }
    for container in &mut containers {
        move_ports(container, worker);
    }
    // A startup probe now delays the later containers, so it must not depend on them.
    containers.sort_by_key(|it| (is_application(it), it["startupProbe"].is_object()));
    for mut container in containers {
        *entry(&mut container, &["restartPolicy"]) = json!("Always");
        push(entry(pod, &["spec", "initContainers"]), container);
    }
}

/// Before Kubernetes 1.33, a Service does not find the named port of a native sidecar.
fn move_ports(container: &mut Value, worker: &mut Value) {
    let ports = container.as_object_mut().and_then(|it| it.remove("ports")).unwrap_or_default();
    for port in items(&ports) {
        for user in PORT_USERS {
            for action in ["httpGet", "tcpSocket"] {
                let used = container.pointer_mut(&format!("/{user}/{action}/port"));
                if let Some(used) = used.filter(|used| **used == port["name"]) {
                    *used = port["containerPort"].clone();
                }
            }
        }
        // Two containers may use one name, of which a Service takes the first.
        let mut port = port.clone();
        if items(&worker["ports"]).any(|it| it["name"] == port["name"]) {
            *entry(&mut port, &["name"]) = Value::Null;
        }
        push(entry(worker, &["ports"]), port);
    }
}
