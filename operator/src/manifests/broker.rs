//! The objects of a Broker: a StatefulSet with one volume per pod, a headless Service for stable
//! pod names, a ConfigMap, an unprivileged ServiceAccount and a PodDisruptionBudget.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use serde_json::{Value, json};
use waybill_ops::config::broker::USUAL_PORTS_VARIABLE;
use waybill_protocol::internal::logs::{KNOWN_LOGS_FILE, LogMemory};

use super::broker_keys::{self, SHUTDOWN_GRACE};
use super::users::{CREDENTIALS_FILE, USERS_FILE, access_secret};
use super::{
    ACCESS_MODE, Authorities, BROKER_AUTHORITIES, BROKER_LABEL, IP_FAMILIES, Images, InvalidSpec,
    Object, RESTART_CONFIGURATION, STORAGE_STATE, StorageState, labels, labels_without_owner,
    metadata, object, object_store, pods,
};
use crate::api::{Broker, Flush, ImagePullPolicy, ObjectStore, Reclaim, StorageMode, TlsMode};
use crate::names::{
    BROKER_ADMIN_PORT, REMOTING_ALIASES, REMOTING_PORT, broker_certificate, broker_host,
    broker_name, broker_set, cluster_name, is_object_name, remoting,
};
use crate::{hash, quantity};

const CONFIGURATION_DIR: &str = "/etc/waybill";
pub(crate) const CONFIGURATION_FILE: &str = "broker.yaml";
pub(crate) const DATA_DIR: &str = "/data";
/// A subdirectory, because file systems keep their own entries in the root of a volume.
pub(crate) const STORE_DIR: &str = "/data/store";
/// Mount path of the remoting port's certificate.
const TLS_DIR: &str = "/etc/waybill-tls";
/// Mount path of the users and credentials.
const ACCESS_DIR: &str = "/etc/waybill-access";
/// Seconds that a broker needs to close its store after draining requests.
const CLOSING_SECONDS: i64 = 30;
/// Default time for draining requests, in seconds.
const GRACE_SECONDS: i64 = 10;
/// A broker does not respond while it replays its log, and must not be killed for that. This allows
/// a day of probes at one per second.
const STARTUP_FAILURES: i32 = 86_400;
/// Defaults for the values in [`ObservedBroker::quotas`].
const RESOURCES: pods::Defaults = [("cpu", "100m", "1"), ("memory", "128Mi", "1Gi")];
/// Default size of a log segment, in bytes.
const SEGMENT_BYTES: i64 = 64 << 20;

/// The desired objects of a Broker.
#[derive(Debug, Clone, PartialEq)]
pub struct BrokerObjects {
    /// The objects that the pods need, including the ConfigMap, in apply order.
    pub supporting: Vec<Object>,
    /// The StatefulSet.
    pub set: Object,
    /// Hash of the configuration, as brokers report it.
    pub configuration: String,
}

/// The cluster state that the desired objects depend on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedBroker {
    /// Number of pods in the StatefulSet, including terminating ones.
    pub pods: i32,
    /// The size in the immutable volume claim template; `None` without a StatefulSet.
    pub volume_size: Option<String>,
    /// The values that the container must have, such as `limits.cpu`.
    pub quotas: BTreeSet<String>,
    /// The labels in the immutable volume claim template.
    pub volume_labels: Option<BTreeMap<String, String>>,
    /// The newer keys that all brokers know.
    pub known_keys: KnownKeys,
    /// The address of the Proxy through which the `waybill` command sends and receives.
    pub endpoint: Option<String>,
    /// How the brokers verify each other, if they use TLS among themselves.
    pub authorities: Option<Authorities>,
    /// Where the logs are.
    pub storage: StorageState,
    /// The log that each broker should have.
    pub known_logs: LogMemory,
}

/// The keys of the configuration that an older broker would reject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KnownKeys {
    /// Whether the brokers know `clusterBrokers`.
    pub cluster_brokers: bool,
    /// Whether they know `clientEndpoint`.
    pub client_endpoint: bool,
}

