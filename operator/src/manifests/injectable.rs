//! Decides whether a pod can have a sidecar. Errors explain why not.

use serde_json::Value;

use super::SIDECAR;
use super::worker::WORKER;
use crate::api::Proxy;

/// The annotation that marks the mirror of a static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// The pod annotation with the reason why the webhook left the sidecar out.
pub(crate) const OMITTED: &str = "waybill.dev/sidecar-omitted";

/// The pod annotation with the sidecar's image as the operator named it. A policy may rewrite the
/// one in the spec.
pub(crate) const NAMED_IMAGE: &str = "waybill.dev/sidecar-image";

/// The pod annotation that, set to `optional`, lets the pod start if it cannot get its sidecar.
pub(crate) const NEED: &str = "waybill.dev/sidecar";
/// The pod annotations that override the ports in `spec.injection`.
pub(crate) const PORT: &str = "waybill.dev/sidecar-port";
pub(crate) const ADMIN_PORT: &str = "waybill.dev/sidecar-admin-port";

/// The pod annotation that, set to `true`, keeps messages coming while the pod terminates.
pub(crate) const DELIVER_WHILE_TERMINATING: &str = "waybill.dev/deliver-while-terminating";

/// The pod annotation with the number of jobs that each of the pod's consumers runs at once.
pub(crate) const CONCURRENCY: &str = "waybill.dev/concurrency";

pub(crate) const ISTIO_PROXY: &str = "istio-proxy";
/// The containers that capture a pod's traffic.
pub(crate) const MESH_PROXIES: [&str; 2] = [ISTIO_PROXY, "linkerd-proxy"];

/// The ports of an injected sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    /// The port for the application.
    pub clients: i32,
    /// The port for probes and metrics.
    pub admin: i32,
}

/// Returns whether the pod chooses to start even without its sidecar.
pub(crate) fn is_optional(pod: &Value) -> bool {
    pod["metadata"]["annotations"][NEED] == "optional"
}

/// Returns whether the pod's sidecar stops delivering as soon as the pod is deleted.
pub(crate) fn stops_deliveries(pod: &Value) -> Result<bool, String> {
    match pod["metadata"]["annotations"][DELIVER_WHILE_TERMINATING].as_str() {
        None | Some("false") => Ok(true),
        Some("true") => Ok(false),
        Some(text) => Err(format!("{DELIVER_WHILE_TERMINATING} is {text:.20}: use true or false")),
    }
}

/// Returns the concurrency that the pod states for its consumers.
pub(crate) fn stated_concurrency(pod: &Value) -> Result<Option<u16>, String> {
    let Some(text) = pod["metadata"]["annotations"][CONCURRENCY].as_str() else { return Ok(None) };
    match text.parse::<u16>() {
        Ok(number @ 1..) => Ok(Some(number)),
        _ => Err(format!("{CONCURRENCY} is {text:.20}: use a number from 1 to 65535")),
    }
}

/// Returns whether the pod only shows a static pod, which runs whatever the API server decides.
pub(crate) fn is_mirror(pod: &Value) -> bool {
    !pod["metadata"]["annotations"][MIRROR].is_null()
}

/// Checks that the pod can run a sidecar.
pub(crate) fn check_pod(pod: &Value) -> Result<(), String> {
    if pod["spec"]["hostNetwork"] == true {
        return Err("its ports would be those of the node (hostNetwork)".to_owned());
    }
    if pod["spec"]["os"]["name"].as_str().is_some_and(|os| os != "linux") {
        return Err("it is not for Linux".to_owned());
    }
    if is_mirror(pod) {
        return Err("it is a static pod, defined by a file on its node".to_owned());
    }
    // The API server rejects duplicate container names, and the sidecar needs its own volume to
    // start.
    if has(&pod["spec"]["containers"], SIDECAR) {
        return Err(format!("one of its containers is called {SIDECAR}"));
    }
    if has(&pod["spec"]["volumes"], SIDECAR) && !has(&pod["spec"]["initContainers"], SIDECAR) {
        return Err(format!("one of its volumes is called {SIDECAR}"));
    }
    Ok(())
}

/// Returns the sidecar's ports in this pod. The application must not use them, because the sidecar
/// would bind them first.
pub(crate) fn choose_ports(pod: &Value, proxy: &Proxy) -> Result<Ports, String> {
    let ports = items(&pod["spec"]["containers"]).flat_map(|container| items(&container["ports"]));
    let taken: Vec<i64> = ports.filter_map(|port| port["containerPort"].as_i64()).collect();
    let remoting = proxy.injected_remoting_port().map(i32::from);
    if let Some(port) = remoting.filter(|port| taken.contains(&i64::from(*port))) {
        return Err(format!("one of its containers has port {port}: change remotingListenPort"));
    }
    let choose = |annotation: &str, default: i32| {
        let port = match pod["metadata"]["annotations"][annotation].as_str() {
            None => default,
            Some(text) => match text.parse::<u16>() {
                Ok(port @ 1..) if Some(port.into()) != remoting => port.into(),
                _ => return Err(format!("{annotation} is {text:.20}: name a free port")),
            },
        };
        if taken.contains(&port.into()) {
            return Err(format!(
                "one of its containers has port {port}: give the sidecar another in {annotation}"
            ));
        }
        Ok(port)
    };
    let injection = &proxy.spec.injection;
    let (clients, admin) =
        (choose(PORT, injection.port)?, choose(ADMIN_PORT, injection.admin_port)?);
    if clients == admin {
        return Err(format!(
            "both ports of the sidecar are {admin}: change {PORT} or {ADMIN_PORT}"
        ));
    }
    Ok(Ports { clients, admin })
}

/// Whether a list has an item of this name.
pub(crate) fn has(list: &Value, name: &str) -> bool {
    items(list).any(|item| item["name"] == name)
}

pub(crate) fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map(|items| items.iter()).unwrap_or_default()
}

/// Returns the init containers and the others.
pub(crate) fn pod_containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["spec"]["initContainers"]).chain(items(&pod["spec"]["containers"]))
}

pub(crate) fn is_mesh_proxy(container: &Value) -> bool {
    MESH_PROXIES.iter().any(|name| container["name"] == *name)
}

/// Returns whether a container is neither Waybill's nor a mesh's.
pub(crate) fn is_application(container: &Value) -> bool {
    let name = container["name"].as_str().unwrap_or_default();
    ![SIDECAR, WORKER].contains(&name)
        && !name.starts_with("istio-")
        && !name.starts_with("linkerd-")
}
