//! The injected sidecar container and the ConfigMap that it reads.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde_json::{Value, json};
use waybill_ops::admin::WORKER_PATH;

use super::proxy::{image, pull_policy};
use super::proxy_configuration::configuration;
use super::users::injected_users_secret;
use super::worker::Worker;
use super::{
    Configuration, INSTANCE, Images, InvalidSpec, Object, PROXY_LABEL, Ports, Role, Sources,
    labels_without_owner, object, pods,
};
use crate::api::{Proxy, Resources};
use crate::names::{CONFIGURATION_DIR, SIDECAR_FILE, injected_configuration, proxy_name};

/// The name of the sidecar in a pod, and of its volume.
pub const SIDECAR: &str = "waybill-sidecar";
/// The `app.kubernetes.io/component` label of injected sidecars' ConfigMaps.
pub const INJECTION: &str = "injection";
/// The pod label that requests a sidecar from the named Proxy.
pub const INJECT: &str = "waybill.dev/inject";
/// The pod label with that Proxy's namespace, if it differs from the pod's.
pub const INJECT_NAMESPACE: &str = "waybill.dev/inject-namespace";
/// The label of a ConfigMap with the namespace of its Proxy.
pub const PROXY_NAMESPACE: &str = "waybill.dev/proxy-namespace";
/// The ConfigMap annotation with the time since which no pod has used it.
pub const UNUSED_SINCE: &str = "waybill.dev/unused-since";
/// The environment variable from which RocketMQ clients read the sidecar's address.
pub const ENDPOINTS: &str = "ROCKETMQ_ENDPOINTS";

/// Returns the Proxy name from the labels of a sidecar ConfigMap. Older operators used
/// [`INSTANCE`].
#[must_use]
pub fn proxy_of(labels: &BTreeMap<String, String>) -> Option<&str> {
    labels.get(PROXY_LABEL).or_else(|| labels.get(INSTANCE)).map(String::as_str)
}

/// The additions to an injected pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Sidecar {
    /// The init container, which keeps running.
    pub container: Value,
    /// The container that posts jobs to the application, if the pod asks for one.
    pub(crate) worker: Option<Worker>,
    /// The volume with its configuration.
    pub volume: Value,
    /// The value of [`ENDPOINTS`].
    pub endpoints: String,
    /// Image pull Secrets in the pod's namespace.
    pub pull_secrets: Vec<String>,
}

impl Sidecar {
    /// States the concurrency of the pod's consumers. The file is shared with other pods.
    pub(crate) fn state_concurrency(&mut self, number: u16) {
        if let Some(args) = self.container["args"].as_array_mut() {
            args.push(json!(format!("--consumer-concurrency={number}")));
        }
    }

    /// Adds the hook that stops deliveries when the pod is deleted. The sidecar's own SIGTERM comes
    /// only after the application has exited.
    pub(crate) fn stop_deliveries_on_deletion(&mut self) {
        let command = ["/waybill-sidecar", "--stop-deliveries"];
        if let Some(variables) = self.container["env"].as_array_mut() {
            variables.insert(0, json!({ "name": "WAYBILL_DRAIN_SOCKET", "value": SIDECAR }));
        }
        self.container["lifecycle"] = json!({ "preStop": { "exec": { "command": command } } });
    }

    /// Lets the sidecar pass that hook on to the workers, which may have missed their SIGTERM.
    pub(crate) fn announce_deletion(&mut self) {
        if let Some(variables) = self.container["env"].as_array_mut() {
            variables.push(json!({ "name": "WAYBILL_ANNOUNCE_DELETION", "value": "true" }));
        }
    }

    /// Keeps the pod unready until a worker has connected. An older image passes at once.
    pub(crate) fn wait_for_worker(&mut self, ports: Ports) {
        // As patient as the liveness probe, so that a busy node makes no working pod unready.
        let mut probe = pods::probe(WORKER_PATH, 2, 30);
        probe["httpGet"]["port"] = json!(ports.admin);
        self.container["readinessProbe"] = probe;
    }

    /// Probes from inside the pod, since a mesh with strict mutual TLS rejects the kubelet.
    pub(crate) fn probe_by_command(&mut self, ports: Ports) {
        for kind in ["startupProbe", "livenessProbe", "readinessProbe"] {
            if let Some(probe) = self.container.get_mut(kind).and_then(Value::as_object_mut) {
                let mut action = probe_command("/waybill-sidecar", ports.admin);
                if let ("readinessProbe", Some(words)) = (kind, action["command"].as_array_mut()) {
                    words.push(json!("--worker"));
                }
                probe.remove("httpGet");
                probe.insert("exec".to_owned(), action);
            }
        }
    }
}

