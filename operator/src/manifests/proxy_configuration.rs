//! Builds the sidecar configuration, with Apache's key names, and validates it against the
//! sidecar's table of keys.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::{Value, json};
use waybill_ops::config::Validate;
use waybill_ops::config::{Effect, sidecar::Config};

use super::InvalidSpec;
use super::users::{CREDENTIALS_FILE, USERS_DIRECTORY, USERS_FILE};
use crate::api::Proxy;
use crate::hash;
use crate::names::{CONFIGURATION_DIR, SIDECAR_ADMIN_PORT, SIDECAR_FILE, SIDECAR_PORT, proxy_name};

/// Mount path of a Proxy's certificate.
pub(super) const TLS_DIR: &str = "/etc/waybill-tls";
/// Interval between checks for a new certificate, in milliseconds.
const TLS_WATCH_MS: i64 = 60_000;

/// Keys that `spec.configuration` must not set, each with a hint.
const RESERVED_KEYS: [(&str, &str); 23] = [
    ("namesrvAddr", "use spec.brokerRef or spec.nameServers"),
    ("grpcServerHost", "the operator sets it"),
    ("grpcServerPort", "the operator sets it; for injected sidecars use spec.injection.port"),
    ("adminServerHost", "the operator sets it"),
    ("adminServerPort", "the operator sets it; for injected sidecars use spec.injection.adminPort"),
    ("tlsCertPath", "use spec.tls"),
    ("tlsKeyPath", "use spec.tls"),
    ("tlsClientTrustCertPath", "use spec.tls of the Broker"),
    ("authenticationEnabled", "use spec.accessControl.authentication"),
    ("authorizationEnabled", "use spec.accessControl.authorization"),
    ("usersFilePath", "the operator sets it"),
    ("grpcShutdownTimeSeconds", "use spec.shutdown.graceSeconds"),
    ("shutdownNoticeSeconds", "use spec.shutdown.noticeSeconds"),
    ("shutdownPolicy", "use spec.shutdown.policy and spec.injection.shutdownPolicy"),
    ("enableProxyAutoRenew", "use spec.renewal.enableProxyAutoRenew"),
    ("enableGrpcChannelReceiptHandleRenew", "use spec.renewal.enableGrpcChannelReceiptHandleRenew"),
    ("defaultInvisibleTimeMills", "use spec.renewal.defaultInvisibleTimeMills"),
    ("renewAheadTimeMillis", "use spec.renewal.renewAheadTimeMillis"),
    ("renewMaxTimeMillis", "use spec.renewal.renewMaxTimeMillis"),
    ("maxRenewRetryTimes", "use spec.renewal.maxRenewRetryTimes"),
    ("enableBatchAck", "use spec.batch.enableBatchAck"),
    ("enableBatchChangeInvisibleTime", "use spec.batch.enableBatchChangeInvisibleTime"),
    ("batchChangeInvisibleTimeMaxNum", "use spec.batch.maxEntries"),
];

/// The ConfigMap entry with the CAs of the brokers' certificates.
///
/// The CAs are public and are copied here, because their Secret also has the brokers' private key,
/// which sidecars must not see.
pub const BROKER_AUTHORITIES: &str = "broker-ca.crt";

/// How a sidecar reaches its brokers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sources {
    /// Addresses as host:port.
    pub addresses: Vec<String>,
    /// The cluster name that the brokers report; empty if unknown.
    pub cluster: String,
    /// How broker certificates are verified; `None` means plain text.
    pub tls: Option<Authorities>,
    /// Whether the Broker has access control, so that sidecars sign their requests.
    pub signed: bool,
}

/// The certificate authorities trusted for brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authorities {
    /// Any certificate is accepted.
    Unverified,
    /// One of these CAs, in PEM, must have signed the certificate.
    Pem(String),
    /// The CAs are unavailable, for the given reason.
    Missing(String),
}

/// The clients that a sidecar serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Clients outside the pod.
    Shared,
    /// The application in the same pod.
    Injected,
}

/// The configuration of a sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configuration {
    /// The contents of the file.
    pub text: String,
    /// The file [`BROKER_AUTHORITIES`], if there is one.
    pub authorities: Option<String>,
    /// Hash of the file, as the sidecar reports it.
    pub hash: String,
    /// Hash of the keys that take effect only after a restart.
    pub restart_hash: String,
    /// Whether the file names files of the Proxy's users Secret.
    pub needs_secret: bool,
}

