//! The ends of containers, which the operator reports to explain the deaths of workers.

use serde::{Deserialize, Serialize};

/// The most exits in one report.
pub const EXITS_MAX: usize = 1_000;

/// One run of a container that has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerExit {
    /// The name of its pod, which is the part of a client id before the first `@`.
    pub host: String,
    /// The name of the container.
    pub container: String,
    /// The kubelet's word, such as `OOMKilled`. Empty if it only says that there was an error.
    pub reason: String,
    /// The exit code.
    pub code: i32,
    /// The date of the end, in Unix milliseconds, by the clock of its node.
    pub ended_at: i64,
}
