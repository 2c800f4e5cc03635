//! The configuration, mounts and ports of brokers with an object store.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::{Value, json};
use waybill_ops::config::Validate;
use waybill_ops::config::broker::{BrokerConfig, PostgresUrl, SslMode};

use super::InvalidSpec;
use crate::api::{Broker, ObjectStore, Replication, StorageMode};
use crate::names::{CONFIGURATION_DIR, TAKEOVER_PORT, broker_name, remoting};
use crate::quantity;

/// The configuration with the object store's keys. It is a file of its own, so that a container
/// that restarts during a move never reads keys that are meant for another kind of disk.
pub(super) const FILE: &str = "objects.yaml";
/// The pod annotation with the [`StorageMode`]; absent for volumes.
pub(crate) const STORAGE_MODE: &str = "waybill.dev/storage";
/// Lets the cluster autoscaler evict a pod despite its `emptyDir`.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
const CREDENTIALS_DIR: &str = "/etc/waybill-objects";
const CA_DIR: &str = "/etc/waybill-objects-ca";

/// Adds the object store's keys to `all`, with the first `peers` brokers as peers.
pub(super) fn add_keys(
    all: &mut BTreeMap<String, Value>,
    broker: &Broker,
    objects: &ObjectStore,
    peers: i32,
) -> Result<(), InvalidSpec> {
    check_spec(broker, objects)?;
    let peer = |number| {
        format!("{}={}", broker_name(&broker.name_any(), number), remoting(broker, number))
    };
    let cache = quantity::parse(&objects.cache_size)
        .and_then(|thousandths| u64::try_from(thousandths / 1_000).ok())
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| InvalidSpec::new(field_of("cacheBytesMax"), "is not a valid size"))?;
    let replication = objects.replication.map(|replication| match replication {
        Replication::Standby => "standby",
        Replication::Storage => "storage",
        Replication::None => "none",
    });
    let keys = [
        ("objectStoreUrl", json!(objects.url)),
        ("objectStoreEndpoint", json!(objects.endpoint)),
        ("objectStoreRegion", json!(objects.region)),
        ("objectStoreVirtualHosted", json!(objects.virtual_hosted.filter(|is_set| *is_set))),
        ("objectStoreCredentials", json!(objects.instance_identity.then_some("instance"))),
        (
            "objectStoreCredentialsPath",
            json!(objects.secret_name.as_ref().and(Some(CREDENTIALS_DIR))),
        ),
        (
            "objectStoreCaPath",
            json!(objects.ca_secret_name.as_ref().map(|_| format!("{CA_DIR}/ca.crt"))),
        ),
        ("objectStoreReplication", json!(replication)),
        ("cacheBytesMax", json!(cache)),
        ("takeoverPort", json!(TAKEOVER_PORT)),
        ("takeoverPeers", json!((0..peers).map(peer).collect::<Vec<_>>().join(";"))),
    ];
    all.extend(
        keys.into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key.to_owned(), value)),
    );
    let mut config: BrokerConfig = serde_json::from_value(json!(all))
        .map_err(|error| InvalidSpec::new("spec.configuration", format!("is invalid: {error}")))?;
    config.broker_name = broker_name(&broker.name_any(), 0);
    config.validate().map_err(|invalid| InvalidSpec::new(field_of(&invalid.key), invalid.reason))
}

fn check_spec(broker: &Broker, objects: &ObjectStore) -> Result<(), InvalidSpec> {
    let spec = &broker.spec;
    let reason = if spec.storage.ephemeral {
        "cannot be used with spec.storage.ephemeral, whose data would not survive the move"
    } else if spec.backup.as_ref().is_some_and(|it| it.objects.is_none()) && !objects.move_out {
        "leaves no volume for snapshots: set spec.backup.objects, or remove spec.backup"
    } else if objects.secret_name.is_some() == objects.instance_identity {
        "needs either secretName or instanceIdentity"
    } else if needs_authorities(objects) && objects.ca_secret_name.is_none() && spec.image.is_none()
    {
        "needs caSecretName for TLS, because Waybill's image contains no CAs"
    } else {
        return Ok(());
    };
    Err(InvalidSpec::new("spec.storage.objects", reason))
}

