//! The body that opens a worker's session.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Opens a stream of the events `ready`, `stop`, `drain` and `ending`. While one is open, the
/// leases of the receives that name the session are renewed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OpenSession {
    /// HOST@RANDOM: the name of the pod or machine, and a part that is new for each process and group.
    pub session: String,
    /// The number of jobs that the worker runs at once, for views and autoscalers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub concurrency: Option<u16>,
    /// The time after which the stream ends, and the next must be open; 30,000 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_000, max = 3_600_000), extend("format" = "int64"))]
    pub for_ms: Option<u64>,
}
