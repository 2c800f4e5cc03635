//! The objects of a Proxy: a Deployment, a Service for clients, a ConfigMap that running pods
//! reload, a PodDisruptionBudget, an unprivileged ServiceAccount and an optional autoscaler.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::proxy_configuration::{TLS_DIR, configuration};
use super::users::{USERS_DIRECTORY, users_secret};
use super::{
    Configuration, IP_FAMILIES, Images, InvalidSpec, Object, RESTART_CONFIGURATION, Role, Sources,
    labels, metadata, object, pods,
};
use crate::api::{Proxy, Resources};
use crate::names::{CONFIGURATION_DIR, SIDECAR_ADMIN_PORT, SIDECAR_FILE, SIDECAR_PORT, proxy_name};

/// The `app.kubernetes.io/component` label of proxy objects.
pub const PROXY: &str = "proxy";
/// The container of a proxy's pod.
const PROXY_CONTAINER: &str = "proxy";
/// Seconds that a proxy needs to exit after its grace period.
const EXIT_SECONDS: i64 = 7;
/// A rollout is considered stalled after this long without a new ready pod.
const PROGRESS_SECONDS: i64 = 120;
/// Defaults that apply only if a quota requires a value.
const RESOURCES: pods::Defaults = [("cpu", "50m", "500m"), ("memory", "64Mi", "256Mi")];
/// Default CPU request with autoscaling.
const CPU: &str = "100m";

/// The desired objects of a Proxy.
#[derive(Debug, Clone, PartialEq)]
pub struct ProxyObjects {
    /// The desired configuration of the pods.
    pub configuration: Configuration,
    /// The objects in apply order, with the Deployment last.
    pub objects: Vec<Object>,
    /// The autoscaler to delete, if autoscaling is off.
    pub unwanted: Option<Object>,
}

/// Builds the objects of `proxy`. `quotas` names the resources that the namespace's quotas limit,
/// such as `limits.cpu`.
///
/// # Errors
/// The spec is invalid.
pub fn proxy(
    proxy: &Proxy,
    sources: &Sources,
    images: &Images,
    quotas: &BTreeSet<String>,
) -> Result<ProxyObjects, InvalidSpec> {
    let name = proxy_name(&proxy.name_any());
    let labels = labels(PROXY, &proxy.name_any());
    let metadata = metadata(&name, &labels, proxy);
    let configuration = configuration(proxy, Role::Shared, sources)?;
    if proxy.spec.injection.enabled {
        pods::resources("spec.injection.resources", &proxy.spec.injection.resources)?;
    }
    let autoscaler =
        object::<HorizontalPodAutoscaler>(&metadata, json!({ "spec": autoscaler(proxy, &name) }));
    let mut objects = vec![
        object::<ServiceAccount>(&metadata, json!({ "automountServiceAccountToken": false })),
        object::<ConfigMap>(&metadata, json!({ "data": configuration.data() })),
        service(proxy, &metadata, &labels),
        object::<PodDisruptionBudget>(&metadata, pods::budget(&labels, &proxy.spec.pod, true)),
    ];
    let unwanted = match proxy.spec.autoscaling {
        Some(_) => {
            objects.push(autoscaler);
            None
        }
        None => Some(autoscaler),
    };
    let deployment = deployment(proxy, &name, &labels, &configuration, images, quotas)?;
    objects.push(object::<Deployment>(&metadata, json!({ "spec": deployment })));
    Ok(ProxyObjects { configuration, objects, unwanted })
}

/// Returns the sidecar image of a Proxy.
///
/// # Errors
/// Neither the spec nor the command line names one.
pub(super) fn image<'a>(proxy: &'a Proxy, images: &'a Images) -> Result<&'a str, InvalidSpec> {
    let image = proxy.spec.image.as_deref().unwrap_or(&images.sidecar);
    if image.is_empty() {
        Err(InvalidSpec::new("spec.image", "is absent, and the operator has no --sidecar-image"))
    } else if image.contains(char::is_whitespace) {
        Err(InvalidSpec::new("spec.image", format!("is {image:?}, but must have no spaces")))
    } else {
        Ok(image)
    }
}

/// Returns the pull policy of the sidecar image.
pub(super) fn pull_policy(proxy: &Proxy, images: &Images) -> &'static str {
    proxy.spec.image_pull_policy.unwrap_or(images.pull_policy).as_str()
}

fn service(proxy: &Proxy, metadata: &Value, labels: &BTreeMap<String, String>) -> Object {
    let mut metadata = metadata.clone();
    if !proxy.spec.service.annotations.is_empty() {
        metadata["annotations"] = json!(proxy.spec.service.annotations);
    }
    let specified = &proxy.spec.service;
    let port = specified.port.unwrap_or(SIDECAR_PORT.into());
    let mut port = json!({ "name": "grpc", "port": port, "targetPort": "grpc", "protocol": "TCP" });
    if let Some(node_port) = specified.node_port {
        port["nodePort"] = json!(node_port);
    }
    if let Some(protocol) = &specified.app_protocol {
        port["appProtocol"] = json!(protocol);
    }
    let mut spec = json!({ "ipFamilyPolicy": IP_FAMILIES });
    for (name, value) in &specified.spec {
        spec[name] = value.clone();
    }
    spec["type"] = json!(specified.kind);
    spec["selector"] = json!(labels);
    let remoting = proxy.remoting_port().map(|port| {
        // The prefix keeps a mesh from guessing the protocol.
        json!({ "name": "tcp-remoting", "port": port, "targetPort": port, "protocol": "TCP" })
    });
    spec["ports"] = std::iter::once(port).chain(remoting).collect();
    object::<Service>(&metadata, json!({ "spec": spec }))
}