/// Returns the names of the brokers to drain, given the current number of `pods`.
#[must_use]
pub fn leaving(broker: &Broker, pods: i32) -> Vec<String> {
    (broker.spec.replicas.max(0)..pods)
        .map(|number| broker_name(&broker.name_any(), number))
        .collect()
}

/// Builds the objects of `broker` with the given number of `replicas`.
///
/// # Errors
/// The spec is invalid.
pub fn broker(
    broker: &Broker,
    images: &Images,
    observed: &ObservedBroker,
    replicas: i32,
) -> Result<BrokerObjects, InvalidSpec> {
    let storage = &broker.spec.storage;
    let takes_snapshots = broker.spec.backup.as_ref().is_some_and(|it| it.objects.is_none());
    if storage.ephemeral && (takes_snapshots || storage.restore.is_some()) {
        let reason = "leaves no volume to back up or restore";
        return Err(InvalidSpec::new("spec.storage.ephemeral", reason));
    }
    if let Some(name) = broker_certificate(broker).filter(|name| !is_object_name(name)) {
        let reason = format!("is {name:?}, which cannot be the name of a Secret");
        return Err(InvalidSpec::new("spec.tls.secretName", reason));
    }
    let set = broker_set(&broker.name_any());
    let labels = labels("broker", &broker.name_any());
    let metadata = metadata(&set, &labels, broker);
    let mut configuration = configuration(broker, observed)?;
    let mut files = json!({ CONFIGURATION_FILE: text_of(&configuration) });
    let mut with_state = metadata.clone();
    if let Some(objects) = &storage.objects {
        let extended = with_object_store(configuration.clone(), broker, objects, observed)?;
        files[object_store::FILE] = json!(text_of(&extended));
        with_state["annotations"][STORAGE_STATE] = json!(json!(observed.storage).to_string());
        if matches!(observed.storage.mode, StorageMode::MovingIn | StorageMode::Objects) {
            configuration = extended;
        }
    }
    let stateful_set = stateful_set(broker, images, observed, replicas, &configuration)?;
    let mut service = json!({ "spec": {
        "clusterIP": "None",
        "ipFamilyPolicy": IP_FAMILIES,
        // A broker's name must resolve before it is ready, because clients wait for it under that
        // name.
        "publishNotReadyAddresses": true,
        "selector": labels,
        "ports": [
            { "name": "remoting", "port": REMOTING_PORT, "targetPort": "remoting", "protocol": "TCP" },
            { "name": "admin", "port": BROKER_ADMIN_PORT, "targetPort": "admin", "protocol": "TCP" },
        ],
    } });
    let budget = pods::budget(&labels, &broker.spec.pod, !broker.spec.storage.ephemeral);
    object_store::add_ports(&mut service, observed.storage.brokers);
    if let Some(ports) = service["spec"]["ports"].as_array_mut() {
        ports.extend(REMOTING_ALIASES.map(
            |(name, port)| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" }),
        ));
    }
    if let Some(Authorities::Pem(authorities)) = &observed.authorities {
        files[BROKER_AUTHORITIES] = json!(authorities);
    }
    if !observed.known_logs.is_empty() {
        files[KNOWN_LOGS_FILE] = json!(json!(observed.known_logs).to_string());
    }
    Ok(BrokerObjects {
        configuration: hash::of(&text_of(&configuration)),
        supporting: vec![
            object::<ServiceAccount>(&metadata, json!({ "automountServiceAccountToken": false })),
            object::<ConfigMap>(&with_state, json!({ "data": files })),
            object::<Service>(&metadata, service),
            object::<PodDisruptionBudget>(&metadata, budget),
        ],
        set: object::<StatefulSet>(&with_state, json!({ "spec": stateful_set })),
    })
}

