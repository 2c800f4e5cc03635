//! The bucket of a Broker's backups.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::Resources;

/// A bucket with backups, and the Jobs that access it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretName) != self.instanceIdentity")
    .message("set either secretName or instanceIdentity"))]
pub struct BackupStore {
    /// `s3://bucket`, `gs://bucket`, `az://account/container`, `oss://bucket` or
    /// `cos://bucket-appid`, with an optional `/prefix`.
    /// A Broker's backups are in the folder with its name.
    #[schemars(
        length(max = 400),
        regex(pattern = r"^((s3|gs|oss|cos):/|az://[^/]+)/[^/]+(/[^/]+)*/?$")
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
    /// `AWS_SECRET_ACCESS_KEY`; docs/stores.md lists the others.
    /// Only the Jobs mount it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Ask the cloud for the identity of the pod or its node, instead of reading a Secret.
    #[serde(default)]
    pub instance_identity: bool,
    /// A Secret in this namespace whose `ca.crt` has the server's CAs. HTTPS needs it, because
    /// Waybill's images contain no CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub ca_secret_name: Option<String>,
    /// Image of the Jobs, with the `waybill` command. Defaults to the operator's --console-image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub image: Option<String>,
    /// Resource requests and limits of the Jobs' container.
    #[serde(default)]
    pub resources: Resources,
}