fn autoscaler(proxy: &Proxy, name: &str) -> Value {
    let mut spec = json!({ "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": name } });
    if let Some(autoscaling) = &proxy.spec.autoscaling {
        spec["minReplicas"] = json!(autoscaling.min_replicas);
        spec["maxReplicas"] = json!(autoscaling.max_replicas);
        let target =
            json!({ "type": "Utilization", "averageUtilization": autoscaling.cpu_percent });
        spec["metrics"] =
            json!([{ "type": "Resource", "resource": { "name": "cpu", "target": target } }]);
    }
    spec
}

fn deployment(
    proxy: &Proxy,
    name: &str,
    labels: &BTreeMap<String, String>,
    configuration: &Configuration,
    images: &Images,
    quotas: &BTreeSet<String>,
) -> Result<Value, InvalidSpec> {
    let mut volumes = vec![json!({ "name": "configuration", "configMap": { "name": name } })];
    let mut mounts =
        vec![json!({ "name": "configuration", "mountPath": CONFIGURATION_DIR, "readOnly": true })];
    if let Some(tls) = &proxy.spec.tls {
        volumes.push(json!({ "name": "tls", "secret": { "secretName": tls.secret_name } }));
        mounts.push(json!({ "name": "tls", "mountPath": TLS_DIR, "readOnly": true }));
    }
    if configuration.needs_secret {
        // Not optional: a proxy without users admits no client, and the operator writes the Secret
        // shortly.
        volumes.push(
            json!({ "name": "users", "secret": { "secretName": users_secret(&proxy.name_any()) } }),
        );
        mounts.push(json!({ "name": "users", "mountPath": USERS_DIRECTORY, "readOnly": true }));
    }
    let mut container = json!({
        "name": PROXY_CONTAINER,
        "image": image(proxy, images)?,
        "imagePullPolicy": pull_policy(proxy, images),
        "args": ["--config", format!("{CONFIGURATION_DIR}/{SIDECAR_FILE}"), "--log-format", "json"],
        "ports": [
            { "name": "grpc", "containerPort": SIDECAR_PORT, "protocol": "TCP" },
            { "name": "admin", "containerPort": SIDECAR_ADMIN_PORT, "protocol": "TCP" },
        ],
        "securityContext": pods::container_security(),
        // Puts a proxy's last log lines, such as a certificate error, into the pod status.
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "startupProbe": pods::probe("/healthz", 1, 60),
        "livenessProbe": pods::probe("/healthz", 10, 6),
        // Probe often: a Service with no other pod routes to a terminating one while it reports
        // ready, and clients that arrive after it exits wait for a timeout.
        "readinessProbe": pods::probe("/readyz", 1, 2),
        "volumeMounts": mounts,
    });
    if let Some(resources) = pods::resources(
        "spec.resources",
        &pods::with_quotas(&requested(proxy), quotas, &RESOURCES),
    )? {
        container["resources"] = resources;
    }
    let mut template = json!({
        "metadata": { "labels": labels, "annotations": { RESTART_CONFIGURATION: configuration.restart_hash } },
        "spec": {
            "serviceAccountName": name,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": proxy.spec.shutdown.notice_seconds + proxy.spec.shutdown.grace_seconds + EXIT_SECONDS,
            "securityContext": pods::pod_security(proxy.spec.pod.security_context.as_ref()),
            "affinity": pods::anti_affinity(labels),
            "topologySpreadConstraints": pods::zone_spread(labels),
            "containers": [container],
            "volumes": volumes,
        },
    });
    pods::copy_restart(&mut template, proxy.annotations());
    pods::override_pod(&mut template, "spec.pod", &proxy.spec.pod, images)?;
    // Replace one pod at a time and wait until it is ready. With host networking only one pod fits
    // on a node, so the old one stops first.
    let (surge, unavailable) = if proxy.spec.pod.host_network { (0, 1) } else { (1, 0) };
    let mut deployment = json!({
        "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } },
        "progressDeadlineSeconds": PROGRESS_SECONDS,
        "selector": { "matchLabels": labels },
        "template": template,
    });
    if proxy.spec.autoscaling.is_none() {
        deployment["replicas"] = json!(proxy.spec.replicas);
    }
    Ok(deployment)
}

/// Returns the resources, with the CPU request that an autoscaler needs.
fn requested(proxy: &Proxy) -> Resources {
    let mut resources = proxy.spec.resources.clone();
    if proxy.spec.autoscaling.is_some() && !resources.limits.contains_key("cpu") {
        resources.requests.entry("cpu".to_owned()).or_insert_with(|| CPU.to_owned());
    }
    resources
}
