//! Builds Kubernetes objects from resources. Pure: the same input always gives the same objects.

pub(crate) mod backup_jobs;
pub mod backups;
mod broker;
mod broker_keys;
pub(crate) mod celery;
pub(crate) mod console;
mod database_limits;
pub(crate) mod injectable;
mod injected;
pub(crate) mod job_queue;
mod merge;
mod object_store;
pub(crate) mod pods;
mod policies;
mod proxy;
mod proxy_configuration;
pub(crate) mod queue_pods;
mod storage_state;
pub(crate) mod teams;
pub mod users;
pub(crate) mod worker;
pub(crate) mod worker_pod;

use std::collections::BTreeMap;

use kube::core::ApiResource;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use crate::api::{FIELD_MANAGER, ImagePullPolicy};

pub(crate) use broker::CONFIGURATION_FILE as BROKER_FILE;
pub use broker::{BrokerObjects, KnownKeys, ObservedBroker, broker, leaving};
pub(crate) use broker::{DATA_DIR, STORE_DIR};
pub use injectable::Ports;
pub use injected::{
    ENDPOINTS, INJECT, INJECT_NAMESPACE, INJECTION, PROXY_NAMESPACE, SIDECAR, Sidecar,
    UNUSED_SINCE, injected, proxy_of, sidecar,
};
pub(crate) use object_store::STORAGE_MODE;
pub(crate) use policies::{EGRESS, egress};
pub use policies::{Policies, uses};
pub use proxy::{PROXY, ProxyObjects, proxy};
pub(crate) use proxy_configuration::settings;
pub use proxy_configuration::{
    Authorities, BROKER_AUTHORITIES, Configuration, Role, Sources, configuration,
};
pub(crate) use storage_state::STORAGE_STATE;
pub use storage_state::StorageState;

/// The label that marks an object as created by the operator.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The pod annotation with the desired configuration hash. Changing it makes the kubelet refresh
/// the ConfigMap at once.
pub const CONFIGURATION: &str = "waybill.dev/configuration";
/// The pod template annotation with the hash of the keys that need a restart.
pub const RESTART_CONFIGURATION: &str = "waybill.dev/restart-configuration";
/// The annotation of a Broker or Proxy that is copied to its pods, so that a change restarts them.
pub const RESTART: &str = "waybill.dev/restart";
/// The pod template annotation with the brokers' mode of access control.
pub const ACCESS_MODE: &str = "waybill.dev/access-control";
/// The label with the name of an object's Broker.
pub const BROKER_LABEL: &str = "waybill.dev/broker";
/// The label with the name of an object's Proxy.
pub const PROXY_LABEL: &str = "waybill.dev/proxy";
/// The label with the resource name, on owned objects and their pods.
pub const INSTANCE: &str = "app.kubernetes.io/instance";
/// Services are dual-stack if the cluster is. The cluster picks the families and their order.
const IP_FAMILIES: &str = "PreferDualStack";

/// Image defaults from the operator's command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Images {
    /// Default broker image.
    pub broker: String,
    /// Default sidecar image.
    pub sidecar: String,
    /// Default console image.
    pub console: String,
    /// Default pull policy.
    pub pull_policy: ImagePullPolicy,
    /// Default pull Secrets.
    pub pull_secrets: Vec<String>,
    /// Whether the cluster assigns user IDs and rejects pods that set one, as OpenShift does.
    pub cluster_chooses_users: bool,
}

/// A desired object, with only the fields that the operator manages.
#[derive(Debug, Clone, PartialEq)]
pub struct Object {
    /// The object's type.
    pub resource: ApiResource,
    /// The manifest to apply.
    pub value: Value,
}

/// An invalid field in a resource.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} {reason}")]
pub struct InvalidSpec {
    /// The field path, such as `spec.storage.size`.
    pub field: String,
    /// Human-readable explanation.
    pub reason: String,
}

impl InvalidSpec {
    /// `field` and `reason` read as one sentence: `spec.storage.size` `is "abc", not a valid size`.
    pub(crate) fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { field: field.into(), reason: reason.into() }
    }
}

/// Returns the labels that identify a resource's objects and pods. They must never change.
/// `component` is `broker` or `proxy`.
#[must_use]
pub fn labels(component: &str, instance: &str) -> BTreeMap<String, String> {
    let label = |key: &str, value: &str| (format!("app.kubernetes.io/{key}"), value.to_owned());
    BTreeMap::from([
        label("name", &format!("waybill-{component}")),
        label("instance", instance),
        label("component", component),
        label("managed-by", FIELD_MANAGER),
    ])
}

/// Returns the labels of an object that has no owner and outlives its resource.
///
/// [`INSTANCE`] is omitted: Argo CD 2 treats an ownerless object with that label as part of the
/// application of that name, and prunes it if it is not in Git. `of` is [`BROKER_LABEL`] or
/// [`PROXY_LABEL`].
#[must_use]
pub fn labels_without_owner(component: &str, of: &str, name: &str) -> BTreeMap<String, String> {
    let mut labels = labels(component, name);
    labels.remove(INSTANCE);
    labels.insert(of.to_owned(), name.to_owned());
    labels
}

/// Returns [`labels`] as a selector for `kubectl get -l` and list requests.
#[must_use]
pub fn selector(component: &str, instance: &str) -> String {
    let pairs: Vec<String> =
        labels(component, instance).iter().map(|(key, value)| format!("{key}={value}")).collect();
    pairs.join(",")
}

/// The metadata of an object that belongs to `owner`, and is deleted with it.
pub(crate) fn metadata(
    name: &str,
    labels: &BTreeMap<String, String>,
    owner: &impl Resource<DynamicType = ()>,
) -> Value {
    let mut metadata = json!({ "name": name, "namespace": owner.namespace().unwrap_or_default(), "labels": labels });
    if let Some(reference) = owner.controller_owner_ref(&()) {
        metadata["ownerReferences"] = json!([reference]);
    }
    metadata
}

/// Builds an object of type `K` from its metadata and the remaining fields in `value`.
pub(crate) fn object<K: Resource<DynamicType = ()>>(metadata: &Value, mut value: Value) -> Object {
    value["apiVersion"] = json!(K::api_version(&()));
    value["kind"] = json!(K::kind(&()));
    value["metadata"] = metadata.clone();
    Object { resource: ApiResource::erase::<K>(&()), value }
}
