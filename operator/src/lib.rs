//! The operator: makes the pods of brokers and proxies, and brokers have the topics and consumer groups, that custom resources
//! describe.
//!
//! - [`api`]: the custom resources
//! - [`crds`]: their definitions, as files
//! - [`names`]: the names of things in a cluster
//! - [`manifests`]: from resources to Kubernetes objects; pure
//! - [`admin`]: brokers and sidecars, as their own ports show them
//! - [`reconcile`]: from a resource to what it asks for
//! - [`webhook`]: a webhook that gives pods their sidecar
//! - [`leader_election`]: which of several operators works
//! - [`leadership_fence`]: for how long one certainly does
//! - [`metrics`]: what is counted
//! - [`run`]: watches, and one controller for each kind

#![forbid(unsafe_code)]

pub mod admin;
pub mod api;
mod controllers;
pub mod crds;
pub mod hash;
pub mod leader_election;
pub mod leadership_fence;
pub mod manifests;
pub mod metrics;
pub mod names;
pub mod quantity;
pub mod reconcile;
mod scope;
pub mod webhook;

pub use controllers::run;
pub use scope::Scope;
