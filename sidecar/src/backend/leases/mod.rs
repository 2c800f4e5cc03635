//! Queues acks and lease changes for batching and awaits their results.

pub(crate) mod ack;
pub(crate) mod batches;
pub(crate) mod change;
mod check;
pub(crate) mod forward;
pub(crate) mod handles;
pub(crate) mod lease_changer;
mod note;

use std::sync::Arc;

use tokio::{sync::oneshot, time::Instant};
use waybill_protocol::handle::ReceiptHandle;

use self::handles::json_len;
use super::error::BackendError;
use super::metrics::LeaseOutcome;
use super::service::MessageService;
use super::state::pending_lease::{LeaseRequest, LeaseResult, LeaseResults, PendingLease};
use super::types::LeaseRef;
use crate::batching::{Batcher, LeaseChange, LeaseRun, Target, core::QueuedLease};

/// A broker's response to a batch.
pub(crate) enum BatchAnswer {
    /// One result per lease.
    Each(Vec<LeaseResult>),
    /// One error for all leases.
    All(BackendError),
    /// The broker does not support this batch. Resending is safe: at most, acks were applied.
    NotSupported,
    /// The broker rejected the batch but may accept a smaller one. Resending is safe here too.
    TooLarge,
}

impl PendingLease {
    fn target(&self) -> Target {
        Target {
            kind: self.kind(),
            group: Arc::clone(&self.lease.group),
            topic: Arc::clone(&self.lease.topic),
            topic_type: self.lease.handle.topic_type,
        }
    }

    fn has_same_target(&self, other: &Self) -> bool {
        let (a, b) = (&self.lease, &other.lease);
        a.handle.broker_name == b.handle.broker_name
            && a.handle.topic_type == b.handle.topic_type
            && a.group == b.group
            && a.topic == b.topic
    }

    /// Estimates the bytes that this entry adds to a request body.
    fn bytes(&self) -> usize {
        /// Keys, punctuation, numbers.
        const FRAME: usize = 320;
        let handle = &self.lease.handle;
        // The group counts twice because a retry topic's name contains it.
        FRAME
            + 2 * json_len(&self.lease.group)
            + json_len(&self.lease.topic)
            + json_len(&handle.broker_name)
    }
}

impl MessageService {
    /// Acks leases and returns one result per entry, in order. Acks are idempotent.
    ///
    /// Queued entries are sent even if the future is dropped.
    ///
    /// # Errors
    /// Per entry: `InvalidReceiptHandle` is final; see [`BackendError::is_retryable`].
    pub async fn ack(&self, leases: Vec<LeaseRef>) -> Vec<Result<(), BackendError>> {
        self.ack_as(LeaseRequest::Ack { filtered: false }, leases).await
    }

    /// Changes invisible durations and returns the new handle of each entry, in order.
    ///
    /// Queued entries are sent even if the future is dropped.
    ///
    /// # Errors
    /// Per entry: `InvalidReceiptHandle` is final; see [`BackendError::is_retryable`].
    pub async fn change_leases(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        changes: Vec<LeaseChange>,
    ) -> Vec<Result<ReceiptHandle, BackendError>> {
        let request = |LeaseChange { handle, invisible_ms, cause }| {
            let lease = LeaseRef { group: Arc::clone(group), topic: Arc::clone(topic), handle };
            (lease, LeaseRequest::Change { invisible_ms, cause })
        };
        self.wait_for(changes.into_iter().map(request)).await
    }

    /// Acks messages that do not match their subscription.
    pub(crate) async fn ack_filtered(&self, leases: Vec<LeaseRef>) {
        self.ack_as(LeaseRequest::Ack { filtered: true }, leases).await;
    }

    async fn ack_as(
        &self,
        request: LeaseRequest,
        leases: Vec<LeaseRef>,
    ) -> Vec<Result<(), BackendError>> {
        let requests = leases.into_iter().map(|lease| (lease, request));
        self.wait_for(requests).await.into_iter().map(|result| result.map(drop)).collect()
    }

    async fn wait_for(
        &self,
        requests: impl ExactSizeIterator<Item = (LeaseRef, LeaseRequest)>,
    ) -> Vec<LeaseResult> {
        let answers = self.enqueue(requests).await.unwrap_or_default();
        // An entry lost to a bug still gets a result.
        answers
            .into_iter()
            .map(|result| result.unwrap_or_else(|| Err(BackendError::unanswered_entry())))
            .collect()
    }

    /// Queues lease operations. A result is `None` only if a bug dropped its entry.
    fn enqueue(
        &self,
        requests: impl ExactSizeIterator<Item = (LeaseRef, LeaseRequest)>,
    ) -> oneshot::Receiver<Vec<Option<LeaseResult>>> {
        let (answers, answer) = LeaseResults::of(requests.len());
        let since = Instant::now();
        let timeout = i64::try_from(self.request_timeout().as_millis()).unwrap_or(i64::MAX);
        let start_by = self.inner.batcher.now().saturating_add(timeout);
        let mut open: Option<LeaseRun<PendingLease>> = None;
        let mut group_max = usize::MAX;
        for (index, (mut lease, request)) in requests.enumerate() {
            self.inner.replaced_handles.refresh(&mut lease);
            let refused = self.reject_invalid(&lease);
            let entry =
                PendingLease { lease, request, since, index, answers: Arc::clone(&answers) };
            if let Err(error) = refused {
                self.inner.metrics.lease(entry.kind(), entry.caller(), LeaseOutcome::RefusedHere);
                entry.respond(Err(error));
                continue;
            }
            let item = |entry: PendingLease, group_max| QueuedLease {
                bytes: entry.bytes(),
                max_entries: group_max,
                start_by,
                number: 0,
                value: entry,
            };
            match &mut open {
                Some(run)
                    if run.items.last().is_some_and(|last| last.value.has_same_target(&entry)) =>
                {
                    run.items.push(item(entry, group_max));
                }
                _ => {
                    group_max = self.batch_max_of_group(&entry.lease.group);
                    let run = LeaseRun {
                        broker: entry.lease.handle.broker_name.as_str().into(),
                        target: entry.target(),
                        items: vec![item(entry, group_max)],
                    };
                    if let Some(run) = open.replace(run) {
                        Batcher::enqueue(self, run);
                    }
                }
            }
        }
        if let Some(run) = open {
            Batcher::enqueue(self, run);
        }
        answer
    }
}
