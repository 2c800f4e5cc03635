//! The bodies of the calls about job queues.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::{Map, Value, json};
use waybill_protocol::internal::job_queue::{FIELDS, Kind, Settings};

use super::{JobCounts, UnavailableBroker};

/// Rises with each release whose libraries need more of the server. Up to 0.4.0 there is none.
pub const API_LEVEL: u32 = 1;

/// The settings of a job queue.
#[derive(Debug, Default, Serialize)]
pub struct QueueSettings(pub Settings);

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
#[derive(Serialize, JsonSchema)]
pub struct Queue {
    /// Its name.
    pub name: String,
    /// True if workers get no new job.
    pub paused: bool,
    /// The effective settings.
    pub settings: QueueSettings,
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
}
