//! Clients for the ports of brokers and sidecars.
//!
//! Topics and groups are managed over the remoting protocol, which Apache brokers also understand.
//! This module also fetches drain reports and effective configurations.

mod config_endpoint;
mod connection;
mod counts;
mod drain_report;
mod group;
mod job_queue;
mod link;
mod ordered;
pub(crate) mod topic;
mod unresponsive;

pub use config_endpoint::{EffectiveConfig, LogReport, configuration};
pub use connection::{BrokerConnector, Connection, Limits};
pub(crate) use counts::counts;
pub(crate) use drain_report::{drain_report, share_readers, summary, transfer};
pub use group::GroupSettings;
pub use job_queue::Site;
pub(crate) use link::Link;
pub(crate) use ordered::find_ordered_use;
pub use topic::TopicSettings;
pub use unresponsive::UnresponsiveBrokers;

/// The result of applying a topic or group to one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// The difference that was corrected.
    pub change: Change,
    /// Whether the group is paused afterwards. A topic never is.
    pub is_paused: bool,
    /// What the broker is to a job queue that has a home.
    pub site: Option<Site>,
}

/// The difference between a resource and one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The settings already matched.
    Unchanged,
    /// The topic or group was missing.
    Created,
    /// The topic or group existed with other settings.
    Changed,
    /// The group was paused.
    Resumed,
}

/// The result of a deletion on one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The topic or group no longer exists.
    Deleted,
    /// The topic has messages, and the request was to delete it only if empty.
    NotEmpty,
    /// The name belongs to something other than the resource's job queue, which stays.
    Unrelated,
}

/// Why a request to a broker failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The connection failed, or the response is missing or invalid. A retry may help.
    #[error("{0}")]
    Unreachable(String),
    /// The broker rejected the request.
    #[error("{0}")]
    Refused(String),
}