/// Returns the action that asks `/healthz` at `port`. An older image only prints its version.
pub(super) fn probe_command(program: &str, port: i32) -> Value {
    json!({ "command": [program, "--version", format!("--probe={port}")] })
}

/// Builds the sidecar of `proxy` for a pod in `namespace`. `pod_user` is the pod's `runAsUser`.
///
/// # Errors
/// The spec is invalid.
pub fn sidecar(
    proxy: &Proxy,
    namespace: &str,
    images: &Images,
    resources: &Resources,
    pod_user: Option<i64>,
    ports: Ports,
) -> Result<Sidecar, InvalidSpec> {
    let injection = &proxy.spec.injection;
    // Probes use the port number, because the application may have a port with the same name.
    let probe = |period: i32, failures: i32| {
        let mut probe = pods::probe("/healthz", period, failures);
        probe["httpGet"]["port"] = json!(ports.admin);
        probe
    };
    let mut security = pods::container_security();
    // The pod's security context may set another profile, or none.
    security["seccompProfile"] = json!({ "type": "RuntimeDefault" });
    // Only root is overridden. Otherwise the pod, image or cluster picks the user, because some
    // clusters forbid setting one.
    if pod_user == Some(0) {
        security["runAsUser"] = json!(pods::USER);
    }
    let file = format!("{CONFIGURATION_DIR}/{SIDECAR_FILE}");
    let mut args = Vec::from(["--config", &file, "--log-format", "json"].map(str::to_owned));
    // All sidecars share the file, which has the Proxy's ports.
    if ports != (Ports { clients: injection.port, admin: injection.admin_port }) {
        args.push(format!("--listen=127.0.0.1:{}", ports.clients));
        args.push(format!("--admin-listen=[::]:{}", ports.admin));
    }
    let mut container = json!({
        "name": SIDECAR,
        "image": image(proxy, images)?,
        "imagePullPolicy": pull_policy(proxy, images),
        // Starts before the application and stops after it.
        "restartPolicy": "Always",
        "args": args,
        "ports": [{ "name": "waybill-admin", "containerPort": ports.admin, "protocol": "TCP" }],
        "securityContext": security,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        // The probe passes once the sidecar accepts clients, even if it has not found a broker.
        "startupProbe": probe(1, 60),
        "livenessProbe": probe(10, 6),
        "volumeMounts": [{ "name": SIDECAR, "mountPath": CONFIGURATION_DIR, "readOnly": true }],
    });
    if let Some(resources) = pods::resources("spec.injection.resources", resources)? {
        container["resources"] = resources;
    }
    let home = proxy.namespace().unwrap_or_default();
    let service = format!("{}.{home}.svc", proxy_name(&proxy.name_any()));
    container["env"] = json!([{ "name": "WAYBILL_PROXY_SERVICE", "value": service }]);
    let name = injected_configuration(&home, &proxy.name_any(), namespace);
    // The users are always mounted: authentication may be enabled later, a pod's volumes are
    // immutable, and a restarted sidecar would need the file. With authentication on, the pod waits
    // for the Secret.
    let users = json!({ "name": injected_users_secret(proxy, namespace), "optional": !proxy.requires_authentication() });
    let sources = json!([{ "configMap": { "name": name } }, { "secret": users }]);
    let volume =
        json!({ "name": SIDECAR, "projected": { "sources": sources, "defaultMode": 0o444 } });
    Ok(Sidecar {
        container,
        worker: None,
        volume,
        endpoints: format!("127.0.0.1:{}", ports.clients),
        pull_secrets: pods::pull_secrets(&proxy.spec.pod, images),
    })
}

/// Builds the ConfigMap of the injected sidecars in `namespace`.
///
/// The ConfigMap has no owner, because running pods still need it after the Proxy is deleted.
///
/// # Errors
/// A sidecar would reject the configuration.
pub fn injected(
    proxy: &Proxy,
    namespace: &str,
    sources: &Sources,
) -> Result<(Object, Configuration), InvalidSpec> {
    let configuration = configuration(proxy, Role::Injected, sources)?;
    let home = proxy.namespace().unwrap_or_default();
    let mut labels = labels_without_owner(INJECTION, PROXY_LABEL, &proxy.name_any());
    labels.insert(PROXY_NAMESPACE.to_owned(), home.clone());
    let metadata = json!({
        "name": injected_configuration(&home, &proxy.name_any(), namespace),
        "namespace": namespace,
        "labels": labels,
    });
    let object = object::<ConfigMap>(&metadata, json!({ "data": configuration.data() }));
    Ok((object, configuration))
}
