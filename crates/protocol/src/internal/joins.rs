//! A job that waits for its children: the bodies of JOIN_CHILDREN, and the names in a join.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::job::{JobRecord, Report};
use crate::names::NAMESPACE_SEPARATOR;
use crate::remoting::JsonBody;

/// The property of a child that names its parent, as [`parent_name`] does.
pub const PARENT: &str = "waybill-parent";
/// The most children of one join.
pub const CHILDREN_MAX: u32 = 1_000_000;
/// The most joins of one job.
pub const JOINS_MAX: usize = 10_000;
/// The most joins that one snooze waits for.
pub const AWAITED_MAX: usize = 256;
/// The most bytes of a join's name.
pub const NAME_BYTES_MAX: usize = 64;

/// Checks the name of a join.
///
/// # Errors
/// The text describes the valid names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("the name of a join has 1 to {NAME_BYTES_MAX} letters, digits or any of _ - . :"))
}

/// Splits the name of a job queue into its namespace, which may be empty, and the rest.
#[must_use]
pub fn split_namespace(queue: &str) -> (&str, &str) {
    queue.split_once(NAMESPACE_SEPARATOR).unwrap_or(("", queue))
}

/// Returns the value of [`PARENT`].
#[must_use]
pub fn parent_name(queue: &str, id: &str) -> String {
    format!("{}/{id}", split_namespace(queue).1)
}

/// Returns the id of a join's child.
#[must_use]
pub fn child_id(prefix: &str, index: u32) -> String {
    format!("{prefix}/{index}")
}

/// Reverses [`child_id`].
#[must_use]
pub fn split_child_id(id: &str) -> Option<(&str, u32)> {
    let (prefix, index) = id.rsplit_once('/')?;
    Some((prefix, index.parse().ok()?))
}

/// The body of JOIN_CHILDREN: a request of one delivery about its job's joins.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// The message queue of the parent.
    pub queue_id: u32,
    /// Its offset.
    pub offset: u64,
    /// The pop time of the delivery.
    pub pop_time: i64,
    /// What is asked for.
    pub action: JoinAction,
    /// What the view of an ended join says about its calls.
    #[serde(default)]
    pub reading: Reading,
}

/// How a run of the parent tells which child belongs to which call.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Reading {
    /// It gives its own calls, and gets the children only if the stored calls are the same.
    pub given: Option<GivenCalls>,
    /// It gets the stored call of each child.
    pub with_calls: bool,
}

/// One batch of the calls that a run makes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GivenCalls {
    /// The job queue of all calls.
    pub queue: String,
    /// Their number.
    pub count: u32,
    /// The index of the first in this batch.
    pub first: u32,
    /// The batch, as bodies of HTTP sends.
    pub calls: Vec<Value>,
}

/// What a delivery asks for.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JoinAction {
    /// A step of the join with this name. The response is a [`JoinView`].
    Step(String, JoinStep),
    /// A snooze that also ends at a condition. The response is a `ReportAnswer`.
    Wait(Condition, Box<Report>),
}

/// What a snoozed job waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    /// The end of all children of any of these joins.
    Children(Vec<String>),
}

/// A step in the life of a join. No child is sent before all calls are stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[allow(missing_docs, reason = "the text of each variant explains its fields")]
pub enum JoinStep {
    /// Changes nothing. An ended join lists its children from the index `from`.
    Read { from: u32 },
    /// Replaces a join whose calls are not all stored. The first `sent` children exist already.
    Begin { queue: String, count: u32, sent: u32 },
    /// Adds to such a join.
    Store(JoinPart),
    /// The children before `sent` exist, and `obstacle` keeps the next from being sent.
    Sent { sent: u32, obstacle: Option<SendObstacle> },
}

/// A piece of a join's record.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs, reason = "the text of each variant explains its fields")]
pub enum JoinPart {
    /// The children from `first` to before `end`, as bodies of HTTP sends. It may have none.
    Calls { first: u32, end: u32, calls: Vec<Value> },
    /// The ends of children, by index.
    Ends(Vec<(u32, JobRecord)>),
}

/// A passing reason why children cannot be sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SendObstacle {
    /// An explanation for people.
    pub text: String,
    /// Whether their queue is full.
    pub is_full: bool,
}

/// A join as its parent's broker has it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JoinView {
    /// The job queue of the children, or empty if the join has not begun.
    pub queue: String,
    /// The start of their ids.
    pub prefix: String,
    /// Their number.
    pub count: u32,
    /// The number of those that have ended.
    pub ended: u32,
    /// Why the broker holds back all children for now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<SendObstacle>,
    /// What is to be done next.
    pub stage: JoinStage,
    /// The index of each given call's child. It is empty if the calls are in the stored order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub order: Vec<u32>,
    /// On request, the call of each child on the page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<Value>,
}

/// What a join needs next.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[allow(missing_docs, reason = "the text of each variant explains its fields")]
pub enum JoinStage {
    /// Its calls from the index `stored`. The other fields are those of the parent.
    Calls { stored: u32, id: String, properties: String, checkpoint: Option<String> },
    /// The sends of these children, which are all that are due before the index `end`.
    Sends { calls: Vec<(u32, Value)>, end: u32, once: bool },
    /// The ends of its children.
    #[default]
    Ends,
    /// The run's own calls from the index `matched`. All children have ended.
    Matching { matched: u32 },
    /// Nothing. These are its children, and `next` is the index of the following page.
    Over { children: Vec<JobRecord>, next: Option<u32> },
    /// It cannot end, for this reason.
    Failed(String),
}

/// A join that a library of 0.4.0 keeps in its parent's checkpoint.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct CheckpointJoin {
    /// The job queue of the children, without its namespace.
    pub queue: String,
    /// Their number.
    pub count: u32,
    /// The number of those that were sent.
    pub sent: u32,
    /// The number of jobs that have copies of their ends.
    pub saved: u32,
    /// The start of the join in Unix milliseconds, which is part of the ids of those jobs.
    pub since: f64,
}

impl CheckpointJoin {
    /// Returns the valid joins in a checkpoint, by name.
    #[must_use]
    pub fn all_in(checkpoint: &str) -> BTreeMap<String, Self> {
        let envelope: Value = serde_json::from_str(checkpoint).unwrap_or_default();
        let joins = envelope.pointer("/$waybill/joins");
        let mut joins: BTreeMap<String, Self> =
            joins.and_then(|joins| Deserialize::deserialize(joins).ok()).unwrap_or_default();
        joins.retain(|name, join| {
            check_name(name).is_ok()
                && join.sent <= join.count
                && join.count <= CHILDREN_MAX
                && !join.queue.contains(NAMESPACE_SEPARATOR)
        });
        joins
    }
}

impl JsonBody for JoinRequest {}
impl JsonBody for JoinView {}
impl JsonBody for JoinPart {}