/// Builds the configuration that all pods share. Per-pod settings go on the command line.
fn configuration(
    broker: &Broker,
    observed: &ObservedBroker,
) -> Result<BTreeMap<String, Value>, InvalidSpec> {
    let spec = &broker.spec;
    for (key, value) in &spec.configuration {
        broker_keys::check(key, value)?;
    }
    let mut all: BTreeMap<String, Value> =
        spec.configuration.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    let flush = match spec.flush {
        Flush::Sync => "SYNC_FLUSH",
        Flush::Async => "ASYNC_FLUSH",
    };
    let cluster = cluster_name(&broker.namespace().unwrap_or_default(), &broker.name_any());
    let mut set = |key: &str, value: Value| drop(all.insert(key.to_owned(), value));
    set("brokerClusterName", json!(cluster));
    set("listenPort", json!(REMOTING_PORT));
    set("adminListen", json!(format!("[::]:{BROKER_ADMIN_PORT}")));
    set("storePathRootDir", json!(STORE_DIR));
    set("flushDiskType", json!(flush));
    if let Some(tls) = broker.tls() {
        let mode = match tls.mode {
            TlsMode::Permissive => "permissive",
            TlsMode::Enforcing => "enforcing",
            TlsMode::Disabled => "disabled",
        };
        set("tlsServerMode", json!(mode));
        set("tlsServerCertPath", json!(format!("{TLS_DIR}/tls.crt")));
        set("tlsServerKeyPath", json!(format!("{TLS_DIR}/tls.key")));
    }
    if broker.requires_authentication() {
        set("authenticationEnabled", json!(true));
        set("authorizationEnabled", json!(true));
        set("usersFilePath", json!(format!("{ACCESS_DIR}/{USERS_FILE}")));
    }
    if spec.access_control.is_some() {
        set("brokerCredentialsPath", json!(format!("{ACCESS_DIR}/{CREDENTIALS_FILE}")));
    }
    for (key, value) in [
        ("fileReservedTime", spec.retention.hours),
        ("diskMaxUsedSpaceRatio", spec.retention.disk_max_percent),
        ("logBytesMax", spec.retention.log_bytes_max),
        ("topicUnfinishedMax", spec.retention.topic_unfinished_max),
        ("topicUnfinishedBytesMax", spec.retention.topic_unfinished_bytes_max),
        ("batchMaxEntries", spec.batch_max_entries.map(i64::from)),
    ] {
        if let Some(value) = value {
            set(key, json!(value));
        }
    }
    if spec.storage.ephemeral && !all.contains_key("logBytesMax") {
        all.insert("logBytesMax".to_owned(), json!(ephemeral_log_bytes(broker, &all)));
    }
    let mut set = |key: &str, value: Value| drop(all.insert(key.to_owned(), value));
    let leaving = leaving(broker, observed.pods);
    if !leaving.is_empty() {
        set("readOnlyBrokers", json!(leaving));
    }
    add_cluster(&mut all, broker, observed);
    if let Some(endpoint) = &observed.endpoint
        && observed.known_keys.client_endpoint
    {
        all.entry("clientEndpoint".to_owned()).or_insert(json!(endpoint));
    }
    check_combination(&all)?;
    Ok(all)
}

/// Lists all brokers, including those that drain, so that each can serve as a name server.
fn add_cluster(all: &mut BTreeMap<String, Value>, broker: &Broker, observed: &ObservedBroker) {
    let pods = broker.spec.replicas.max(observed.pods);
    // Without their CAs, the brokers would accept any certificate.
    let is_unverifiable = matches!(observed.authorities, Some(Authorities::Missing(_)));
    if pods < 2 || !observed.known_keys.cluster_brokers || is_unverifiable {
        return;
    }
    let addresses: Vec<String> = (0..pods).map(|number| remoting(broker, number)).collect();
    all.entry("clusterBrokers".to_owned()).or_insert(json!(addresses.join(";")));
    add_peer_authorities(all, observed);
}