/// Builds the configuration of a Proxy's sidecars.
///
/// # Errors
/// A sidecar would reject the configuration.
pub fn configuration(
    proxy: &Proxy,
    role: Role,
    sources: &Sources,
) -> Result<Configuration, InvalidSpec> {
    let keys = collect_keys(proxy, role, sources)?;
    let config: Config = serde_json::from_value(json!(keys)).map_err(|error| {
        InvalidSpec::new("spec.configuration", format!("cannot be read: {error}"))
    })?;
    config.validate().map_err(|invalid| {
        InvalidSpec::new(field(&invalid.key), format!("is invalid: {}", invalid.reason))
    })?;
    let lines: String = keys.iter().map(|(key, value)| format!("{key}: {value}\n")).collect();
    let whose = format!("{}/{}", proxy.namespace().unwrap_or_default(), proxy.name_any());
    let mut text =
        format!("# Made by waybill-operator from Proxy {whose}; edits are put back.\n{lines}");
    // Hash only non-default values, so that a key added in a later version restarts no pods.
    let restart_hash: Vec<String> = Config::keys()
        .into_iter()
        .zip(config.values())
        .filter(|(key, value)| key.effect == Effect::Restart && *value != key.default)
        .map(|(key, value)| format!("{}: {value}\n", key.name))
        .collect();
    let authorities = match &sources.tls {
        Some(Authorities::Pem(text)) => Some(text.clone()),
        _none => None,
    };
    // Pods get their files at once only if this text changes. A Broker that is created again, as for
    // a restore, has a new CA and the same settings.
    if let Some(authorities) = &authorities {
        text += &format!("# {BROKER_AUTHORITIES} has the hash {}.\n", hash::of(authorities));
    }
    Ok(Configuration {
        hash: hash::of(&text),
        restart_hash: hash::of(&restart_hash.concat()),
        needs_secret: proxy.requires_authentication() || sources.signed,
        text,
        authorities,
    })
}

/// Returns the settings that a Proxy's spec gives its sidecars, unless it is invalid.
pub(crate) fn settings(proxy: &Proxy) -> Option<Config> {
    let keys = collect_keys(proxy, Role::Injected, &Sources::default()).ok()?;
    serde_json::from_value(json!(keys)).ok()
}

impl Configuration {
    /// The data of the ConfigMap.
    pub(super) fn data(&self) -> BTreeMap<&str, &str> {
        let authorities = self.authorities.iter().map(|text| (BROKER_AUTHORITIES, text.as_str()));
        std::iter::once((SIDECAR_FILE, self.text.as_str())).chain(authorities).collect()
    }
}

/// Returns all keys that have a value.
fn collect_keys(
    proxy: &Proxy,
    role: Role,
    sources: &Sources,
) -> Result<BTreeMap<String, Value>, InvalidSpec> {
    let spec = &proxy.spec;
    let mut keys: BTreeMap<String, Value> = BTreeMap::new();
    if spec.broker_ref.is_some() && spec.configuration.contains_key("tlsEnable") {
        let reason =
            "cannot be set together with spec.brokerRef: it follows spec.tls of the Broker";
        return Err(InvalidSpec::new("spec.configuration.tlsEnable", reason));
    }
    for (key, value) in &spec.configuration {
        check(key, value)?;
        keys.insert(key.clone(), value.clone());
    }
    let mut set = |key: &str, value: Value| drop(keys.insert(key.to_owned(), value));
    // The fields have the names of the keys.
    if let Value::Object(renewal) = json!(spec.renewal) {
        renewal.into_iter().for_each(|(key, value)| set(&key, value));
    }
    // Name servers may lead to Apache's brokers, so those sidecars keep RocketMQ's defaults.
    let by_default = spec.broker_ref.is_some().then_some(true);
    let batch = [
        ("enableBatchAck", spec.batch.enable_batch_ack.or(by_default).map(Value::from)),
        (
            "enableBatchChangeInvisibleTime",
            spec.batch.enable_batch_change_invisible_time.or(by_default).map(Value::from),
        ),
        ("batchChangeInvisibleTimeMaxNum", spec.batch.max_entries.map(Value::from)),
    ];
    for (key, value) in batch {
        if let Some(value) = value {
            set(key, value);
        }
    }
    set("namesrvAddr", json!(sources.addresses.join(";")));
    if !sources.cluster.is_empty() && !spec.configuration.contains_key("rocketMQClusterName") {
        set("rocketMQClusterName", json!(sources.cluster));
    }
    match &sources.tls {
        None => {}
        Some(Authorities::Missing(reason)) => {
            return Err(InvalidSpec::new("spec.brokerRef", format!("cannot be used: {reason}")));
        }
        Some(Authorities::Unverified) => set("tlsEnable", json!(true)),
        Some(Authorities::Pem(_)) => {
            set("tlsEnable", json!(true));
            set(
                "tlsClientTrustCertPath",
                json!(format!("{CONFIGURATION_DIR}/{BROKER_AUTHORITIES}")),
            );
        }
    }
    set("grpcShutdownTimeSeconds", json!(spec.shutdown.grace_seconds));
    // Injected sidecars have the files of the Secret beside their configuration.
    let directory = if role == Role::Shared { USERS_DIRECTORY } else { CONFIGURATION_DIR };
    let withholds_secret = !spec.injection.namespaces.is_empty() && !spec.injection.share_users;
    if sources.signed {
        if withholds_secret {
            let reason = "requires spec.injection.shareUsers: the Broker has access control, and \
                          sidecars in other namespaces need its credentials there";
            return Err(InvalidSpec::new("spec.injection.namespaces", reason));
        }
        set("brokerCredentialsPath", json!(format!("{directory}/{CREDENTIALS_FILE}")));
    }
    if proxy.requires_authentication() {
        if withholds_secret {
            let reason = "together with spec.accessControl.authentication requires spec.injection.shareUsers: sidecars in other namespaces need the secret keys of the users there";
            return Err(InvalidSpec::new("spec.injection.namespaces", reason));
        }
        set("authenticationEnabled", json!(true));
        set("authorizationEnabled", json!(spec.access_control.authorization));
        set("usersFilePath", json!(format!("{directory}/{USERS_FILE}")));
    }
    match role {
        Role::Shared => {
            // Clients may come through node ports, load balancers or ingresses, so routes must
            // point back to the port that they used.
            if !spec.configuration.contains_key("useEndpointPortFromRequest") {
                set("useEndpointPortFromRequest", json!(true));
            }
            set("shutdownNoticeSeconds", json!(spec.shutdown.notice_seconds));
            set("shutdownPolicy", json!(spec.shutdown.policy.as_str()));
            set("grpcServerPort", json!(SIDECAR_PORT));
            set("adminServerPort", json!(SIDECAR_ADMIN_PORT));
            if spec.tls.is_some() {
                set("tlsCertPath", json!(format!("{TLS_DIR}/tls.crt")));
                set("tlsKeyPath", json!(format!("{TLS_DIR}/tls.key")));
                set("tlsCertWatchIntervalMs", json!(TLS_WATCH_MS));
            }
        }
        Role::Injected => {
            set("shutdownPolicy", json!(spec.injection.shutdown_policy.as_str()));
            // Only the pod itself can reach this address.
            set("grpcServerHost", json!("127.0.0.1"));
            set("grpcServerPort", json!(spec.injection.port));
            set("adminServerPort", json!(spec.injection.admin_port));
        }
    }
    if role == Role::Shared {
        add_remoting_port(&mut keys, proxy)?;
    }
    Ok(keys)
}

