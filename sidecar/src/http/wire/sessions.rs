//! The bodies of the calls of a worker's session.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Opens a stream of the events `ready`, `stop`, `drain`, `ending` and `ping`. While one is open,
/// the leases of the receives that name the session are renewed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OpenSession {
    /// HOST@RANDOM: the name of the pod or machine, and a part that is new for each process and group.
    pub session: String,
    /// The job queues, if the path names no group.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = crate::limits::SESSION_QUEUES))]
    pub queues: Option<Vec<String>>,
    /// The number of jobs that the worker runs at once, for views and autoscalers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub concurrency: Option<u16>,
    /// The part of `concurrency` that is lost to functions which have ignored their stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stuck: Option<u16>,
    /// If true, each `stop` has a `receiptHandle`, with which its reader can nack the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handles: Option<bool>,
    /// The time after which the stream ends, and the next must be open; 30,000 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_000, max = 3_600_000), extend("format" = "int64"))]
    pub for_ms: Option<u64>,
    /// While the session has jobs, the stream gets a `ping`, and the next must be open this long
    /// after that. The stream also ends the session's earlier ones that had this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_000, max = 3_600_000), extend("format" = "int64"))]
    pub ping_ms: Option<u64>,
    /// IP:PORT of the worker's own end of this connection. With `remoteAddress`, a plain close can
    /// count as the worker's death, so a living worker must reset a stream that it gives up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_address: Option<String>,
    /// IP:PORT of the other end of this connection, as the worker's socket has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_address: Option<String>,
}

/// A request for the jobs of any of a session's queues. A response has those of one queue.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReceiveFromQueues {
    /// The job queues.
    #[schemars(length(min = 1, max = crate::limits::SESSION_QUEUES))]
    pub queues: Vec<String>,
    /// The most jobs; 1 by default. An answer has at most 32.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max: Option<u32>,
    /// The longest wait for the first job; by default and at most the longest poll, 20 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "int64"))]
    pub wait_ms: Option<u64>,
    /// Names this receive. A repetition gets or releases the jobs of an answer that was lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt_id: Option<String>,
}

/// Ends a session with several queues.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CloseQueues {
    /// The job queues.
    #[schemars(length(min = 1, max = crate::limits::SESSION_QUEUES))]
    pub queues: Vec<String>,
}
