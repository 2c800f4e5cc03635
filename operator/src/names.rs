//! Names and ports in a cluster. Addresses use stable names, never pod IPs.

use kube::ResourceExt;
use waybill_ops::config::broker::{NAME_SERVER_PORT, VIP_PORT_DISTANCE};

use crate::api::{Broker, Proxy};

/// The remoting port of a broker.
pub const REMOTING_PORT: u16 = 10911;

/// The further ports at which old clients and tools expect the same service, with their names.
pub const REMOTING_ALIASES: [(&str, u16); 2] =
    [("name-server", NAME_SERVER_PORT), ("remoting-vip", REMOTING_PORT - VIP_PORT_DISTANCE)];

/// The port at which a peer hosts the log of broker 0. Each further log has the next port.
pub const TAKEOVER_PORT: u16 = 10920;

/// The port of the last log in a Broker with the maximum number of replicas.
pub const LAST_TAKEOVER_PORT: u16 = TAKEOVER_PORT + 99;

/// The admin port of a broker.
pub const BROKER_ADMIN_PORT: u16 = 10915;

/// Returns the name of a Broker's StatefulSet, headless Service and other objects.
#[must_use]
pub fn broker_set(broker: &str) -> String {
    format!("{broker}-broker")
}

/// Returns the name of broker `number`, used for its pod and in receipt handles.
#[must_use]
pub fn broker_name(broker: &str, number: i32) -> String {
    format!("{}-{number}", broker_set(broker))
}

/// The number at the end of a pod's name.
pub(crate) fn number_of(pod: &str) -> i32 {
    pod.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(-1)
}

/// Returns the host name of broker `number`, which is stable across pod restarts.
#[must_use]
pub fn broker_host(namespace: &str, broker: &str, number: i32) -> String {
    format!("{}.{}.{namespace}.svc", broker_name(broker, number), broker_set(broker))
}

/// Returns the value of `brokerClusterName` and `rocketMQClusterName`, which is unique per Broker
/// in a Kubernetes cluster.
#[must_use]
pub fn cluster_name(namespace: &str, broker: &str) -> String {
    format!("{namespace}.{broker}")
}

/// The address of the remoting port of broker `number`.
#[must_use]
pub fn remoting(broker: &Broker, number: i32) -> String {
    let namespace = broker.namespace().unwrap_or_default();
    format!("{}:{REMOTING_PORT}", broker_host(&namespace, &broker.name_any(), number))
}

/// The addresses of the remoting ports of a Broker's brokers, in order of their numbers.
#[must_use]
pub fn addresses(broker: &Broker) -> Vec<String> {
    (0..broker.spec.replicas).map(|number| remoting(broker, number)).collect()
}

/// Returns the name of the Secret with the brokers' certificate, or `None` without TLS.
#[must_use]
pub fn broker_certificate(broker: &Broker) -> Option<String> {
    let given = match &broker.spec.tls {
        // The status shows whether the default applies.
        None => broker.status.as_ref().filter(|status| status.tls).map(|_| None)?,
        Some(_) => broker.tls()?.secret_name.clone(),
    };
    Some(given.unwrap_or_else(|| issued_certificate(&broker.name_any())))
}

/// Returns the name of the Secret with the certificate that the operator issues for a Broker.
#[must_use]
pub fn issued_certificate(broker: &str) -> String {
    format!("{}-certificate", broker_set(broker))
}

/// The port of a sidecar that clients connect to.
pub const SIDECAR_PORT: u16 = 8081;

/// The admin port of a sidecar.
pub const SIDECAR_ADMIN_PORT: u16 = 8082;

/// Mount path of the ConfigMap. It is mounted as a directory, so that updates reach the pod.
pub const CONFIGURATION_DIR: &str = "/etc/waybill";

/// Name of the sidecar's configuration file.
pub const SIDECAR_FILE: &str = "sidecar.yaml";

/// Returns the name of a Proxy's Deployment, Service and other objects.
#[must_use]
pub fn proxy_name(proxy: &str) -> String {
    format!("{proxy}-proxy")
}

/// Returns the address of a Proxy's Service for gRPC clients.
pub(crate) fn proxy_endpoint(proxy: &Proxy) -> String {
    let (service, namespace) =
        (proxy_name(&proxy.name_any()), proxy.namespace().unwrap_or_default());
    format!("{service}.{namespace}.svc:{}", proxy.spec.service.port.unwrap_or(SIDECAR_PORT.into()))
}

/// Returns the name of the sidecar ConfigMap in `namespace` for a Proxy in `home`.
///
/// For a Proxy in another namespace the name ends in `.home`, so equally named Proxies do not
/// collide.
#[must_use]
pub fn injected_configuration(home: &str, proxy: &str, namespace: &str) -> String {
    let of = format!("waybill-sidecar-{proxy}");
    if home == namespace { of } else { format!("{of}.{home}") }
}

/// The annotation in which kubectl keeps a copy of what was applied.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns `namespace/name`.
pub(crate) fn key(object: &impl ResourceExt) -> String {
    format!("{}/{}", object.namespace().unwrap_or_default(), object.name_any())
}

/// Returns whether `text` can name a Secret or ConfigMap. Another name must not end up in a request
/// path.
pub(crate) fn is_object_name(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_part = |part: &str| {
        !part.is_empty()
            && part.bytes().all(inner)
            && !part.starts_with('-')
            && !part.ends_with('-')
    };
    text.len() <= 253 && text.split('.').all(is_part)
}
