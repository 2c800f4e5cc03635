//! Broker: brokers that share their topics and groups, each a pod with its own volume.

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use waybill_protocol::internal::unfinished::MAX_JOBS;

use super::{
    BackupStore, Condition, Console, HasConditions, HostedLog, ImagePullPolicy, ObjectStore,
    PodOverrides, PodState, Resources, RolloutWindow, StorageMode,
};

/// Brokers that share their topics and groups, each a pod with its own volume.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "waybill.dev",
    version = "v1alpha1",
    kind = "Broker",
    shortname = "wbroker",
    category = "waybill",
    namespaced,
    status = "BrokerStatus",
    derive = "PartialEq",
    doc = "Brokers that share their topics and groups, each a pod with its own volume.",
    validation = Rule::new("self.metadata.name.matches('^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$')")
        .message("the name is 1 to 40 letters, digits and '-', and begins with a letter, because it is used in host names"),
    // Compares with the actual volumes, so a size that the storage class rejected can be reverted.
    validation = Rule::new("!has(oldSelf.status) || !has(oldSelf.status.volumeSize) || quantity(self.spec.storage.size).compareTo(quantity(oldSelf.status.volumeSize)) >= 0")
        .message("size cannot be made smaller than the volumes are").field_path(".spec.storage.size"),
    // The operator judges a change between two URLs of PostgreSQL, which takes a parser.
    validation = Rule::new("!has(oldSelf.status) || !has(oldSelf.status.objectStoreUrl) || (has(self.spec.storage.objects) && (self.spec.storage.objects.url == oldSelf.status.objectStoreUrl || (self.spec.storage.objects.url.startsWith('postgres') && oldSelf.status.objectStoreUrl.startsWith('postgres'))))")
        .message("the logs are stored at this url: set moveOut and wait until status.storage is Volumes").field_path(".spec.storage.objects"),
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Replicas", type_ = "integer", json_path = ".spec.replicas"),
    printcolumn(name = "Pods Ready", type_ = "integer", json_path = ".status.readyReplicas"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason"),
    printcolumn(name = "Degraded", type_ = "string", json_path = ".status.conditions[?(@.type=='Degraded')].status"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.announcedHost) || self.replicas <= 1 || self.announcedHost.contains('{pod}')")
    .message("announcedHost must contain {pod} if there are several brokers, so that each announces its own host"))]
pub struct BrokerSpec {
    /// Number of brokers. On scale-down, the highest-numbered brokers stop accepting messages, and
    /// each is removed once it has drained. 0 stops all brokers and keeps their messages.
    #[serde(default = "replicas")]
    #[schemars(range(min = 0, max = 100))]
    pub replicas: i32,
    /// How a surplus broker drains. Defaults to Transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale_down: Option<ScaleDown>,
    /// Scale down even while ordered topics are in use. New messages can then overtake stored ones
    /// of their message group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reorder_on_scale_down: bool,
    /// Other namespaces whose Proxies the network policy admits; `*` for all. If absent, those in
    /// status.inheritedNamespaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 63), regex(pattern = r"^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$"))
    )]
    pub allowed_namespaces: Option<Vec<String>>,
    /// Other namespaces that may declare JobQueues on these brokers. Each gets a User for all names
    /// that begin with the namespace and `%`. Needs accessControl here and in the Proxies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))
    )]
    pub team_namespaces: Vec<String>,
    /// Broker image. Defaults to the operator's --broker-image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub image: Option<String>,
    /// Image pull policy. Defaults to the operator's --image-pull-policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<ImagePullPolicy>,
    /// The volume of each broker.
    #[serde(default)]
    pub storage: Storage,
    /// Scheduled backups. If absent, none are taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// When the operator may start to replace healthy pods. If absent, at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout_window: Option<RolloutWindow>,
    /// When the broker confirms a send, lease or acknowledgement (flushDiskType).
    #[serde(default)]
    pub flush: Flush,
    /// How long messages are kept.
    #[serde(default)]
    pub retention: Retention,
    /// Maximum entries in one batch of acknowledgements or lease extensions (batchMaxEntries).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 16_384))]
    pub batch_max_entries: Option<i32>,
    /// Additional keys from docs/configuration-broker.md. The operator rejects unknown keys, values
    /// out of range, and keys that it manages or that have their own field; the conditions name the
    /// key.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schemars(schema_with = "super::schema::any_object")]
    pub configuration: Map<String, Value>,
    /// The host name or address that brokers announce in topic routes. Defaults to the pod's name
    /// in the headless Service. `{pod}` is replaced by the pod name. All sidecars and clients of
    /// the brokers must be able to reach port 10911 on this host. A change restarts the brokers one
    /// by one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^([A-Za-z0-9.:-]|\{pod\})+$"))]
    #[x_kube(validation = Rule::new("!self.startsWith('127.') && !(self in ['0.0.0.0', '::', '::1', 'localhost'])")
        .message("other pods cannot reach a broker at this address"))]
    pub announced_host: Option<String>,
    /// TLS for the brokers' remoting port. If absent, a new Broker gets a certificate from the
    /// operator and also accepts plain text, and a Broker that runs without one stays so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<BrokerTls>,
    /// Credentials for the brokers' remoting port. If absent, only the network policy protects it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_control: Option<BrokerAccessControl>,
    /// The web console for these brokers. If absent, none runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console: Option<Console>,
    /// Resource requests and limits of the broker container.
    #[serde(default)]
    pub resources: Resources,
    /// Additional pod settings.
    #[serde(default)]
    pub pod: PodOverrides,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.className) == has(oldSelf.className) && (!has(self.className) || self.className == oldSelf.className)")
    .message("className cannot be changed"))]