/// Builds the configuration of pods that use the object store.
fn with_object_store(
    mut all: BTreeMap<String, Value>,
    broker: &Broker,
    objects: &ObjectStore,
    observed: &ObservedBroker,
) -> Result<BTreeMap<String, Value>, InvalidSpec> {
    // A peer hosts the log of a removed broker for a moment, and must not accept messages for it.
    let removed = leaving(broker, observed.storage.brokers.max(observed.pods));
    all.insert("readOnlyBrokers".to_owned(), json!(removed));
    add_peer_authorities(&mut all, observed);
    let peers = match observed.authorities {
        Some(Authorities::Missing(_)) => 0,
        _ => broker.spec.replicas.max(observed.pods),
    };
    if observed.storage.relocated {
        all.entry("postgresLogsExist".to_owned()).or_insert(json!(true));
    }
    let segment = all.get("mappedFileSizeCommitLog").and_then(Value::as_i64);
    let log_bytes_min = segment.unwrap_or(SEGMENT_BYTES).saturating_mul(4);
    // A draining broker still has its log.
    let logs = broker.spec.replicas.max(observed.pods);
    super::database_limits::add_keys(&mut all, objects, logs, log_bytes_min)?;
    object_store::add_keys(&mut all, broker, objects, peers)?;
    Ok(all)
}

fn add_peer_authorities(all: &mut BTreeMap<String, Value>, observed: &ObservedBroker) {
    if matches!(observed.authorities, Some(Authorities::Pem(_))) {
        let path = format!("{CONFIGURATION_DIR}/{BROKER_AUTHORITIES}");
        all.entry("tlsClientTrustCertPath".to_owned()).or_insert(json!(path));
    }
}

/// Returns three quarters of the storage size.
///
/// A broker sees its node's free space, not its directory's limit. The kubelet evicts a pod that
/// exceeds the limit, which loses its messages.
fn ephemeral_log_bytes(broker: &Broker, all: &BTreeMap<String, Value>) -> i64 {
    let segment =
        all.get("mappedFileSizeCommitLog").and_then(Value::as_i64).unwrap_or(SEGMENT_BYTES);
    let bytes = quantity::parse(&broker.spec.storage.size)
        .map_or(0, |thousandths| thousandths / 1_000 * 3 / 4);
    i64::try_from(bytes).unwrap_or(i64::MAX).min(1 << 60).max(segment.saturating_mul(4))
}

/// Rejects values that are valid individually but that the broker would reject together.
fn check_combination(all: &BTreeMap<String, Value>) -> Result<(), InvalidSpec> {
    let number = |key: &str| all.get(key).and_then(Value::as_i64);
    let segment = number("mappedFileSizeCommitLog").unwrap_or(SEGMENT_BYTES);
    if number("maxMessageSize").is_some_and(|size| size > segment / 2) {
        let reason = format!("is more than half of mappedFileSizeCommitLog, {segment}");
        return Err(InvalidSpec::new("spec.configuration.maxMessageSize", reason));
    }
    if segment / 2 < 4 << 20 && number("maxMessageSize").is_none() {
        let reason = format!("is {segment}: also set maxMessageSize to at most half of that");
        return Err(InvalidSpec::new("spec.configuration.mappedFileSizeCommitLog", reason));
    }
    if number("logBytesMax").is_some_and(|bytes| bytes != 0 && bytes < 4 * segment) {
        let reason = format!("is less than four times mappedFileSizeCommitLog, {segment}");
        return Err(InvalidSpec::new("spec.retention.logBytesMax", reason));
    }
    Ok(())
}

/// Renders the file as JSON, which is valid YAML, with one key per line.
fn text_of(configuration: &BTreeMap<String, Value>) -> String {
    let lines: Vec<String> =
        configuration.iter().map(|(key, value)| format!("  {}: {value}", json!(key))).collect();
    format!("{{\n{}\n}}\n", lines.join(",\n"))
}

/// Returns the hash of the keys that take effect only after a restart.
fn restart_hash(configuration: &BTreeMap<String, Value>) -> String {
    let fixed = configuration.iter().filter(|(key, _)| !broker_keys::is_dynamic(key));
    hash::of(&text_of(&fixed.map(|(key, value)| (key.clone(), value.clone())).collect()))
}

