//! The custom resources of `waybill.dev`, one file per kind. `crds/` is generated from them.

// KubeSchema repeats the types inside functions, including their `pub`.
#![allow(unreachable_pub)]

mod amount;
mod applied;
mod backup_store;
mod broker;
mod condition;
mod console;
mod consumer_group;
mod duration;
mod job_queue;
mod object_store;
mod pods;
mod proxy;
mod rollout_window;
pub mod schedule;
mod schema;
mod topic;
mod user;
mod workload;

use kube::api::PatchParams;

pub use applied::{AppliedBrokerRef, AppliedStatus, BrokerRef, DeletionPolicy};
pub use backup_store::BackupStore;
pub use broker::{
    AccessMode, Backup, Broker, BrokerAccessControl, BrokerPod, BrokerSpec, BrokerStatus,
    BrokerTls, Flush, Reclaim, Restore, Retention, ScaleDown, Storage, TlsMode,
};
pub use condition::{Condition, ConditionStatus, ConditionType, HasConditions, Reason};
pub use console::Console;
pub use consumer_group::{
    ConsumerGroup, ConsumerGroupSpec, EffectiveLeases, Fairness, GroupCounts, GroupDeletionPolicy,
    GroupExpiry, GroupLimits, GroupLite, GroupStatus, GroupWarning, Leases, Retry,
    RetryExponential,
};
pub use duration::Duration;
pub use job_queue::{JobQueue, JobQueueSpec, JobQueueStatus};
pub use object_store::{HostedLog, ObjectStore, Replication, StorageMode};
pub use pods::{ImagePullPolicy, PodOverrides, PodState, Resources};
pub use proxy::{
    Autoscaling, Batch, InjectedStatus, Injection, Proxy, ProxyService, ProxySpec, ProxyStatus,
    ProxyTls, Renewal, ServiceType, Shutdown, ShutdownPolicy,
};
pub use rollout_window::{RolloutWindow, Weekday};
pub use topic::{
    MessageType, Permission, Topic, TopicDeduplication, TopicLite, TopicRetention, TopicSpec,
};
pub use user::{
    ProxyRef, ReadOnly, SecretRef, User, UserAction, UserDecision, UserPermission, UserSpec,
    UserStatus,
};
pub use workload::{Handler, PoolStatus, QUEUE_LABEL, Replicas, UserRef, Workload, WorkloadKind};

/// The API group of all kinds.
pub const GROUP: &str = "waybill.dev";
/// The API version of all kinds.
pub const VERSION: &str = "v1alpha1";
/// The field manager for the operator's writes.
pub const FIELD_MANAGER: &str = "waybill-operator";
/// Keeps a resource until its topic or group is deleted from the brokers. Only set if the deletion
/// policy requires it.
pub const FINALIZER: &str = "waybill.dev/on-brokers";

/// Returns the parameters of a patch in the operator's name.
pub(crate) fn patching() -> PatchParams {
    PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() }
}

/// Returns the parameters of a server-side apply that takes over conflicting fields.
pub(crate) fn applying() -> PatchParams {
    patching().force()
}