pub struct Storage {
    /// Volume size, such as 10Gi. The size can grow if the storage class allows it, but cannot be
    /// set below that of the existing volumes.
    #[serde(default = "size")]
    #[schemars(
        length(min = 1, max = 32),
        regex(pattern = r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|Ei|k|M|G|T|P|E)?$")
    )]
    pub size: String,
    /// The storage class; if absent, the cluster's default. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub class_name: Option<String>,
    /// What happens to a volume when the Broker is deleted or scaled down.
    #[serde(default)]
    pub reclaim: Reclaim,
    /// The backup from which a new Broker's volumes are created. A running Broker is not affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// Use a directory on the node instead of a volume, for trials. The data is lost with the pod.
    /// Cannot be changed.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self == oldSelf").message("ephemeral cannot be changed"))]
    pub ephemeral: bool,
    /// Keep the logs in an object store, so that they survive a zone and brokers take over for each
    /// other. Pods then have a cache instead of a volume. Existing volumes move in first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<ObjectStore>,
}

/// Backups of all brokers, which outlive the Broker: volume snapshots, or copies in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Hours between backups.
    #[serde(default = "every_hours")]
    #[schemars(range(min = 1, max = 8_760))]
    pub every_hours: i32,
    /// Number of backups to keep.
    #[serde(default = "keep")]
    #[schemars(range(min = 1, max = 1_000))]
    pub keep: i32,
    /// The VolumeSnapshotClass; if absent, the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub class_name: Option<String>,
    /// Copy the brokers' data to this bucket, instead of taking snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<BackupStore>,
}

/// The backup to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// Name of the Broker that was backed up; for snapshots, in the same namespace. That Broker
    /// need not exist any more.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([a-z0-9-]*[a-z0-9])?$"))]
    pub broker: String,
    /// Time of the backup, as in the snapshots' `waybill.dev/backup` label or in
    /// `waybill backup list`, such as 20270131-030000; or `latest` for the newest complete one.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^([0-9-]+|latest)$"))]
    pub backup: String,
    /// The bucket that has the backup. If absent, the backup consists of snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<BackupStore>,
}

/// How a surplus broker drains. Defaults to Transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ScaleDown {
    /// Move the messages that no consumer has leased to the remaining brokers.
    Transfer,
    /// Wait until consumers have finished all messages.
    Wait,
}

/// What happens to the volume of a broker that is removed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Reclaim {
    /// Keep the volume; a broker with the same name reuses it.
    #[default]
    Retain,
    /// Delete the volume and its data.
    Delete,
}

/// When the broker confirms a send, lease or acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Flush {
    /// After the data is synced to disk.
    #[default]
    Sync,
    /// After the data reaches the operating system. The broker syncs twice a second.
    Async,
}

/// Access control at the brokers, for the Users that refer to this Broker. The operator, the
/// console and the sidecars of Proxies that refer to it get the credentials of a super user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerAccessControl {
    /// Which requests the brokers accept. A change restarts them one by one.
    #[serde(default)]
    pub mode: AccessMode,
}

/// Which requests the brokers accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum AccessMode {
    /// All requests. Callers get their credentials, so that a running cluster can prepare.
    Permissive,
    /// Signed requests, within the permissions of their User.
    #[default]
    Enforcing,
}

