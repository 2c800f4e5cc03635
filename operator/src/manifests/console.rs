//! The objects of a Broker's console: a Deployment and, if users sign in, a Service.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::users::{CLUSTER_USER, USERS_FILE, access_secret, users_secret};
use super::{
    Authorities, IP_FAMILIES, Images, InvalidSpec, Object, RESTART_CONFIGURATION, labels, metadata,
    object, pods,
};
use crate::api::{Broker, Console};
use crate::{hash, names};

/// The `app.kubernetes.io/component` label of console objects.
pub(crate) const CONSOLE: &str = "console";
const PORT: u16 = 8090;
/// Defaults that apply only if a quota requires a value.
const RESOURCES: pods::Defaults = [("cpu", "10m", "500m"), ("memory", "64Mi", "256Mi")];

/// Returns the Service, and the Deployment without its spec.
pub(crate) fn objects(broker: &Broker) -> (Object, Object) {
    let labels = labels(CONSOLE, &broker.name_any());
    let metadata = metadata(&format!("{}-{CONSOLE}", broker.name_any()), &labels, broker);
    let port = json!({ "name": CONSOLE, "port": PORT, "targetPort": PORT, "protocol": "TCP" });
    let spec = json!({ "ipFamilyPolicy": IP_FAMILIES, "selector": labels, "ports": [port] });
    (
        object::<Service>(&metadata, json!({ "spec": spec })),
        object::<Deployment>(&metadata, json!({})),
    )
}

/// Command-line arguments, and the Secrets with the files that they name.
#[derive(Default)]
struct Arguments {
    arguments: Vec<String>,
    sources: Vec<Value>,
}

impl Arguments {
    /// Mounts only this key, because a Secret may also have the brokers' private key.
    fn add_file(&mut self, option: &str, secret: &str, key: &str) {
        self.arguments.push(format!("{option}={}/{key}", names::CONFIGURATION_DIR));
        let items = json!([{ "key": key, "path": key }]);
        self.sources.push(json!({ "secret": { "name": secret, "items": items } }));
    }
}

fn arguments(broker: &Broker, console: &Console, tls: Option<&Authorities>) -> Arguments {
    let mut all = Arguments::default();
    let host = if console.proxy_ref.is_some() { "[::]" } else { "127.0.0.1" };
    all.arguments.extend([CONSOLE.to_owned(), format!("--listen={host}:{PORT}")]);
    // Draining brokers still have messages.
    let existing = broker.status.as_ref().map_or(0, |status| status.replicas);
    for number in 0..broker.spec.replicas.max(existing).max(1) {
        all.arguments.push(format!("--broker={}", names::remoting(broker, number)));
    }
    match tls.zip(names::broker_certificate(broker)) {
        None => {}
        Some((Authorities::Unverified, _)) => all.arguments.push("--tls".to_owned()),
        Some((_, secret)) => all.add_file("--tls-ca", &secret, "ca.crt"),
    }
    if let Some(proxy) = &console.proxy_ref {
        all.add_file("--users-file", &users_secret(&proxy.name), USERS_FILE);
    }
    if let Some(secret) = &console.tls_secret_name {
        all.add_file("--tls-cert", secret, "tls.crt");
        all.add_file("--tls-key", secret, "tls.key");
    }
    all
}

/// Builds the spec of the Deployment. `tls` is how the brokers are verified.
pub(crate) fn deployment(
    broker: &Broker,
    console: &Console,
    tls: Option<&Authorities>,
    images: &Images,
    quotas: &BTreeSet<String>,
) -> Result<Value, InvalidSpec> {
    let image = console.image.as_ref().unwrap_or(&images.console);
    if image.is_empty() {
        let reason = "is absent, and the operator has no --console-image";
        return Err(InvalidSpec::new("spec.console.image", reason));
    }
    let Arguments { arguments, sources } = arguments(broker, console, tls);
    let mut container = json!({
        "name": CONSOLE,
        "image": image,
        "imagePullPolicy": broker.spec.image_pull_policy.unwrap_or(images.pull_policy).as_str(),
        "args": arguments,
        "securityContext": pods::container_security(),
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    if broker.spec.access_control.is_some() {
        let key = json!({ "name": access_secret(&broker.name_any()), "key": "secretKey" });
        container["env"] = json!([
            { "name": "WAYBILL_ACCESS_KEY", "value": CLUSTER_USER },
            { "name": "WAYBILL_SECRET_KEY", "valueFrom": { "secretKeyRef": key } },
        ]);
    }
    // The kubelet cannot probe a loopback address.
    if console.proxy_ref.is_some() {
        let scheme = if console.tls_secret_name.is_some() { "HTTPS" } else { "HTTP" };
        let get = json!({ "path": "/healthz", "port": PORT, "scheme": scheme });
        container["readinessProbe"] =
            json!({ "httpGet": get, "periodSeconds": 2, "timeoutSeconds": 5 });
    }
    let resources = pods::with_quotas(&console.resources, quotas, &RESOURCES);
    if let Some(resources) = pods::resources("spec.console.resources", &resources)? {
        container["resources"] = resources;
    }
    let mut spec = json!({
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "securityContext": pods::pod_security(console.pod.security_context.as_ref()),
    });
    if !sources.is_empty() {
        spec["volumes"] = json!([{ "name": "files", "projected": { "sources": sources } }]);
        container["volumeMounts"] =
            json!([{ "name": "files", "mountPath": names::CONFIGURATION_DIR, "readOnly": true }]);
    }
    spec["containers"] = json!([container]);
    let labels = labels(CONSOLE, &broker.name_any());
    let mut template = json!({ "metadata": { "labels": labels }, "spec": spec });
    if let Some(Authorities::Pem(text)) = tls {
        template["metadata"]["annotations"][RESTART_CONFIGURATION] = json!(hash::of(text));
    }
    // The environment is read only at the start, so new credentials must replace the pod.
    if let Some(status) = broker.status.as_ref().filter(|status| !status.credentials.is_empty()) {
        template["metadata"]["annotations"]["waybill.dev/credentials"] = json!(status.credentials);
    }
    pods::override_pod(&mut template, "spec.console.pod", &console.pod, images)?;
    Ok(json!({
        // Plots live in the pod's memory, so there is never a second one.
        "replicas": 1,
        "strategy": { "type": "Recreate" },
        "selector": { "matchLabels": labels },
        "template": template,
    }))
}
