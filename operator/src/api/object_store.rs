//! The parts of a Broker that concern logs in an object store.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A bucket or a PostgreSQL database that keeps the brokers' logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretName) != self.instanceIdentity")
    .message("set either secretName or instanceIdentity"))]
pub struct ObjectStore {
    /// `s3://bucket`, `gs://bucket`, `az://account/container`, `oss://bucket` or
    /// `cos://bucket-appid`, with an optional `/prefix`; or `postgres://host/database`.
    /// Cannot be changed while logs are stored there, except for how PostgreSQL is reached: its
    /// database, schema and prefix must stay.
    #[schemars(
        length(max = 512),
        regex(pattern = r"^((s3|gs|oss|cos):/|az://[^/]+)/[^/]+(/[^/]+)*/?$|^postgres(ql)?://.+$")
    )]
    pub url: String,
    /// The server, as `https://host:port` or `http://host:port`. If absent, the cloud's public one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^(cname[+])?https?://[^/@]+/?$"))]
    pub endpoint: Option<String>,
    /// Region of a bucket at Amazon, Alibaba or Tencent. Defaults to us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub region: Option<String>,
    /// Put the bucket's name before the host of `endpoint`, as some S3 servers demand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_hosted: Option<bool>,
    /// A Secret in this namespace with the cloud's credentials, such as `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`; docs/stores.md lists the others. For PostgreSQL, `username` and
    /// `password`, as in the Secret that CloudNativePG makes.
    /// New keys take effect without a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Ask the cloud for the identity of the pod or its node, instead of reading a Secret.
    #[serde(default)]
    pub instance_identity: bool,
    /// A Secret in this namespace whose `ca.crt` has the server's CAs. TLS needs it, because
    /// Waybill's images contain no CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub ca_secret_name: Option<String>,
    /// What protects a commit of PostgreSQL. Defaults to Standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// The disk space that PostgreSQL has for these brokers and its WAL, at least 10Gi. The
    /// operator derives logBytesMax and postgresBytesMax from it, unless they are set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[0-9]+(Mi|Gi|Ti|M|G|T)$"))]
    pub database_size: Option<String>,
    /// Disk space on the node for the cached messages of each hosted log (cacheBytesMax).
    #[serde(default = "cache_size")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[0-9]+(Mi|Gi|Ti|M|G|T)$"))]
    pub cache_size: String,
    /// Move the logs back to volumes. Remove `objects` once `status.storage` is `Volumes`.
    #[serde(default)]
    pub move_out: bool,
}

/// What protects a commit of PostgreSQL against the loss of its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Replication {
    /// A synchronous standby. Brokers refuse a server without one.
    Standby,
    /// The disk below the server is replicated.
    Storage,
    /// Nothing: it is one machine, without failover.
    None,
}

/// Where the logs are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum StorageMode {
    /// On volumes alone.
    #[default]
    Volumes,
    /// The brokers upload their volumes, one by one.
    MovingIn,
    /// In the object store. The pods have only a cache.
    Objects,
    /// The brokers download their logs to volumes, one by one.
    MovingOut,
}

/// A log in the object store that a pod hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostedLog {
    /// The name of the broker that the log belongs to.
    pub name: String,
    /// The pod's remoting port for this log.
    pub port: i32,
    /// Increases whenever the log is opened.
    pub epoch: i64,
    /// `opening`, `serving`, `stalled` (the object store accepts no writes) or `closing`.
    pub state: String,
    /// When the pod began to host the log.
    pub since: String,
}

fn cache_size() -> String {
    "2Gi".to_owned()
}
