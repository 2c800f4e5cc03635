//! Decides whether a pod can have a sidecar. Errors explain why not.

use serde_json::Value;

use super::SIDECAR;
use crate::api::Proxy;

/// The annotation that marks the mirror of a static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// The pod annotation with the reason why the webhook left the sidecar out.
pub(crate) const OMITTED: &str = "waybill.dev/sidecar-omitted";

/// Checks that the pod can run a sidecar.
pub(crate) fn check_pod(pod: &Value) -> Result<(), String> {
    if pod["spec"]["hostNetwork"] == true {
        return Err("its ports would be those of the node (hostNetwork)".to_owned());
    }
    if pod["spec"]["os"]["name"].as_str().is_some_and(|os| os != "linux") {
        return Err("it is not for Linux".to_owned());
    }
    if !pod["metadata"]["annotations"][MIRROR].is_null() {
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

/// Checks that the application does not use the sidecar's ports, which the sidecar would bind
/// first.
pub(crate) fn check_ports(pod: &Value, proxy: &Proxy) -> Result<(), String> {
    let injection = &proxy.spec.injection;
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let ports = items(&pod["spec"]["containers"])
        .into_iter()
        .flat_map(|container| items(&container["ports"]));
    let taken: Vec<i64> = ports.filter_map(|port| port["containerPort"].as_i64()).collect();
    if let Some(port) =
        proxy.injected_remoting_port().filter(|port| taken.contains(&i64::from(*port)))
    {
        return Err(format!("one of its containers has port {port}: change remotingListenPort"));
    }
    match taken
        .into_iter()
        .find(|port| [injection.port, injection.admin_port].map(i64::from).contains(port))
    {
        Some(port) => Err(format!(
            "one of its containers has port {port}: give the sidecar another (spec.injection)"
        )),
        None => Ok(()),
    }
}

/// Whether a list has an item of this name.
pub(crate) fn has(list: &Value, name: &str) -> bool {
    list.as_array().is_some_and(|items| items.iter().any(|item| item["name"] == name))
}
