//! Describes a pod to its injected worker, in the variable that `waybill work` reads; pure.

use serde_json::{Value, json};

use super::Ports;
use super::injectable::{is_application, items, pod_containers};
use crate::api::QUEUE_LABEL;

/// The label of a pod whose readiness the operator relays, and the annotation in which it does.
pub(crate) const READINESS: &str = "waybill.dev/application-readiness";
/// The place of that annotation in the worker's container.
pub(crate) const READINESS_DIR: &str = "/etc/waybill-pod";
pub(crate) const READINESS_FILE: &str = "readiness";
const FIRST_HOOK_PORT: u16 = 10_935;
const PROBES: [&str; 2] = ["startupProbe", "readinessProbe"];

/// Returns a port for the worker that the pod is not known to use.
pub(super) fn hook_port(pod: &Value, sidecar: Ports, handler: u16) -> u16 {
    let declared = pod_containers(pod).flat_map(|container| items(&container["ports"]));
    let mut taken: Vec<i64> = declared.filter_map(|it| it["containerPort"].as_i64()).collect();
    taken.extend([sidecar.clients, sidecar.admin, handler.into()].map(i64::from));
    taken.sort_unstable();
    let is_free = |port: &u16| taken.binary_search(&i64::from(*port)).is_err();
    (FIRST_HOOK_PORT..u16::MAX).find(is_free).unwrap_or(u16::MAX)
}

pub(super) fn variables(pod: &Value, hook_port: u16) -> [Value; 2] {
    let containers = items(&pod["spec"]["containers"]).filter(|it| is_application(it));
    let probes = containers.flat_map(|it| PROBES.map(|kind| probe(it, kind))).flatten();
    // Kubernetes expands $(NAME), which only the address needs.
    let probes = Value::from_iter(probes).to_string().replace('$', "$$");
    // Pods with only annotations have always run without a check of their path.
    let is_strict = pod["metadata"]["labels"][QUEUE_LABEL].is_string();
    let own = format!(r#""ip":"$(POD_IP)","listen":"[::]:{hook_port}","isStrict":{is_strict}"#);
    let file = json!(needs_relay(pod).then(|| format!("{READINESS_DIR}/{READINESS_FILE}")));
    let facts = format!(r#"{{{own},"probes":{probes},"readinessFile":{file}}}"#);
    [
        json!({ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }),
        json!({ "name": "WAYBILL_WORKER_POD", "value": facts }),
    ]
}

/// Returns whether only the operator can tell the worker that the application is ready.
pub(crate) fn needs_relay(pod: &Value) -> bool {
    items(&pod["spec"]["containers"]).any(has_opaque_probe)
}

/// Returns whether this is an application's container with a probe that the worker cannot repeat.
pub(crate) fn has_opaque_probe(container: &Value) -> bool {
    is_application(container)
        && PROBES.iter().any(|kind| container[kind].is_object() && probe(container, kind).is_none())
}

/// Returns a probe of the pod itself over HTTP or TCP.
fn probe(container: &Value, kind: &str) -> Option<Value> {
    let http = container[kind].get("httpGet");
    let action = http.or(container[kind].get("tcpSocket")).filter(|it| it["host"].is_null())?;
    let named = items(&container["ports"]).find(|port| port["name"] == action["port"]);
    let port = named.map_or(&action["port"], |port| &port["containerPort"]).as_u64()?;
    let path = action["path"].as_str().unwrap_or_default();
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path).replace(' ', "%20"));
    let headers = items(&action["httpHeaders"])
        .map(|header| ["name", "value"].map(|key| header[key].as_str().unwrap_or_default()));
    Some(json!({
        "port": port,
        "path": http.map(|_| path),
        "headers": Vec::from_iter(headers),
        "timeoutSeconds": container[kind]["timeoutSeconds"].as_u64().unwrap_or(1),
        "isTls": action["scheme"] == "HTTPS",
        "isStartup": kind == "startupProbe",
    }))
}
