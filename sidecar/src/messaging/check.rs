//! A worker's question whether a job that it runs is still its own.

use waybill_protocol::remoting::ConfirmedDeliveries;

use super::receive::renews;
use super::{Caller, Messaging, Problem};
use crate::backend::LeaseRef;
use crate::receipts::Holder;

impl Messaging {
    /// Fails if the lease has ended. Returns the milliseconds until its holder is killed, if known.
    pub(crate) async fn check_lease(
        &self,
        caller: &Caller,
        lease: &LeaseRef,
    ) -> Result<Option<u64>, Problem> {
        let ends_in_ms = self.messages.check_lease(lease).await?;
        let LeaseRef { group, topic, handle } = lease;
        let holder = Holder { client: &caller.client_id, group, topic };
        // The sidecar that delivered it may have died before it could make the lease adoptable.
        if self.receipts.earlier_deliveries(holder, handle).is_none()
            && let Ok(config) = self.messages.group_config(group, Some(topic)).await
            && renews(&config, &self.config.get())
        {
            let (queue, offset) = (handle.queue_id.cast_unsigned(), handle.offset.cast_unsigned());
            let (group, topic) = (group.to_string(), topic.to_string());
            let body = ConfirmedDeliveries {
                group,
                topic,
                deliveries: vec![(queue, offset, handle.pop_time)],
            };
            self.messages.confirm_deliveries(&handle.broker_name, body).await;
        }
        Ok(ends_in_ms)
    }
}
