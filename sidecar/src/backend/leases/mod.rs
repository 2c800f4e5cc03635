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
        self.kind() == other.kind()
            && a.handle.broker_name == b.handle.broker_name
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
        let request = |lease| (lease, LeaseRequest::Ack { filtered: false });
        let results = self.enqueue(leases.into_iter().map(request)).await.unwrap_or_default();
        let mut acked = Vec::with_capacity(results.len());
        acked.extend(results.into_iter().map(|result| answered(result).map(drop)));
        acked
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
        let results = self.enqueue(changes.into_iter().map(request)).await;
        results.unwrap_or_default().into_iter().map(answered).collect()
    }

    /// Makes the same request for each lease, and returns their newest handles in order.
    pub(crate) async fn update_leases(
        &self,
        leases: Vec<LeaseRef>,
        request: LeaseRequest,
    ) -> Vec<LeaseResult> {
        let results = self.enqueue(leases.into_iter().map(|lease| (lease, request))).await;
        results.unwrap_or_default().into_iter().map(answered).collect()
    }

    /// Acks messages that do not match their subscription.
    pub(crate) async fn ack_filtered(&self, leases: Vec<LeaseRef>) {
        let request = |lease| (lease, LeaseRequest::Ack { filtered: true });
        let _results = self.enqueue(leases.into_iter().map(request)).await;
    }

    /// Queues lease operations. A result is `None` only if a bug dropped its entry.
    fn enqueue(
        &self,
        requests: impl ExactSizeIterator<Item = (LeaseRef, LeaseRequest)>,
    ) -> oneshot::Receiver<Vec<Option<LeaseResult>>> {
        let (answers, answer) = LeaseResults::of(requests.len());
        let since = Instant::now();
        let entries = requests.enumerate().map(|(index, (lease, request))| PendingLease {
            lease,
            request,
            since,
            index,
            answers: Arc::clone(&answers),
        });
        Batcher::enqueue(self, entries);
        answer
    }

    /// Groups neighbours with the same target, and refuses the leases that are known to be invalid.
    fn lease_runs(&self, entries: Vec<PendingLease>) -> Vec<LeaseRun<PendingLease>> {
        let timeout = self.request_timeout() + self.extra_wait();
        let timeout = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
        let start_by = self.inner.batcher.now().saturating_add(timeout);
        let mut runs: Vec<LeaseRun<PendingLease>> = Vec::new();
        let mut group_max = usize::MAX;
        // Most bursts are a single run.
        let mut room = entries.len();
        for mut entry in entries {
            self.inner.replaced_handles.refresh(&mut entry.lease);
            if let Err(error) = self.reject_invalid(&entry.lease) {
                self.inner.metrics.lease(entry.kind(), entry.caller(), LeaseOutcome::RefusedHere);
                entry.respond(Err(error));
                continue;
            }
            let last = runs.last().and_then(|run| run.items.last());
            if !last.is_some_and(|last| last.value.has_same_target(&entry)) {
                group_max = self.batch_max_of_group(&entry.lease.group);
                let broker = entry.lease.handle.broker_name.as_str().into();
                let items = Vec::with_capacity(std::mem::take(&mut room));
                runs.push(LeaseRun { broker, target: entry.target(), items });
            }
            let Some(run) = runs.last_mut() else { continue };
            run.items.push(QueuedLease {
                bytes: entry.bytes(),
                max_entries: group_max,
                start_by,
                number: 0,
                value: entry,
            });
        }
        runs
    }
}

/// Gives an entry that was lost to a bug a result too.
fn answered(result: Option<LeaseResult>) -> LeaseResult {
    result.unwrap_or_else(|| Err(BackendError::unanswered_entry()))
}
