//! The pods of a group's Deployment, on their way from the operator through brokers to scalers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::exits::ContainerExit;
use crate::remoting::{DrainList, JsonBody};

/// Ext field of the response to DRAIN_WORKERS: a number that changes when the group begins a job.
///
/// A broker that ignores pools does not send it.
pub const PROGRESS: &str = "progress";
/// Ext field of the response to NOTIFICATION, present if new jobs go to the busiest workers first.
pub const FILLS_BUSY_WORKERS: &str = "fillsBusyWorkers";

/// The whole body of DRAIN_WORKERS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadReport {
    /// The part that every release reads.
    #[serde(flatten)]
    pub drains: DrainList,
    /// Absent if the group names no Deployment any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Pool>,
    /// The latest failures of the pods' containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exits: Vec<ContainerExit>,
}

impl JsonBody for WorkloadReport {}

/// States that a group's workers are the pods of a Deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pool {
    /// Whether a new operator has yet to read the autoscalers, so that the last report stands.
    pub is_pending: bool,
    /// Whether the operator decides its replicas.
    pub is_scaled: bool,
    /// The pod of each client whose id does not begin with that name.
    pub aliases: BTreeMap<String, String>,
    /// Present if KEDA scales it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<ReplicaTarget>,
}

/// The replicas that the answers to one ScaledObject must give. Of two, the greater is the safer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaTarget {
    /// The fewest replicas.
    pub replicas: u64,
    /// Whether they are also the most.
    pub is_exact: bool,
    /// The replicas that the Deployment has.
    pub present: u64,
    /// The ScaledObject, as `namespace/name`. Others may count the same group.
    pub scaled_object: String,
}

/// The addition to the response to a scaler's COUNT_MESSAGES.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PoolAnswer {
    /// Absent if the broker knows of no Deployment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolMembers>,
}

impl JsonBody for PoolAnswer {}

/// The pods in which a group's members and lease holders run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolMembers {
    /// Whether the operator has fallen silent, so that its marks on busy pods may be outdated.
    pub is_unattended: bool,
    /// A hash of the pod's name for each key of [`crate::blocked::Backlog::members`].
    pub pods: BTreeMap<u64, u64>,
    /// The last [`Pool::target`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<ReplicaTarget>,
}