fn stateful_set(
    broker: &Broker,
    images: &Images,
    observed: &ObservedBroker,
    replicas: i32,
    configuration: &BTreeMap<String, Value>,
) -> Result<Value, InvalidSpec> {
    let spec = &broker.spec;
    let set = broker_set(&broker.name_any());
    let labels = labels("broker", &broker.name_any());
    let grace = configuration.get(SHUTDOWN_GRACE).and_then(Value::as_i64).unwrap_or(GRACE_SECONDS);
    let mode = observed.storage.mode;
    // Sealing and handing over the logs may take as long as draining the requests.
    let grace = if mode == StorageMode::Volumes { grace } else { grace * 2 };
    let mut template = json!({
        "metadata": { "labels": labels, "annotations": { RESTART_CONFIGURATION: restart_hash(configuration) } },
        "spec": {
            "serviceAccountName": set,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": grace + CLOSING_SECONDS,
            "securityContext": pods::pod_security_with_volumes(spec.pod.security_context.as_ref(), images),
            "affinity": pods::anti_affinity(&labels),
            "topologySpreadConstraints": pods::zone_spread(&labels),
            "containers": [container(broker, images, observed)?],
            "volumes": [{ "name": "configuration", "configMap": { "name": set } }],
        },
    });
    if spec.storage.ephemeral
        && let Some(volumes) = template["spec"]["volumes"].as_array_mut()
    {
        volumes.push(json!({ "name": "data", "emptyDir": { "sizeLimit": spec.storage.size } }));
    }
    if let Some(tls) = broker.tls()
        && let Some(volumes) = template["spec"]["volumes"].as_array_mut()
    {
        let mut secret = json!({ "secretName": broker_certificate(broker) });
        if tls.secret_name.is_none() {
            // The operator's Secret also has the key of the CA.
            secret["items"] =
                json!(["tls.crt", "tls.key"].map(|key| json!({ "key": key, "path": key })));
        }
        volumes.push(json!({ "name": "tls", "secret": secret }));
    }
    if let Some(access) = &spec.access_control
        && let Some(volumes) = template["spec"]["volumes"].as_array_mut()
    {
        let secret = json!({ "secretName": access_secret(&broker.name_any()) });
        volumes.push(json!({ "name": "access", "secret": secret }));
        template["metadata"]["annotations"][ACCESS_MODE] = json!(access.mode);
    }
    pods::copy_restart(&mut template, broker.annotations());
    pods::override_pod(&mut template, "spec.pod", &spec.pod, images)?;
    let mut stateful_set = json!({
        "replicas": replicas,
        "serviceName": set,
        // After a full outage no broker waits for another, and a broker that cannot start does not
        // block its own fix. Updates still roll one pod at a time.
        "podManagementPolicy": "Parallel",
        "updateStrategy": { "type": "RollingUpdate" },
        "selector": { "matchLabels": labels },
        "template": template,
    });
    if let Some(objects) = spec.storage.objects.as_ref().filter(|_| mode != StorageMode::Volumes) {
        object_store::adapt_pod(&mut stateful_set["template"], objects, mode);
        // Without this, a pod that is deleted during a move may return in the previous mode.
        stateful_set["updateStrategy"]["rollingUpdate"] = json!({ "partition": 0 });
    }
    if !spec.storage.ephemeral && mode != StorageMode::Objects {
        let reclaim = match spec.storage.reclaim {
            Reclaim::Retain => "Retain",
            Reclaim::Delete => "Delete",
        };
        let when_scaled = if broker.is_stopped() { "Retain" } else { reclaim };
        stateful_set["persistentVolumeClaimRetentionPolicy"] =
            json!({ "whenDeleted": reclaim, "whenScaled": when_scaled });
        // Retained claims have no owner.
        let new = labels_without_owner("broker", BROKER_LABEL, &broker.name_any());
        let labels = observed.volume_labels.as_ref().unwrap_or(&new);
        stateful_set["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data", "labels": labels }, "spec": claim(broker, observed)? }]);
    }
    Ok(stateful_set)
}

