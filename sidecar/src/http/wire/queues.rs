//! The bodies of the calls about job queues.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use waybill_admin::queues::{BrokerView, CountedQueue};
use waybill_protocol::blocked::ReasonCount;
use waybill_protocol::internal::job_queue::{FIELDS, Kind, Settings, held_tenants};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::{JobCounts, UnavailableBroker};

/// Rises with each release whose libraries need more of the server. Up to 0.4.0 there is none.
pub const API_LEVEL: u32 = 2;

/// The settings of a job queue.
#[derive(Debug, Default, Serialize)]
pub struct QueueSettings(pub Settings);

/// Reads a response. It leaves out the settings that only a later release knows.
impl<'de> Deserialize<'de> for QueueSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Settings::reported(BTreeMap::deserialize(deserializer)?)))
    }
}

impl JsonSchema for QueueSettings {
    fn schema_name() -> Cow<'static, str> {
        "QueueSettings".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let mut properties = Map::new();
        for field in FIELDS {
            let (least, most) = field.range().into_inner();
            let mut schema = match field.kind {
                Kind::Switch => json!({"type": "boolean"}),
                Kind::Rate => json!({"type": "string", "pattern": "^[0-9]+/[smh]$"}),
                Kind::Number | Kind::Bytes | Kind::Millis => {
                    json!({"type": "integer", "format": "int64", "minimum": least, "maximum": most})
                }
            };
            schema["description"] = format!("{}.", field.meaning).into();
            properties.insert(field.name.to_owned(), schema);
        }
        json_schema!({
            "description": "The settings of a job queue.",
            "type": "object",
            "properties": properties,
            "additionalProperties": false,
        })
    }
}

/// A job queue that takes jobs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct OpenedQueue {
    /// Its name.
    pub name: String,
    /// The level of the server's calls, which a library compares with the one that it needs.
    #[serde(rename = "apiLevel")]
    pub api_level: u32,
    /// True if it did not exist before.
    pub created: bool,
    /// True if workers get no new job.
    pub paused: bool,
    /// The effective settings.
    pub settings: QueueSettings,
    /// The requested settings that it does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differences: Option<Vec<SettingDifference>>,
    /// The command that applies them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Sentences for the caller's log, also about the differences.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
}

/// New values for some settings of a job queue.
#[derive(Debug)]
pub struct QueueChanges;

impl JsonSchema for QueueChanges {
    fn schema_name() -> Cow<'static, str> {
        "QueueChanges".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = QueueSettings::json_schema(generator).to_value();
        schema["description"] = "New values for some settings. Null restores a default.".into();
        for field in FIELDS {
            let kind = &mut schema["properties"][field.name]["type"];
            *kind = json!([kind.take(), "null"]);
        }
        schema.try_into().unwrap_or_default()
    }
}

/// A job queue whose settings have changed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct UpdatedQueue {
    /// Its name.
    pub name: String,
    /// True if workers get no new job.
    pub paused: bool,
    /// The effective settings.
    pub settings: QueueSettings,
}

/// A requested setting that a job queue does not have.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SettingDifference {
    /// Its name.
    pub setting: String,
    /// The value in the request.
    pub requested: Value,
    /// The effective value, or null.
    pub actual: Value,
}

/// A job queue with the number of its jobs.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Queue {
    /// Its name.
    pub name: String,
    /// True if workers get no new job.
    pub paused: bool,
    /// The effective settings.
    pub settings: QueueSettings,
    /// The tenants whose jobs are held, if any.
    #[serde(rename = "heldTenants", skip_serializing_if = "Option::is_none")]
    pub held_tenants: Option<Vec<String>>,
    /// The broker at which it lives. Without one, it is spread over all brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The brokers that still have jobs or results to hand over to the home.
    #[serde(rename = "movingFrom", skip_serializing_if = "Option::is_none")]
    pub moving_from: Option<Vec<String>>,
    /// The jobs in each state.
    pub counts: JobCounts,
    /// True if a count is an estimate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approximate: Option<bool>,
    /// The brokers whose jobs are not counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Vec<UnavailableBroker>>,
    /// The administrator's ceilings, by the names of the settings that cannot lift them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceilings: Option<BTreeMap<String, u64>>,
    /// In a list or with `include`, true if its brokers have different settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differs: Option<bool>,
    /// With `include=workers`, its workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<Vec<QueueWorker>>,
    /// With `include=reasons`, the number of jobs that wait for each reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Map<String, Value>>>")]
    pub reasons: Option<Vec<ReasonCount>>,
    /// With `include=views`, each broker's data for the `waybill` command, in an internal form.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Map<String, Value>>>")]
    pub views: Option<Vec<BrokerView>>,
}

/// Returns the tenants that a queue holds, unless there is none.
pub(super) fn held(group: &SubscriptionGroupConfig) -> Option<Vec<String>> {
    let tenants = Vec::from_iter(held_tenants(&group.attributes).map(str::to_owned));
    Some(tenants).filter(|tenants| !tenants.is_empty())
}

impl From<CountedQueue> for Queue {
    fn from(queue: CountedQueue) -> Self {
        let leaving = Vec::from_iter(queue.placement.leaving);
        Self {
            paused: !queue.group.consume_enable,
            held_tenants: held(&queue.group),
            settings: QueueSettings(Settings::of(&queue.group)),
            name: queue.group.group_name,
            home: queue.placement.home,
            moving_from: Some(leaving).filter(|brokers| !brokers.is_empty()),
            counts: queue.counts.into(),
            approximate: if queue.approximate { Some(true) } else { None },
            ceilings: Some(queue.ceilings.0).filter(|ceilings| !ceilings.is_empty()),
            differs: if queue.differs { Some(true) } else { None },
            views: Some(queue.views).filter(|views| !views.is_empty()),
            ..Self::default()
        }
    }
}

/// A worker of a job queue.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueWorker {
    /// Its name, as in a job's status.
    pub id: String,
    /// False if it has left or is lost, but still has jobs.
    pub connected: bool,
    /// The jobs that it has.
    #[schemars(extend("format" = "int64"))]
    pub running: u64,
    /// The jobs that it can run at once, if it has a limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<usize>,
}
