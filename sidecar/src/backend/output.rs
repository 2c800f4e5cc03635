//! Requests about the text that jobs write.

use std::time::Duration;

use waybill_protocol::internal::output::{OutputPage, OutputQuery, OutputReceipt, OutputWrite};
use waybill_protocol::job::DeliveryToken;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, JsonBody};

use super::error::{BackendError, Subject, from_response, unreadable};
use super::service::MessageService;

impl MessageService {
    /// Stores text at the broker of a delivery.
    pub(crate) async fn write_output(
        &self,
        DeliveryToken { group, topic, handle }: &DeliveryToken,
        write: &OutputWrite,
    ) -> Result<OutputReceipt, BackendError> {
        let mut request = Command::request(own::WRITE_OUTPUT).with_json(write);
        request.ext.set("consumerGroup", group.as_str());
        request.ext.set("topic", topic.as_str());
        let answer = self.call(&handle.broker_name, topic, request, self.request_timeout()).await?;
        body(&answer, Subject { topic, group, by_handle: true })
    }

    /// Reads a page of a job's output at one broker.
    pub(crate) async fn output_at(
        &self,
        broker: &str,
        (group, topic): (&str, &str),
        query: &OutputQuery,
    ) -> Result<OutputPage, BackendError> {
        let timeout = self.request_timeout() + Duration::from_millis(query.wait_ms);
        let answer = self.call(broker, topic, query.request(group, topic), timeout).await?;
        body(&answer, Subject { topic, group, by_handle: false })
    }
}

fn body<T: JsonBody>(answer: &Command, subject: Subject<'_>) -> Result<T, BackendError> {
    if answer.code != response::SUCCESS {
        return Err(from_response(answer, subject));
    }
    T::from_json(&answer.body).map_err(unreadable)
}
