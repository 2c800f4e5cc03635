//! The operator: reconciles custom resources into pods, topics, consumer groups and users.
//!
//! - [`api`]: the custom resources
//! - [`crds`]: their definitions, as files
//! - [`names`]: object names and ports
//! - [`manifests`]: builds Kubernetes objects from resources; pure
//! - [`admin`]: clients for the ports of brokers and sidecars
//! - [`reconcile`]: moves the observed state towards the desired state
//! - [`webhook`]: injects sidecars into pods
//! - [`leader_election`]: picks the active operator
//! - [`leadership_fence`]: blocks the writes of a former leader
//! - [`metrics`]: Prometheus metrics
//! - [`run`]: starts one controller for each kind

#![forbid(unsafe_code)]

pub mod admin;
pub mod api;
mod certificates;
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
