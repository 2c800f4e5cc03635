//! Types shared by Topic and ConsumerGroup, the kinds that are applied to brokers.

use kube::{KubeSchema, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Condition;

/// A reference to a Broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerRef {
    /// The name of a Broker in the same namespace.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([a-z0-9-]*[a-z0-9])?$"))]
    pub name: String,
}

/// A reference to a Broker, in this namespace or another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct AppliedBrokerRef {
    /// The name of the Broker.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([a-z0-9-]*[a-z0-9])?$"))]
    pub name: String,
    /// Its namespace, by default that of this resource. A Broker elsewhere must have this
    /// resource's namespace in spec.teamNamespaces, and all names on its brokers begin with that
    /// namespace and `%`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    pub namespace: Option<String>,
}

impl AppliedBrokerRef {
    /// Returns the namespace of the Broker, for the resource that has this reference.
    #[must_use]
    pub fn home<'a>(&'a self, resource: &'a impl Resource) -> &'a str {
        self.namespace.as_ref().or(resource.meta().namespace.as_ref()).map_or("", String::as_str)
    }

    /// Returns the namespace of the resource that has this reference, if the Broker is elsewhere.
    #[must_use]
    pub fn team<'a>(&self, resource: &'a impl Resource) -> Option<&'a str> {
        resource.meta().namespace.as_deref().filter(|own| *own != self.home(resource))
    }
}

/// What happens to the topic on the brokers when the resource is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// Keep it on the brokers.
    #[default]
    Retain,
    /// Delete the topic and all its messages.
    Delete,
    /// Delete the topic only if it is empty on every broker.
    DeleteIfEmpty,
}

/// Progress in applying the resource to the brokers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AppliedStatus {
    /// The generation of the resource that this status describes.
    #[serde(default)]
    pub observed_generation: i64,
    /// The name on the brokers.
    #[serde(default)]
    pub name: String,
    /// Number of brokers that the resource applies to.
    #[serde(default)]
    pub brokers: i32,
    /// Number of brokers that match the resource.
    #[serde(default)]
    pub applied_brokers: i32,
    /// The broker at which the job queue lives, and those that it is still leaving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// Ready, Progressing and Degraded.
    #[serde(default)]
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
}
