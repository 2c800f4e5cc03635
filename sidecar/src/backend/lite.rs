//! Passes a client's subscriptions to lite topics on to brokers.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, LiteSubscription, LiteSubscriptions};

use super::error::{BackendError, Subject, from_response};
use super::service::MessageService;
use super::types::PopRequest;

/// The time that a broker has. Clients give up after 3 s by default.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(2_500);

impl PopRequest {
    /// Returns the client, if it reads lite topics.
    pub(super) fn lite_client(&self) -> Option<&str> {
        self.is_lite.then_some(&self.client_id)
    }
}

impl MessageService {
    /// Changes a client's lite topics at every readable broker of the parent.
    ///
    /// # Errors
    /// The error of a broker. The others have the change, until the client lists its names again.
    pub(crate) async fn change_lite_subscription(
        &self,
        change: LiteSubscription,
    ) -> Result<(), BackendError> {
        let (topic, group) = (change.topic.clone(), change.group.clone());
        let route = self.route(&topic).await?;
        if route.readable_brokers().is_empty() {
            return Err(BackendError::NoPermission(format!("topic {topic} has no readable queue")));
        }
        let body = LiteSubscriptions { subscription_set: vec![change] };
        let command = Command::request(request::LITE_SUBSCRIPTION_CTL).with_json(&body);
        let subject = Subject { topic: &topic, group: &group, by_handle: false };
        let calls = route.readable_brokers().iter().map(|broker| {
            timeout(
                SUBSCRIBE_TIMEOUT + self.extra_wait(),
                self.call(broker, &topic, command.clone(), SUBSCRIBE_TIMEOUT),
            )
        });
        for answer in join_all(calls).await {
            let answer = answer.map_err(|_late| BackendError::Timeout)??;
            if answer.code != response::SUCCESS {
                return Err(from_response(&answer, subject));
            }
        }
        Ok(())
    }
}
