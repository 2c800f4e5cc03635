//! Implements the receipt manager's [`Changer`] on top of the backend.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use waybill_protocol::{
    handle::ReceiptHandle,
    message::{StoredMessage, properties},
    remoting::{Command, RetrySchedule, ViewMessageRequestHeader, codes::request},
};

use crate::backend::error::BackendError;
use crate::backend::service::MessageService;
use crate::backend::types::LeaseRef;
use crate::{
    batching::{LeaseAction, LeaseChange, SendMode},
    receipts::{ChangeError, Changer, MAX_REQUESTS_PER_BROKER, Releaser},
};

#[async_trait]
impl Changer for MessageService {
    async fn change_invisible(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        changes: Vec<LeaseChange>,
    ) -> Vec<Result<ReceiptHandle, ChangeError>> {
        let results = self.change_leases(group, topic, changes).await;
        results.into_iter().map(|result| result.map_err(to_change_error)).collect()
    }

    async fn acknowledge(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        handles: Vec<ReceiptHandle>,
    ) -> Vec<Result<(), ChangeError>> {
        let lease = |handle| LeaseRef { group: group.clone(), topic: topic.clone(), handle };
        let results = self.ack(handles.into_iter().map(lease).collect()).await;
        results.into_iter().map(|result| result.map_err(to_change_error)).collect()
    }

    fn attach(&self, releaser: Releaser) {
        self.inner.releaser.get_or_init(|| releaser);
    }

    fn has_grace(&self, broker: &str) -> bool {
        self.inner.features.was_waybill(broker)
    }

    fn extra_wait(&self) -> Duration {
        MessageService::extra_wait(self)
    }

    fn batch_limit(&self, broker: &str) -> usize {
        match self.send_mode(broker, LeaseAction::Change) {
            SendMode::Batches { entries, .. } => entries,
            // The manager's concurrent calls together just fill the limit, so none waits for
            // another.
            SendMode::Singly => (self.fallback_concurrency() / MAX_REQUESTS_PER_BROKER).max(1),
        }
    }

    fn work_limit_ms(&self, group: &str) -> Option<i64> {
        self.work_limit_of_group(group)
    }

    async fn left_ms(&self, group: &str, topic: &str, handle: &ReceiptHandle) -> Option<i64> {
        self.lease_left_ms(group, topic, handle).await
    }

    async fn message_id(&self, topic: &str, handle: &ReceiptHandle) -> Option<String> {
        self.message_id_at(topic, handle).await
    }

    async fn retry_delay_ms(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        reconsume_times: i32,
    ) -> Option<i64> {
        let config = self.group_config(group, Some(topic)).await.ok()?;
        let failures = u32::try_from(reconsume_times).unwrap_or_default().saturating_add(1);
        Some(RetrySchedule::of(&config).delay_ms(failures))
    }
}

impl MessageService {
    /// Fetches the id of the message that a handle names.
    async fn message_id_at(&self, topic: &str, handle: &ReceiptHandle) -> Option<String> {
        let header = ViewMessageRequestHeader { offset: handle.commit_log_offset?, topic: None };
        let request = Command::request(request::VIEW_MESSAGE_BY_ID).with_header(&header);
        let answer =
            self.call(&handle.broker_name, topic, request, self.request_timeout()).await.ok()?;
        let stored = StoredMessage::decode_all(answer.body).ok()?.pop()?;
        properties::get(&stored.properties, properties::UNIQ_KEY).map(str::to_owned)
    }
}

fn to_change_error(error: BackendError) -> ChangeError {
    match error {
        BackendError::InvalidReceiptHandle(_)
        | BackendError::TopicNotFound(_)
        | BackendError::GroupNotFound(_) => ChangeError::Gone,
        BackendError::Busy(_) => ChangeError::Busy,
        BackendError::Timeout => ChangeError::Timeout,
        BackendError::Unavailable(_) | BackendError::Silent(_) | BackendError::TopicFull(_) => {
            ChangeError::Unavailable
        }
        BackendError::NoPermission(_)
        | BackendError::NotSupported
        | BackendError::UnknownBroker(_) => ChangeError::Refused,
        BackendError::Illegal(_)
        | BackendError::IllegalFilter(_)
        | BackendError::DeliveryTooFar(_)
        | BackendError::TooLate(_)
        | BackendError::MessageNotFound(_)
        | BackendError::LiteTopicQuota(_)
        | BackendError::LiteSubscriptionQuota(_)
        | BackendError::Other { .. } => ChangeError::Other,
    }
}
