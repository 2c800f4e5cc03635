//! Fetches leases from a broker.

use waybill_protocol::remoting::Command as Remoting;
use waybill_protocol::remoting::admin::{LeaseList, LeaseView};
use waybill_protocol::remoting::codes::{own, response};

use super::Filters;
use crate::broker::{Broker, body};
use crate::failure::Failure;

impl Broker {
    /// Returns one page of matching leases, starting after `after`.
    pub(super) async fn leases(
        &self,
        filters: &Filters,
        after: Option<&LeaseView>,
    ) -> Result<LeaseList, Failure> {
        let mut command = Remoting::request(own::LIST_LEASES);
        let ext = &mut command.ext;
        for (name, text) in [
            ("consumerGroup", &filters.group),
            ("topic", &filters.topic),
            ("clientId", &filters.client),
        ] {
            if let Some(text) = text {
                ext.set(name, text);
            }
        }
        if let Some(queue) = filters.queue {
            ext.set_number("queueId", queue);
        }
        if let Some(offset) = filters.offset {
            ext.set_number("offset", offset);
        }
        if let Some(after) = after {
            ext.set("afterGroup", &after.group);
            ext.set("afterTopic", &after.topic);
            ext.set_number("afterQueueId", after.queue_id);
            ext.set_number("afterOffset", after.offset);
        }
        let answer = self.call(command).await?;
        if answer.code == response::REQUEST_CODE_NOT_SUPPORTED {
            return Err(Failure::failed(
                "this broker does not list leases: only Waybill's brokers do",
            ));
        }
        if answer.code != response::SUCCESS {
            return Err(self.refused(&answer));
        }
        body(&answer)
    }
}
