//! Requests about the joins of a job, to the broker that has it.

use serde::de::DeserializeOwned;
use waybill_protocol::internal::jobs::HandleAnswer;
use waybill_protocol::internal::joins::{JoinAction, JoinRequest, Reading};
use waybill_protocol::job::DeliveryToken;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use super::error::{BackendError, Subject, from_response, unreadable};
use super::jobs::RejectedReport;
use super::service::MessageService;
use crate::limits;

impl MessageService {
    /// Returns the response to `action`. An older broker gives `NotSupported`, and does nothing.
    pub(crate) async fn join<T: DeserializeOwned>(
        &self,
        DeliveryToken { group, topic, handle }: &DeliveryToken,
        action: JoinAction,
        reading: Reading,
    ) -> Result<T, RejectedReport> {
        let plain = |error| RejectedReport { error, stop: None };
        let (Ok(queue_id), Ok(offset)) = (handle.queue_id.try_into(), handle.offset.try_into())
        else {
            return Err(plain(BackendError::InvalidReceiptHandle(
                "it names no delivery".to_owned(),
            )));
        };
        let body = JoinRequest { queue_id, offset, pop_time: handle.pop_time, action, reading };
        let mut request = Command::request(own::JOIN_CHILDREN).with_json(&body);
        request.ext.set("consumerGroup", group);
        request.ext.set("topic", topic);
        let names = (handle.broker_name.as_str(), topic.as_str());
        let answer = self
            .call_with_large_body(names, request, self.request_timeout(), limits::BODY_WAIT)
            .await
            .map_err(|error| plain(error.into()))?;
        if answer.code != response::SUCCESS {
            let verdict = serde_json::from_slice::<HandleAnswer>(&answer.body);
            return Err(RejectedReport {
                error: from_response(&answer, Subject { topic, group, by_handle: true }),
                stop: verdict.ok().and_then(|verdict| verdict.stop),
            });
        }
        serde_json::from_slice(&answer.body).map_err(unreadable).map_err(plain)
    }
}
