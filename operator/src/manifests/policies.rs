//! Network policies: who reaches the ports of a Broker and of a Proxy. They belong to their resource, so they are there in every namespace, and stay when the
//! operator goes.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{INJECT, INJECT_NAMESPACE, Object, PROXY, labels, metadata, object};
use crate::api::{Broker, FIELD_MANAGER, Proxy};
use crate::names::{
    BROKER_ADMIN_PORT, REMOTING_PORT, SIDECAR_ADMIN_PORT, SIDECAR_PORT, broker_set, proxy_name,
};

/// The label that Kubernetes gives each namespace.
const NAMESPACE: &str = "kubernetes.io/metadata.name";

/// Who may reach brokers and proxies beside those that use them; each as in the `from` of a network policy.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Policies {
    /// The namespace of the operator.
    pub operator_namespace: String,
    /// Only resources of these namespaces get policies; empty: all.
    pub namespaces: Vec<String>,
    /// Who else may reach the remoting port of brokers.
    pub brokers_from: Vec<Value>,
    /// Who may reach the gRPC port of proxies; empty: everybody.
    pub proxies_from: Vec<Value>,
    /// Who may read metrics; empty: all pods.
    pub monitoring_from: Vec<Value>,
}

impl Policies {
    /// Whether resources of this namespace get policies.
    #[must_use]
    pub fn applies_to(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|name| name == namespace)
    }

    /// The policy of a Broker: only sidecars of `proxies` that use it reach its brokers, the operator, and whom these policies name.
    #[must_use]
    pub fn of_broker(&self, broker: &Broker, proxies: &[Proxy]) -> Object {
        let mut from = vec![self.operator()];
        let mut users: Vec<&Proxy> = proxies.iter().filter(|proxy| uses(proxy, broker)).collect();
        users.sort_by_key(|proxy| (proxy.namespace(), proxy.name_any()));
        from.extend(users.into_iter().flat_map(sidecars));
        from.extend_from_slice(&self.brokers_from);
        let labels = labels("broker", &broker.name_any());
        let spec = json!({
            "podSelector": { "matchLabels": labels },
            // A broker makes no connections of its own.
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [port(REMOTING_PORT, &from), self.admin(BROKER_ADMIN_PORT)],
        });
        object::<NetworkPolicy>(
            &metadata(&broker_set(&broker.name_any()), &labels, broker),
            json!({ "spec": spec }),
        )
    }

    /// The policy of a Proxy.
    #[must_use]
    pub fn of_proxy(&self, proxy: &Proxy) -> Object {
        let labels = labels(PROXY, &proxy.name_any());
        let spec = json!({
            "podSelector": { "matchLabels": labels },
            "policyTypes": ["Ingress"],
            "ingress": [port(SIDECAR_PORT, &self.proxies_from), self.admin(SIDECAR_ADMIN_PORT)],
        });
        object::<NetworkPolicy>(
            &metadata(&proxy_name(&proxy.name_any()), &labels, proxy),
            json!({ "spec": spec }),
        )
    }

    fn operator(&self) -> Value {
        peer(Some(&self.operator_namespace), &json!({ "app.kubernetes.io/name": FIELD_MANAGER }))
    }

    /// The rule of an admin port.
    fn admin(&self, number: u16) -> Value {
        let mut from = vec![self.operator()];
        if self.monitoring_from.is_empty() {
            from.push(json!({ "namespaceSelector": {} }));
        }
        from.extend_from_slice(&self.monitoring_from);
        port(number, &from)
    }
}

/// Whether the sidecars of a Proxy connect to a Broker: by reference, or by the names of its brokers.
#[must_use]
pub fn uses(proxy: &Proxy, broker: &Broker) -> bool {
    let (name, home) = (broker.name_any(), broker.namespace().unwrap_or_default());
    let near = proxy.namespace().as_deref() == Some(home.as_str());
    let (set, known) = (broker_set(&name), format!(".{}.{home}", broker_set(&name)));
    let named = |address: &String| {
        let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        let host = format!(".{host}");
        host.contains(&format!("{known}."))
            || host.ends_with(&known)
            || (near && host.ends_with(&format!(".{set}")))
    };
    (near && proxy.spec.broker_ref.as_ref().is_some_and(|broker_ref| broker_ref.name == name))
        || proxy.spec.name_servers.iter().flatten().any(named)
}

/// The pods of a Proxy, and those with its sidecar.
fn sidecars(proxy: &Proxy) -> Vec<Value> {
    let (home, name) = (proxy.namespace().unwrap_or_default(), proxy.name_any());
    let mut all = vec![peer(Some(&home), &json!(labels(PROXY, &name)))];
    let injection = &proxy.spec.injection;
    if injection.enabled {
        all.push(peer(Some(&home), &json!({ INJECT: name })));
        for namespace in &injection.namespaces {
            let namespace = (namespace != "*").then_some(namespace.as_str());
            all.push(peer(namespace, &json!({ INJECT: name, INJECT_NAMESPACE: home })));
        }
    }
    all
}

/// Pods with these labels, of one namespace or of all.
fn peer(namespace: Option<&str>, labels: &Value) -> Value {
    let namespaces =
        namespace.map_or_else(|| json!({}), |name| json!({ "matchLabels": { NAMESPACE: name } }));
    json!({ "namespaceSelector": namespaces, "podSelector": { "matchLabels": labels } })
}

/// A rule for one port; from everybody, if nobody is named.
fn port(number: u16, from: &[Value]) -> Value {
    let mut rule = json!({ "ports": [{ "port": number, "protocol": "TCP" }] });
    if !from.is_empty() {
        rule["from"] = json!(from);
    }
    rule
}
