//! The bodies of a join.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Job, Message};

/// Begins a join, or reads it. Once it has begun, no request changes its children.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Join {
    /// The job queue of the children; by default the parent's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The jobs to send, without ids and unique keys. An ended join must have the same ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = crate::limits::ACK_ENTRIES))]
    pub children: Option<Vec<Message>>,
    /// The same, but they begin no join, and the answer has an `order` if theirs is another.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = crate::limits::ACK_ENTRIES))]
    pub calls: Option<Vec<Message>>,
    /// If true, the `children` that began the join count, and each comes with its `message`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub with_calls: Option<bool>,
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
    /// Give the further `calls`.
    Matching,
    /// Read the children.
    Ended,
}

/// The state of a join.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinAnswer {
    /// What the worker does next.
    #[schemars(with = "String", extend("enum" = ["new", "sending", "waiting", "matching", "ended"]))]
    pub state: JoinState,
    /// The job queue of the children.
    pub queue: String,
    /// Their number.
    pub count: u32,
    /// The number of those that have ended.
    pub ended: u32,
    /// The number of children or calls that earlier requests have given, while more must follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<u32>,
    /// In an ended join, the children in order, with their results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub children: Option<Vec<Job>>,
    /// If the `calls` are in another order than the children: the index of each call's child.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Vec<u32>>,
    /// If more children follow, the `from` that reads them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u32>,
    /// Why some children could not be sent yet. The parent is woken to try again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

impl JoinAnswer {
    /// Puts the children of all pages into an answer's `order`.
    #[must_use]
    pub fn arrange(children: Vec<Job>, order: &[u32]) -> Vec<Job> {
        let mut children = Vec::from_iter(children.into_iter().map(Some));
        order.iter().filter_map(|index| children.get_mut(*index as usize)?.take()).collect()
    }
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
