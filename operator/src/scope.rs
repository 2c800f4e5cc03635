//! The namespaces that an operator manages.

use std::fmt::Debug;

use kube::core::NamespaceResourceScope;
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;

/// A kind of object that is in a namespace, and that can be read from the API.
pub(crate) trait Namespaced:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
}

impl<K> Namespaced for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
{
}

/// The resources that an operator manages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Resources in all namespaces.
    Cluster,
    /// Resources in these namespaces. The operator needs no permissions elsewhere.
    Namespaces(Vec<String>),
}

impl Scope {
    /// Returns whether the scope includes `namespace`.
    #[must_use]
    pub fn has(&self, namespace: &str) -> bool {
        match self {
            Self::Cluster => true,
            Self::Namespaces(names) => names.iter().any(|name| name == namespace),
        }
    }

    /// Returns the namespace to watch for objects in `namespace`, or `None` for all of them.
    pub(crate) fn area(&self, namespace: &str) -> Option<String> {
        match self {
            Self::Cluster => None,
            Self::Namespaces(_) => Some(namespace.to_owned()),
        }
    }

    /// Returns one API per namespace, or a single cluster-wide API.
    pub(crate) fn apis<K>(&self, client: &Client) -> Vec<Api<K>>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        match self {
            Self::Cluster => vec![Api::all(client.clone())],
            Self::Namespaces(names) => {
                names.iter().map(|name| Api::namespaced(client.clone(), name)).collect()
            }
        }
    }
}
