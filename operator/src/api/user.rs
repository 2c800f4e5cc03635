//! User: a client identity and its permissions.

use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BrokerRef, Condition, HasConditions};

/// A client identity and its permissions, for Proxies that require authentication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "waybill.dev",
    version = "v1alpha1",
    kind = "User",
    shortname = "wuser",
    category = "waybill",
    namespaced,
    status = "UserStatus",
    derive = "PartialEq",
    doc = "A client identity and its permissions, for Proxies that require authentication.",
    validation = Rule::new("has(self.spec.accessKey) || size(self.metadata.name) <= 128")
        .message("a name of more than 128 characters cannot be an access key: set spec.accessKey"),
    printcolumn(name = "Access Key", type_ = "string", json_path = ".status.accessKey"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Super", type_ = "boolean", json_path = ".spec.superUser"),
    printcolumn(name = "Proxies", type_ = "integer", json_path = ".status.appliedProxies"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.brokerRef) != has(self.proxyRef)")
    .message("set either brokerRef or proxyRef, and not both"))]
#[x_kube(validation = Rule::new("!has(self.readOnly) || (!self.superUser && (!has(self.permissions) || size(self.permissions) == 0))")
    .message("with readOnly, set readOnly.permissions or readOnly.all instead of permissions or superUser"))]
pub struct UserSpec {
    /// Adds the user to all Proxies that refer to this Broker, and to its brokers if they have
    /// access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broker_ref: Option<BrokerRef>,
    /// Adds the user to this Proxy only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_ref: Option<ProxyRef>,
    /// The access key that clients present. Defaults to the resource name. Visible ASCII characters
    /// except `,`, `/` and `=`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128), regex(pattern = r"^[!-+.0-<>-~-]+$"))]
    pub access_key: Option<String>,
    /// A Secret in this namespace with the secret key under `secretKey`. If absent, the operator
    /// generates a Secret with a random key once and names it in the status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretRef>,
    /// Whether the user may do everything.
    #[serde(default)]
    pub super_user: bool,
    /// Whether the user can authenticate.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// The user's permissions; anything not allowed is denied. The most specific name wins, and for
    /// equal names a denial wins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub permissions: Vec<UserPermission>,
    /// Makes a user who may look, but change nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<ReadOnly>,
}

// The grants are nested, so that an older operator or CRD leaves a user without any permission.
/// The topics, groups and job queues that a read-only user may look at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadOnly {
    /// Whether the user may look at everything.
    #[serde(default)]
    pub all: bool,
    /// As spec.permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub permissions: Vec<UserPermission>,
}

/// A reference to a Proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxyRef {
    /// The name of a Proxy in the same namespace.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([a-z0-9-]*[a-z0-9])?$"))]
    pub name: String,
}

/// A reference to a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretRef {
    /// The name of a Secret in the same namespace.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub name: String,
}

/// A permission on a topic, a consumer group or a job queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.queue) || (!has(self.topic) && !has(self.group) && has(self.actions) && size(self.actions) > 0)")
    .message("a queue needs actions, and neither topic nor group"))]
#[x_kube(validation = Rule::new("has(self.queue) || has(self.topic) != has(self.group)").message("set either topic or group, and not both"))]
#[x_kube(validation = Rule::new("!has(self.topic) || (has(self.actions) && size(self.actions) > 0)")
    .message("a topic needs actions: PUB, SUB or both"))]
#[x_kube(validation = Rule::new("!has(self.group) || !has(self.actions) || self.actions.all(action, action == 'SUB')")
    .message("a group has no action but SUB"))]
pub struct UserPermission {
    /// A topic name on the brokers, a prefix followed by `*`, or `*`. Write a topic in a RocketMQ
    /// namespace as `namespace%topic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 127), regex(pattern = r"^[A-Za-z0-9_%|-]*\*?$"))]
    pub topic: Option<String>,
    /// A consumer group name or pattern, in the same form as `topic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 120), regex(pattern = r"^[A-Za-z0-9_%|-]*\*?$"))]
    pub group: Option<String>,
    /// A job queue's name or pattern, in the same form as `topic`. PUB allows sending jobs, SUB
    /// working on them and managing them, and either allows reading their results. MANAGE with SUB
    /// allows creating, changing, pausing and deleting the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 119), regex(pattern = r"^[A-Za-z0-9_%-]*\*?$"))]
    pub queue: Option<String>,
    /// For a topic: PUB to send, SUB to consume. A group only has SUB, which may be omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 3))]
    pub actions: Vec<UserAction>,
    /// Whether the actions are allowed or denied.
    #[serde(default)]
    pub decision: UserDecision,
}

/// An action on a topic or group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum UserAction {
    /// Send messages.
    Pub,
    /// Consume messages.
    Sub,
    /// Create, change, pause and delete a job queue.
    Manage,
}

/// The effect of a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum UserDecision {
    /// Allow the actions.
    #[default]
    Allow,
    /// Deny the actions.
    Deny,
}

/// Progress in applying the user to its Proxies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UserStatus {
    /// The generation of the resource that this status describes.
    pub observed_generation: i64,
    /// The access key that the user's clients present.
    pub access_key: String,
    /// The Secret with `accessKey` and `secretKey`.
    pub secret_name: String,
    /// Number of Proxies that the user applies to.
    pub proxies: i32,
    /// Number of Proxies whose users file has the user.
    pub applied_proxies: i32,
    /// Ready, Progressing and Degraded.
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
}

fn yes() -> bool {
    true
}

impl User {
    /// The access key that the user's clients present.
    #[must_use]
    pub fn access_key(&self) -> String {
        self.spec.access_key.clone().unwrap_or_else(|| self.name_any())
    }

    /// Returns the name of the Secret with the secret key.
    #[must_use]
    pub fn secret_name(&self) -> String {
        match &self.spec.secret_ref {
            Some(given) => given.name.clone(),
            None => format!("{}-credentials", self.name_any()),
        }
    }
}

impl HasConditions for User {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }
}
