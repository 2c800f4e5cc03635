//! Status conditions and their closed set of reasons.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The type of a condition.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum ConditionType {
    /// The observed state matches the spec.
    Ready,
    /// The operator is working towards the spec and needs no help.
    Progressing,
    /// A person must intervene.
    Degraded,
    /// A failure has lasted so long that tools should stop waiting for the resource.
    Stalled,
    /// A job queue has a worker that takes jobs, or needs none.
    WorkersAvailable,
    /// A value that another operator version wrote. This version only reads it.
    #[serde(other)]
    Unrecognized,
}

/// Whether a condition holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ConditionStatus {
    /// The condition holds.
    True,
    /// The condition does not hold.
    False,
    /// The state cannot be determined.
    Unknown,
}

/// The reason for a condition.
///
/// docs/operator-conditions.md gives the meaning and remedy of each; a test checks that page
/// against this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum Reason {
    /// All brokers match the spec.
    Applied,
    /// The Broker named in `brokerRef` does not exist in the namespace.
    BrokerNotFound,
    /// A broker does not respond; the operator retries.
    BrokerUnreachable,
    /// A broker rejected the settings.
    BrokerRefused,
    /// The spec is invalid.
    InvalidSpec,
    /// An older resource in the namespace uses the same name on the same brokers.
    NameConflict,
    /// All pods are ready and have the configuration.
    PodsReady,
    /// Pods are being created, or replaced one by one.
    RollingOut,
    /// Pods are up to date but not ready.
    PodsNotReady,
    /// A pod fails to start, so the other pods are left alone.
    RolloutStopped,
    /// Running pods have not loaded the new configuration yet.
    ConfigurationPending,
    /// A running pod rejects the configuration.
    ConfigurationRefused,
    /// Brokers that are being removed still have unfinished messages.
    DrainingBroker,
    /// An object that the operator needs exists with another owner.
    ObjectConflict,
    /// The API server rejects an object.
    ObjectRefused,
    /// A User's Secret is missing or has no secret key.
    CredentialsMissing,
    /// None of the Proxies that a User refers to requires authentication.
    ProxyNotFound,
    /// Pods that requested a sidecar have none.
    InjectionMissed,
    /// A broker rejects sends because its disk is full.
    DiskFull,
    /// A broker has lost its log, and nobody has restored it or accepted the loss.
    LogLost,
    /// The logs are moving between volumes and an object store.
    MovingStorage,
    /// A peer serves the log of a broker that is not ready.
    LogTakenOver,
    /// Brokers cannot write to their object store.
    ObjectStoreUnavailable,
    /// The volumes of a new Broker are being filled from a backup in a bucket.
    Restoring,
    /// The last backup to a bucket failed, or the next one is overdue.
    BackupFailed,
    /// Volumes of brokers that no longer run still hold messages.
    UndrainedVolumes,
    /// A Broker does not admit the namespace of this resource.
    NotAdmitted,
    /// A field of the spec cannot take effect.
    SettingIneffective,
    /// At least one worker is connected.
    WorkersConnected,
    /// The workers' Deployment has no replicas.
    ScaledToZero,
    /// No worker has connected yet.
    WorkersStarting,
    /// No worker is connected, and a pod finds no node.
    WorkersUnschedulable,
    /// No worker is connected, and waiting is unlikely to help.
    WorkersFailing,
    /// A value that another operator version wrote. This version only reads it.
    #[serde(other)]
    Unrecognized,
}

impl Reason {
    /// All reasons that the operator reports.
    pub const ALL: [Self; 33] = [
        Self::Applied,
        Self::BrokerNotFound,
        Self::BrokerUnreachable,
        Self::BrokerRefused,
        Self::InvalidSpec,
        Self::NameConflict,
        Self::PodsReady,
        Self::RollingOut,
        Self::PodsNotReady,
        Self::RolloutStopped,
        Self::ConfigurationPending,
        Self::ConfigurationRefused,
        Self::DrainingBroker,
        Self::ObjectConflict,
        Self::ObjectRefused,
        Self::CredentialsMissing,
        Self::ProxyNotFound,
        Self::InjectionMissed,
        Self::DiskFull,
        Self::LogLost,
        Self::MovingStorage,
        Self::LogTakenOver,
        Self::ObjectStoreUnavailable,
        Self::Restoring,
        Self::BackupFailed,
        Self::UndrainedVolumes,
        Self::NotAdmitted,
        Self::SettingIneffective,
        Self::WorkersConnected,
        Self::ScaledToZero,
        Self::WorkersStarting,
        Self::WorkersUnschedulable,
        Self::WorkersFailing,
    ];

    /// Returns whether this reason makes `condition` true.
    #[must_use]
    pub fn holds(self, condition: ConditionType) -> bool {
        let active = match self {
            Self::Applied | Self::PodsReady => ConditionType::Ready,
            Self::WorkersConnected | Self::ScaledToZero => ConditionType::WorkersAvailable,
            Self::BrokerUnreachable
            | Self::WorkersStarting
            | Self::WorkersUnschedulable
            | Self::RollingOut
            | Self::PodsNotReady
            | Self::ConfigurationPending
            | Self::MovingStorage
            | Self::LogTakenOver
            | Self::Restoring
            | Self::DrainingBroker => ConditionType::Progressing,
            Self::BrokerNotFound
            | Self::BrokerRefused
            | Self::InvalidSpec
            | Self::NameConflict
            | Self::RolloutStopped
            | Self::ConfigurationRefused
            | Self::ObjectConflict
            | Self::ObjectRefused
            | Self::CredentialsMissing
            | Self::ProxyNotFound
            | Self::InjectionMissed
            | Self::DiskFull
            | Self::LogLost
            | Self::BackupFailed
            | Self::UndrainedVolumes
            | Self::NotAdmitted
            | Self::SettingIneffective
            | Self::WorkersFailing
            | Self::ObjectStoreUnavailable
            | Self::Unrecognized => ConditionType::Degraded,
        };
        active == condition
    }
}

/// A resource that reports conditions in its status.
pub trait HasConditions {
    /// Returns the reported conditions.
    fn conditions(&self) -> &[Condition];
}

/// One aspect of a resource's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The type: Ready, Progressing, Degraded or, during a failure, Stalled.
    #[serde(rename = "type")]
    #[schemars(with = "String", length(min = 1, max = 316))]
    pub kind: ConditionType,
    /// Whether the condition holds.
    pub status: ConditionStatus,
    /// Machine-readable reason. The schema accepts any value, so that operators and CRDs of
    /// different versions stay compatible.
    #[schemars(with = "String", length(min = 1, max = 1024))]
    pub reason: Reason,
    /// Human-readable explanation.
    pub message: String,
    /// When `status` last changed.
    #[schemars(extend("format" = "date-time"))]
    pub last_transition_time: String,
    /// The generation of the resource that this condition describes.
    #[serde(default)]
    pub observed_generation: i64,
}