fn needs_authorities(objects: &ObjectStore) -> bool {
    if !PostgresUrl::has_scheme(&objects.url) {
        return objects.endpoint.as_ref().is_none_or(|url| url.contains("https://"));
    }
    // The check of the keys explains an invalid URL.
    let Ok(url) = PostgresUrl::parse(&objects.url) else { return false };
    let is_verified = match url.ssl_mode {
        Some(mode) => matches!(mode, SslMode::VerifyCa | SslMode::VerifyFull),
        None => url.hosts.iter().any(|host| !host.is_local()),
    };
    is_verified && url.root_certificate.is_empty()
}

/// Returns the field of the resource that sets a broker's key.
fn field_of(key: &str) -> String {
    let field = match key {
        "objectStoreUrl" => "storage.objects.url",
        "objectStoreEndpoint" => "storage.objects.endpoint",
        "objectStoreRegion" => "storage.objects.region",
        "objectStoreVirtualHosted" => "storage.objects.virtualHosted",
        "objectStoreCredentials" => "storage.objects.instanceIdentity",
        "objectStoreReplication" => "storage.objects.replication",
        "cacheBytesMax" => "storage.objects.cacheSize",
        "flushDiskType" => "flush",
        _ => return format!("spec.configuration.{key}"),
    };
    format!("spec.{field}")
}

/// Adds the ports of hosted logs to the headless Service; a mesh routes only declared ports.
pub(super) fn add_ports(service: &mut Value, brokers: i32) {
    for number in 0..brokers {
        let (name, port) = (format!("log-{number}"), i32::from(TAKEOVER_PORT) + number);
        push(
            &mut service["spec"]["ports"],
            json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" }),
        );
    }
}

/// Turns the template of a pod with a volume into one for `mode`.
pub(super) fn adapt_pod(template: &mut Value, objects: &ObjectStore, mode: StorageMode) {
    template["metadata"]["annotations"][STORAGE_MODE] = json!(mode);
    if mode == StorageMode::Objects {
        template["metadata"]["annotations"][SAFE_TO_EVICT] = json!("data");
        // No size limit: it would evict the pod that has taken over the most logs.
        push(&mut template["spec"]["volumes"], json!({ "name": "data", "emptyDir": {} }));
    }
    let spec = &mut template["spec"];
    let mut container = spec["containers"][0].clone();
    // The value of `--config`.
    container["args"][1] = json!(format!("{CONFIGURATION_DIR}/{FILE}"));
    let mut mount = |name: &str, path: &str, secret: Value| {
        push(&mut spec["volumes"], json!({ "name": name, "secret": secret }));
        let mount = json!({ "name": name, "mountPath": path, "readOnly": true });
        push(&mut container["volumeMounts"], mount);
    };
    if let Some(name) = &objects.secret_name {
        mount("objects", CREDENTIALS_DIR, json!({ "secretName": name }));
    }
    if let Some(name) = &objects.ca_secret_name {
        // The Secret may also have the server's private key.
        let items = json!([{ "key": "ca.crt", "path": "ca.crt" }]);
        mount("objects-ca", CA_DIR, json!({ "secretName": name, "items": items }));
    }
    if mode != StorageMode::MovingOut {
        spec["containers"][0] = container;
        return;
    }
    container["name"] = json!("move-out");
    push(&mut container["args"], json!("--move-out"));
    if let Some(fields) = container.as_object_mut() {
        fields.retain(|name, _| name != "ports" && !name.ends_with("Probe"));
    }
    push(&mut spec["initContainers"], container);
}

/// Appends to a list, creating it if necessary.
fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}
