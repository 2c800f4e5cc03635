//! Asks a broker whether a delivery is still leased.

use std::time::Duration;

use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::{
    ChangedBy, Command, HOLDER_ENDS_IN_MS, JsonBody as _,
    admin::{LeaseList, LeaseView},
    codes::{own, response},
};

use crate::backend::error::{BackendError, Subject, from_response, unreadable};
use crate::backend::service::MessageService;
use crate::backend::types::LeaseRef;

/// The wait for a deadline. The extension that depends on it has only seconds left.
const DEADLINE_TIMEOUT: Duration = Duration::from_secs(1);

impl MessageService {
    /// Checks that a delivery is still leased, and changes nothing. Returns the milliseconds until
    /// its holder is killed, if the broker has been told.
    ///
    /// # Errors
    /// `InvalidReceiptHandle` if the lease has ended, and `NotSupported` with Apache's broker.
    pub(crate) async fn check_lease(&self, lease: &LeaseRef) -> Result<Option<u64>, BackendError> {
        let LeaseRef { group, topic, handle } = lease;
        let mut request = lease_query(group, topic, handle);
        request.ext.set_number("popTime", handle.pop_time);
        self.add_uptime(&mut request);
        let answer =
            match self.call(&handle.broker_name, topic, request, self.request_timeout()).await {
                Ok(answer) => answer,
                // A gap in the routes says nothing about the lease, and must not stop the work.
                Err(no_response) => {
                    return Err(BackendError::Unavailable(no_response.error.to_string()));
                }
            };
        if answer.code != response::SUCCESS {
            return Err(from_response(&answer, Subject { topic, group, by_handle: false }));
        }
        let list = LeaseList::from_json(&answer.body).map_err(unreadable)?;
        let is_leased = |view: &LeaseView| {
            view.pop_time == handle.pop_time && view.deadline > list.now && !is_released(view)
        };
        match list.leases.iter().any(is_leased) {
            true => Ok(answer.ext.get(HOLDER_ENDS_IN_MS).and_then(|ms| ms.parse().ok())),
            false => Err(BackendError::InvalidReceiptHandle("its lease has ended".to_owned())),
        }
    }

    /// Returns the time until a lease's deadline, or `None` if its broker does not say.
    pub(super) async fn lease_left_ms(
        &self,
        group: &str,
        topic: &str,
        handle: &ReceiptHandle,
    ) -> Option<i64> {
        if !self.inner.features.was_waybill(&handle.broker_name) {
            return None;
        }
        let request = lease_query(group, topic, handle);
        let answer = self.call(&handle.broker_name, topic, request, DEADLINE_TIMEOUT).await.ok()?;
        let list = LeaseList::from_json(&answer.body).ok()?;
        let view = list.leases.iter().find(|view| view.pop_time == handle.pop_time)?;
        if is_released(view) { None } else { Some(view.deadline.saturating_sub(list.now)) }
    }
}

/// Builds the request that lists the lease of one message.
fn lease_query(group: &str, topic: &str, handle: &ReceiptHandle) -> Command {
    let mut request = Command::request(own::LIST_LEASES);
    request.ext.set("consumerGroup", group);
    request.ext.set("topic", topic);
    request.ext.set_number("queueId", handle.queue_id);
    request.ext.set_number("offset", handle.offset);
    request
}

/// Returns whether the deadline is only a retry delay.
fn is_released(view: &LeaseView) -> bool {
    let releasers = [ChangedBy::Client, ChangedBy::Return, ChangedBy::Broker];
    releasers.iter().any(|by| by.word() == view.changed_by.as_deref())
}
