//! The bodies of the calls that list and manage job queues.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use waybill_admin::queues::{Changed, Deletion};
use waybill_protocol::blocked::Explanation;
use waybill_protocol::internal::job_queue::{Placement, Settings};
use waybill_protocol::remoting::inspect::Summary;

use super::queues::held;
use super::{JobCounts, Queue, QueueChanges, QueueSettings, UnavailableBroker};

/// A page of job queues.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueList {
    /// The queues that the caller may read, by name.
    pub queues: Vec<Queue>,
    /// The cursor of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The brokers whose part is missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Vec<UnavailableBroker>>,
}

/// The settings that a manager gives a job queue.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct QueueEdit {
    /// The new values.
    #[serde(default)]
    #[schemars(with = "QueueChanges")]
    pub settings: Map<String, Value>,
    /// Whether code may change the settings afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code_may_change: Option<bool>,
    /// Only at creation, for a super user: a broker's name, `auto` or `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
}

/// What a pause, or its end, applies to.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QueuePause {
    /// One tenant. Without it, the whole queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// The place to which a job queue moves.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QueueMove {
    /// A broker's name, `auto` for the present home or else the broker with the most room, or
    /// `none` for all brokers.
    pub home: String,
}

/// Where a job queue lives.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueHome {
    /// The broker at which it lives. Without one, it is spread over all brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The brokers that still have jobs or results to hand over to the home.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving_from: Option<Vec<String>>,
}

impl From<Placement> for QueueHome {
    fn from(Placement { home, leaving, .. }: Placement) -> Self {
        let leaving = Vec::from_iter(leaving);
        Self { home, moving_from: Some(leaving).filter(|brokers| !brokers.is_empty()) }
    }
}

/// A job queue after a manager's change.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ManagedQueue {
    /// Its name.
    pub name: String,
    /// True if workers get no new job.
    pub paused: bool,
    /// The tenants whose jobs are held, if any.
    #[serde(rename = "heldTenants", skip_serializing_if = "Option::is_none")]
    pub held_tenants: Option<Vec<String>>,
    /// The effective settings.
    pub settings: QueueSettings,
    /// Where it lives.
    #[serde(flatten)]
    pub place: QueueHome,
    /// What has happened, such as `created`, `exists already`, `unchanged` or `paused`.
    pub result: String,
    /// The number of its brokers that have the change.
    pub brokers: usize,
    /// Sentences for the caller.
    pub warnings: Vec<String>,
}

impl From<Changed> for ManagedQueue {
    fn from(Changed { definition, placement, result, brokers, warnings }: Changed) -> Self {
        Self {
            paused: !definition.group.consume_enable,
            held_tenants: held(&definition.group),
            settings: QueueSettings(Settings::of(&definition.group)),
            name: definition.group.group_name,
            place: placement.into(),
            result: result.to_owned(),
            brokers,
            warnings,
        }
    }
}

/// What the deletion of a job queue has lost, or would lose.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct QueueDeletion {
    /// Its jobs in each state.
    pub counts: JobCounts,
    /// Where it lived.
    #[serde(flatten)]
    pub place: QueueHome,
    /// The number of its brokers.
    pub brokers: usize,
}

impl From<&Deletion> for QueueDeletion {
    fn from(deletion: &Deletion) -> Self {
        let place = deletion.placement.clone().into();
        Self { counts: deletion.counts.into(), place, brokers: deletion.brokers.len() }
    }
}

/// A topic that exists.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FoundTopic {
    /// True if it is that of a job queue.
    pub job_queue: bool,
}

/// The figures of `waybill top`, about the topics and groups that the caller may see.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// One entry for each broker.
    pub brokers: Vec<BrokerOverview>,
}

/// One broker's figures, in an internal form.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BrokerOverview {
    /// Its address.
    pub address: String,
    /// Why it has no figures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Its counts.
    #[schemars(with = "Option<Map<String, Value>>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    /// The reasons why jobs wait.
    #[schemars(with = "Map<String, Value>")]
    pub explanation: Explanation,
    /// Further facts, by name.
    pub fields: BTreeMap<String, String>,
}