impl Broker {
    /// Returns whether the brokers stop without draining. Ephemeral storage would lose messages.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let spec = &self.spec;
        spec.replicas == 0 && !spec.storage.ephemeral && spec.scale_down != Some(ScaleDown::Wait)
    }

    /// Returns the effective `status.inheritedNamespaces`, or `None` if an older operator wrote
    /// the status and they are yet to be collected.
    #[must_use]
    pub fn inherited_namespaces(&self) -> Option<&[String]> {
        match &self.status {
            Some(status)
                if self.spec.allowed_namespaces.is_none() && !status.selector.is_empty() =>
            {
                status.inherited_namespaces.as_deref()
            }
            _ => Some(&[]),
        }
    }

    /// Returns whether `namespace` is another one that may declare resources on these brokers.
    #[must_use]
    pub fn has_team(&self, namespace: &str) -> bool {
        self.metadata.namespace.as_deref() != Some(namespace)
            && self.spec.team_namespaces.iter().any(|team| team == namespace)
    }

    /// Returns `spec.tls`, unless it turns TLS off.
    #[must_use]
    pub fn tls(&self) -> Option<&BrokerTls> {
        self.spec.tls.as_ref().filter(|tls| tls.mode != TlsMode::Disabled)
    }

    /// Returns whether the brokers demand credentials.
    #[must_use]
    pub fn requires_authentication(&self) -> bool {
        self.spec.access_control.as_ref().is_some_and(|access| access.mode == AccessMode::Enforcing)
    }
}

/// The certificate of the brokers' remoting port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerTls {
    /// A Secret in this namespace with `tls.crt` and `tls.key`, for example from cert-manager.
    /// Brokers load a new certificate within seconds of its arrival in the pod. If the Secret has
    /// `ca.crt`, the operator and the sidecars of Proxies that refer to this Broker verify each
    /// broker's certificate and host name against that CA. Otherwise they accept any certificate.
    /// If absent, the operator issues and renews a certificate with a CA of this Broker's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Which connections the brokers accept. A change applies to new connections, and restarts the
    /// brokers only from or to Disabled.
    #[serde(default)]
    pub mode: TlsMode,
    /// Whether the operator filled this in for a resource without `spec.tls`.
    #[serde(skip)]
    pub is_default: bool,
}

/// Which connections the brokers accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum TlsMode {
    /// TLS or plain text.
    #[default]
    Permissive,
    /// TLS only.
    Enforcing,
    /// Plain text only, without a certificate.
    Disabled,
}

/// How long messages are kept. Defaults are in docs/configuration-broker.md.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Retention {
    /// Hours after which finished messages are deleted (fileReservedTime).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 876_000))]
    pub hours: Option<i64>,
    /// Disk usage in percent above which finished messages are deleted (diskMaxUsedSpaceRatio).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 100))]
    pub disk_max_percent: Option<i64>,
    /// Log size, such as 4Gi, above which finished messages are deleted; 0 for no limit
    /// (logBytesMax).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::amount::bytes")]
    #[schemars(schema_with = "super::schema::bytes")]
    pub log_bytes_max: Option<i64>,
    /// Unfinished jobs of one topic above which a broker rejects its sends; 0 for no bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = MAX_JOBS.least(), max = MAX_JOBS.most()))]
    pub topic_unfinished_max: Option<i64>,
    /// Like topicUnfinishedMax, for the size of those jobs, such as 4Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::amount::bytes")]
    #[schemars(schema_with = "super::schema::bytes")]
    pub topic_unfinished_bytes_max: Option<i64>,
}

/// The observed state of the brokers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerStatus {
    /// The generation of the resource that this status describes.
    pub observed_generation: i64,
    /// Number of broker pods, ready or not.
    pub replicas: i32,
    /// Number of ready pods.
    pub ready_replicas: i32,
    /// Number of pods that match the current spec.
    pub updated_replicas: i32,
    /// Label selector of the pods, for `kubectl get pods -l`.
    pub selector: String,
    /// The size that all volumes have reached or were created with.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 32),
        regex(pattern = r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|Ei|k|M|G|T|P|E)?$")
    )]
    pub volume_size: Option<String>,
    /// Where the logs are kept; absent without `spec.storage.objects`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageMode>,
    /// The URL at which logs are stored, if any are.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub object_store_url: Option<String>,
    /// Hash of the desired broker configuration.
    pub configuration: String,
    /// Whether all brokers support TLS. If so, the operator and sidecars connect with TLS.
    pub tls: bool,
    /// UID of the Secret with the generated credentials; absent without access control.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub credentials: String,
    /// Other namespaces whose Proxies used the brokers before spec.allowedNamespaces existed. They
    /// stay admitted until that field is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherited_namespaces: Option<Vec<String>>,
    /// The state of each broker pod.
    #[schemars(schema_with = "super::schema::broker_pods")]
    pub pods: Vec<BrokerPod>,
    /// Ready, Progressing and Degraded.
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
}

/// The state of one broker pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrokerPod {
    /// The fields that all pods have.
    #[serde(flatten)]
    pub state: PodState,
    /// The logs in the object store that the pod hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<HostedLog>,
}

fn replicas() -> i32 {
    1
}

fn every_hours() -> i32 {
    24
}

fn keep() -> i32 {
    7
}

fn size() -> String {
    "10Gi".to_owned()
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            size: size(),
            class_name: None,
            reclaim: Reclaim::default(),
            restore: None,
            ephemeral: false,
            objects: None,
        }
    }
}

impl HasConditions for Broker {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }
}
