//! The names and objects of a team: a namespace whose resources use a Broker elsewhere.
//!
//! A team's names on the brokers begin with its namespace and `%`, and its User may use no others.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::json;

use super::users::secret_data;
use super::worker::{ACCESS_KEY, SECRET_KEY};
use super::{Object, job_queue, labels, metadata, object};
use crate::api::{Broker, JobQueue, Proxy, User};
use crate::names::proxy_endpoint;

/// The value of the component label of a team's User.
pub(crate) const TEAM: &str = "team";
/// The annotation of a team's pod, with the address that it has instead of a sidecar.
pub(crate) const SHARED_PROXY: &str = "waybill.dev/shared-proxy";
/// The readiness gate of a team's pod that waits for its worker, and the label that finds the pod.
pub(crate) const WORKER_GATE: &str = "waybill.dev/worker-connected";
/// The variable from which the libraries read the beginning of their queues' names.
pub(crate) const NAMESPACE: &str = "WAYBILL_NAMESPACE";

/// Returns whether a name on the brokers belongs to the team.
pub(crate) fn owns(team: &str, name: &str) -> bool {
    name.split_once('%').is_some_and(|(namespace, _)| namespace == team)
}

/// Returns the name of a team's User. Neither part has a dot, so no two pairs share a name.
pub(crate) fn user_name(broker: &Broker, team: &str) -> String {
    format!("{}.{team}", broker.name_any())
}

/// Builds a team's User, in the namespace of the Broker.
pub(crate) fn user(broker: &Broker, team: &str) -> Object {
    let metadata = metadata(&user_name(broker, team), &labels(TEAM, &broker.name_any()), broker);
    let spec = json!({
        "brokerRef": { "name": broker.name_any() },
        "accessKey": format!("team.{team}"),
        "permissions": [
            { "queue": format!("{team}%*"), "actions": ["PUB", "SUB"], "decision": "ALLOW" },
        ],
    });
    object::<User>(&metadata, json!({ "spec": spec }))
}

/// Returns the name of the Secret that a team's JobQueue has beside it.
pub(crate) fn secret_name(queue: &str) -> String {
    format!("{queue}-queue-keys")
}

/// Builds that Secret. Its entries are named as variables, so that a sender needs only `envFrom`.
pub(crate) fn secret(queue: &JobQueue, proxy: &Proxy, user: &User, secret_key: &str) -> Object {
    let name = queue.name_any();
    let metadata = metadata(&secret_name(&name), &labels(job_queue::COMPONENT, &name), queue);
    let data = secret_data([
        (ACCESS_KEY, user.access_key().as_str()),
        (SECRET_KEY, secret_key),
        (NAMESPACE, queue.namespace().unwrap_or_default().as_str()),
        ("WAYBILL_ENDPOINT", proxy_endpoint(proxy).as_str()),
    ]);
    object::<Secret>(&metadata, json!({ "type": "Opaque", "data": data }))
}