fn add_remoting_port(keys: &mut BTreeMap<String, Value>, proxy: &Proxy) -> Result<(), InvalidSpec> {
    let service = &proxy.spec.service;
    let Some(port) = service.remoting_port else { return Ok(()) };
    let taken = [SIDECAR_PORT, SIDECAR_ADMIN_PORT].map(i32::from);
    if taken.contains(&port) || service.port == Some(port) {
        let reason = format!("is {port}, which the proxies already use; choose another");
        return Err(InvalidSpec::new("spec.service.remotingPort", reason));
    }
    keys.insert("remotingListenPort".to_owned(), json!(port));
    // A route to the pod itself would fail for up to 30 s after the pod is replaced.
    let (name, namespace) = (proxy_name(&proxy.name_any()), proxy.namespace().unwrap_or_default());
    keys.entry("remotingAccessAddr".to_owned()).or_insert(json!(format!("{name}.{namespace}.svc")));
    Ok(())
}

/// Checks that `spec.configuration` may set this key to this value.
fn check(key: &str, value: &Value) -> Result<(), InvalidSpec> {
    let field = || format!("spec.configuration.{key}");
    if let Some((_, instead)) = RESERVED_KEYS.iter().find(|(elsewhere, _)| *elsewhere == key) {
        return Err(InvalidSpec::new(field(), format!("cannot be set: {instead}")));
    }
    let Some(known) = Config::keys().into_iter().find(|known| known.name == key) else {
        return Err(InvalidSpec::new(
            field(),
            "is unknown: docs/configuration-sidecar.md lists all keys",
        ));
    };
    serde_json::from_value::<Config>(json!({ key: value })).map(drop).map_err(|_error| {
        InvalidSpec::new(field(), format!("cannot be {value}; use {}", known.allowed))
    })
}

/// Returns the spec field that sets a key.
fn field(key: &str) -> String {
    match key {
        "namesrvAddr" => "spec.nameServers".to_owned(),
        "grpcShutdownTimeSeconds" => "spec.shutdown.graceSeconds".to_owned(),
        "shutdownNoticeSeconds" => "spec.shutdown.noticeSeconds".to_owned(),
        "batchChangeInvisibleTimeMaxNum" => "spec.batch.maxEntries".to_owned(),
        key if RESERVED_KEYS
            .iter()
            .any(|(name, instead)| *name == key && instead.contains("spec.renewal.")) =>
        {
            format!("spec.renewal.{key}")
        }
        key => format!("spec.configuration.{key}"),
    }
}
