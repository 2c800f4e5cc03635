//! Combines the messages of concurrent calls into one batch request.
//!
//! A batch stays open only while other tasks are runnable, so a lone message waits for nothing.
//! Its messages share one header, and therefore their topic, user, flags and millisecond of birth.

use tokio::sync::oneshot;

use super::RepeatCheck;
use crate::backend::error::BackendError;
use crate::backend::service::MessageService;
use crate::backend::state::open_sends::SendBatch;
use crate::backend::types::{SendRequest, SendResult};
use crate::limits;

fn check_of(needs_probe: bool) -> RepeatCheck {
    if needs_probe { RepeatCheck::AfterProbe } else { RepeatCheck::Usual }
}

impl MessageService {
    /// Like [`Self::send`], but a small message may share its request with those of other callers.
    ///
    /// The request must be neither delayed, transactional nor in a message group.
    ///
    /// # Errors
    /// As for [`Self::send`]. A message is never rejected for the content of another.
    pub async fn send_plain(&self, request: SendRequest) -> Result<SendResult, BackendError> {
        self.send_combined(request, false).await
    }

    /// Like [`Self::send_plain`]. With `needs_probe`, the batch has [`RepeatCheck::AfterProbe`].
    pub(crate) async fn send_combined(
        &self,
        request: SendRequest,
        needs_probe: bool,
    ) -> Result<SendResult, BackendError> {
        let small = matches!(request.messages.as_slice(), [message]
            if message.body.len() + message.properties.len() <= limits::BATCHED_SEND_BYTES);
        if !small || !self.inner.config.get().enable_batch_send {
            return Box::pin(self.store(&request, check_of(needs_probe))).await;
        }
        let mut home = None;
        if self.is_deduplicated(&request.topic) {
            let route = Box::pin(self.route(&request.topic)).await?;
            home = self.home_queues(&route, &request).map(|queues| queues.start);
        }
        let (caller, result) = oneshot::channel();
        if self.inner.open_sends.add(request, home, needs_probe, caller) {
            tokio::spawn(self.clone().send_open_batches());
        }
        result.await.unwrap_or_else(|_| Err(BackendError::unanswered_entry()))
    }

    async fn send_open_batches(self) {
        tokio::task::yield_now().await;
        let mut batches = self.inner.open_sends.take();
        let last = batches.pop();
        for batch in batches {
            self.spawn_sends(batch);
        }
        if let Some(batch) = last {
            self.send_together(batch).await;
        }
    }

    fn spawn_sends(&self, batch: SendBatch) {
        tokio::spawn(self.clone().send_together(batch));
    }

    /// Sends a batch and answers its callers, some of which may have stopped waiting.
    async fn send_together(self, batch: SendBatch) {
        let SendBatch { mut request, home, needs_probe, mut callers } = batch;
        // The limits on calls bound these tasks only if they end with their last caller.
        let abandoned = async {
            for caller in &mut callers {
                caller.closed().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = self.store(&request, check_of(needs_probe)) => result,
            () = abandoned => return,
        };
        match result {
            Ok(mut stored) => {
                let mut ids = std::mem::take(&mut stored.offset_msg_ids).into_iter();
                let mut receipts = std::mem::take(&mut stored.receipts).into_iter();
                for (index, caller) in (0..).zip(callers) {
                    let _gone = caller.send(Ok(SendResult {
                        queue_offset: stored.queue_offset.saturating_add(index),
                        offset_msg_ids: ids.next().into_iter().collect(),
                        broker_name: stored.broker_name.clone(),
                        transaction_id: None,
                        recall_handle: None,
                        receipts: receipts.next().into_iter().collect(),
                        ..stored
                    }));
                }
            }
            // Nothing was stored, and a single message or the total size may be the cause.
            Err(BackendError::Illegal(_) | BackendError::NotSupported) if callers.len() > 1 => {
                let messages = std::mem::take(&mut request.messages);
                for (message, caller) in messages.into_iter().zip(callers) {
                    let request = SendRequest { messages: vec![message], ..request.clone() };
                    self.spawn_sends(SendBatch {
                        request,
                        home,
                        needs_probe,
                        callers: vec![caller],
                    });
                }
            }
            Err(error) => {
                for caller in callers {
                    let _gone = caller.send(Err(error.clone()));
                }
            }
        }
    }
}
