//! The figures that `mqadmin brokerStatus` shows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{Command, JsonBody};

use crate::Request;

/// The figures of one broker.
#[derive(Debug, Serialize, Deserialize)]
pub struct BrokerStatus {
    table: BTreeMap<String, String>,
}

impl JsonBody for BrokerStatus {}

impl BrokerStatus {
    /// Returns the messages of all topics that wait for their time. Apache includes retries.
    #[must_use]
    pub fn delayed(&self) -> u64 {
        let counts = self.table.iter().filter_map(|(key, value)| {
            if key == "timerCongestNum" {
                return value.parse().ok();
            }
            // Apache has one queue for each delay level.
            let (delivered, end) =
                value.split_once(',').filter(|_| key.starts_with("scheduleMessageOffset_"))?;
            end.parse::<u64>().ok()?.checked_sub(delivered.parse().ok()?)
        });
        counts.fold(0, u64::saturating_add)
    }
}

/// Reads a broker's figures. With access control, that needs a super user.
pub fn get() -> Request<BrokerStatus> {
    Request::json(Command::request(request::GET_BROKER_RUNTIME_INFO))
}
