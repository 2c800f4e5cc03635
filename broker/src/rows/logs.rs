//! What a broker knows about its own log and those of its peers, in keyspace `Meta`.
//!
//! ```text
//! Key: "logs"     Value: LogsRow as JSON
//! ```
//!
//! A broker that has never heard of another has no such row. Releases up to 0.4.0 keep it unread.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::logs::{LogMemory, OwnLog};

pub(crate) const KEY: &[u8] = b"logs";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LogsRow {
    /// The name under which the log was last opened.
    pub(crate) broker: String,
    pub(crate) own: OwnLog,
    pub(crate) peers: LogMemory,
}