fn claim(broker: &Broker, observed: &ObservedBroker) -> Result<Value, InvalidSpec> {
    let storage = &broker.spec.storage;
    if quantity::parse(&storage.size).is_none_or(|size| size <= 0) {
        return Err(InvalidSpec::new(
            "spec.storage.size",
            format!("is {:?}, not a valid size", storage.size),
        ));
    }
    // The template is immutable, so existing claims are expanded individually.
    let size = observed.volume_size.as_ref().unwrap_or(&storage.size);
    let mut claim = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": { "requests": { "storage": size } },
    });
    if let Some(class) = &storage.class_name {
        claim["storageClassName"] = json!(class);
    }
    Ok(claim)
}

fn container(
    broker: &Broker,
    images: &Images,
    observed: &ObservedBroker,
) -> Result<Value, InvalidSpec> {
    let spec = &broker.spec;
    let image = spec.image.as_ref().unwrap_or(&images.broker);
    if image.is_empty() {
        return Err(InvalidSpec::new(
            "spec.image",
            "is absent, and the operator was started without --broker-image",
        ));
    }
    let policy: ImagePullPolicy = spec.image_pull_policy.unwrap_or(images.pull_policy);
    let namespace = broker.namespace().unwrap_or_default();
    let host = spec.announced_host.clone().unwrap_or_else(|| {
        broker_host(&namespace, &broker.name_any(), 0).replacen(
            &broker_name(&broker.name_any(), 0),
            "{pod}",
            1,
        )
    });
    if host.contains(':') && host.parse::<Ipv6Addr>().is_err() {
        let reason = format!(
            "is {host:?}, neither a name nor an address; its port is always {REMOTING_PORT}"
        );
        return Err(InvalidSpec::new("spec.announcedHost", reason));
    }
    let mut container = json!({
        "name": "broker",
        "image": image,
        "imagePullPolicy": policy.as_str(),
        "args": [
            "--config", format!("{CONFIGURATION_DIR}/{CONFIGURATION_FILE}"),
            "--name", "$(POD_NAME)",
            // Kubernetes replaces $(POD_NAME).
            "--host", host.replace("{pod}", "$(POD_NAME)"),
            "--log-format", "json",
        ],
        "env": [{ "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } }],
        "ports": [
            { "name": "remoting", "containerPort": REMOTING_PORT, "protocol": "TCP" },
            { "name": "admin", "containerPort": BROKER_ADMIN_PORT, "protocol": "TCP" },
        ],
        "securityContext": pods::container_security(),
        // Puts a broker's last log lines, such as a rejected key, into the pod status.
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "startupProbe": pods::probe("/readyz", 1, STARTUP_FAILURES),
        // A reopening store makes a broker unready, but is no reason to kill it.
        "livenessProbe": pods::probe("/healthz", 10, 6),
        "readinessProbe": pods::probe("/readyz", 5, 2),
        "volumeMounts": [
            { "name": "data", "mountPath": DATA_DIR },
            { "name": "configuration", "mountPath": CONFIGURATION_DIR, "readOnly": true },
        ],
    });
    // Older images ignore a variable, but fail on an unknown key. A pinned image is not restarted,
    // and on a node's network no policy would protect the ports.
    if spec.image.is_none()
        && !spec.pod.host_network
        && let Some(variables) = container["env"].as_array_mut()
    {
        variables.push(json!({ "name": USUAL_PORTS_VARIABLE, "value": "true" }));
    }
    if broker.tls().is_some()
        && let Some(mounts) = container["volumeMounts"].as_array_mut()
    {
        mounts.push(json!({ "name": "tls", "mountPath": TLS_DIR, "readOnly": true }));
    }
    if spec.access_control.is_some()
        && let Some(mounts) = container["volumeMounts"].as_array_mut()
    {
        mounts.push(json!({ "name": "access", "mountPath": ACCESS_DIR, "readOnly": true }));
    }
    if let Some(resources) = pods::resources(
        "spec.resources",
        &pods::with_quotas(&spec.resources, &observed.quotas, &RESOURCES),
    )? {
        container["resources"] = resources;
    }
    Ok(container)
}
