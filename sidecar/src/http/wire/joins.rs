//! The bodies of a join.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Job, Message};

/// Begins a join, or reads it. Once it has begun, only `from` has an effect.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Join {
    /// The job queue of the children; by default the parent's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The jobs to send, without ids and unique keys. Without this field, the call only reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = crate::limits::ACK_ENTRIES))]
    pub children: Option<Vec<Message>>,
    /// The number of all children, if they take several calls. None is sent before the last call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// The index of the first child in this call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first: Option<u32>,
    /// The `next` of an earlier answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
}

/// What the worker of a parent does next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum JoinState {
    /// Give the children.
    #[default]
    New,
    /// Repeat the call, so that more children are sent.
    Sending,
    /// Snooze the job with `until`.
    Waiting,
    /// Read the children.
    Ended,
}

/// The state of a join.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinAnswer {
    /// What the worker does next.
    #[schemars(with = "String", extend("enum" = ["new", "sending", "waiting", "ended"]))]
    pub state: JoinState,
    /// The job queue of the children.
    pub queue: String,
    /// Their number.
    pub count: u32,
    /// The number of those that have ended.
    pub ended: u32,
    /// In a new join, the number of children that earlier calls have given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<u32>,
    /// In an ended join, the children in order, with their results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub children: Option<Vec<Job>>,
    /// If more children follow, the `from` that reads them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u32>,
    /// Why some children could not be sent yet. The parent is woken to try again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

/// What a snoozed job waits for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Until {
    /// The names of joins. The job runs again once all children of any of them have ended.
    pub children: Vec<String>,
}

/// A join whose children a job waits for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AwaitedJoin {
    /// Its name.
    pub name: String,
    /// The job queue of the children.
    pub queue: String,
    /// Their number.
    pub count: u32,
    /// The number of those that have ended.
    pub ended: u32,
}
