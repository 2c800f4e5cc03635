//! Sends queued leases to a broker: as one batch if possible, otherwise in several requests.

use std::sync::Arc;

use super::BatchAnswer;
use super::change::ChangeRequest;
use crate::backend::broker_features::Feature;
use crate::backend::error::BackendError;
use crate::backend::metrics::{Fallback, LeaseOutcome};
use crate::backend::service::MessageService;
use crate::backend::state::pending_lease::{LeaseRequest, LeaseResult, PendingLease};
use crate::{
    batching::{
        BatchSender, Batcher, LeaseAction, LeaseRun, NotSent, Plan, SendMode, Target,
        core::QueuedLease,
    },
    limits,
};

/// A rejected batch larger than this reveals the broker's size limit. A smaller one was more likely
/// rejected for one bad entry.
const LEARN_ABOVE: usize = 32;

fn as_change(entry: &PendingLease) -> Option<ChangeRequest<'_>> {
    match entry.request {
        LeaseRequest::Change { invisible_ms, cause } => Some((&entry.lease, invisible_ms, cause)),
        LeaseRequest::Ack { .. } => None,
    }
}

fn feature(kind: LeaseAction) -> Feature {
    match kind {
        LeaseAction::Ack => Feature::BatchAckResults,
        LeaseAction::Change => Feature::BatchChange,
    }
}

impl BatchSender for MessageService {
    type Entry = PendingLease;

    fn batcher(&self) -> &Batcher<PendingLease> {
        &self.inner.batcher
    }

    fn plan(&self, broker: &str) -> Plan {
        Plan {
            acks: self.send_mode(broker, LeaseAction::Ack),
            changes: self.send_mode(broker, LeaseAction::Change),
            singly: self.fallback_concurrency(),
            batches_per_target: limits::BATCHES_IN_FLIGHT_PER_TARGET,
            batches: limits::BATCHES_IN_FLIGHT,
        }
    }

    fn runs(&self, entries: Vec<PendingLease>) -> Vec<LeaseRun<PendingLease>> {
        self.lease_runs(entries)
    }

    async fn send(
        &self,
        broker: &Arc<str>,
        target: &Target,
        items: Vec<QueuedLease<PendingLease>>,
    ) -> Vec<QueuedLease<PendingLease>> {
        let items = self.sendable(items);
        self.count_request(target.kind, &items);
        if items.len() > 1 {
            return self.send_batch(broker, target.kind, items).await;
        }
        for item in items {
            let result = self.send_one(&item.value).await;
            self.complete(&item.value, result);
        }
        Vec::new()
    }

    fn not_sent(&self, entry: PendingLease, why: NotSent) {
        let (outcome, error) = match why {
            NotSent::Full => {
                (LeaseOutcome::Full, "too many acks and lease changes are queued for this broker")
            }
            NotSent::Late => (
                LeaseOutcome::Late,
                "the broker cannot keep up; the request timed out before it was sent",
            ),
        };
        self.inner.metrics.lease(entry.kind(), entry.caller(), outcome);
        entry.respond(Err(BackendError::Busy(error.to_owned())));
    }

    fn waiting(&self, entries: usize) {
        self.inner.metrics.set_leases_waiting(entries);
    }
}

impl MessageService {
    /// Returns the send mode that the configuration and the broker currently allow.
    pub(crate) fn send_mode(&self, broker: &str, kind: LeaseAction) -> SendMode {
        let config = self.inner.config.get();
        let enabled = match kind {
            LeaseAction::Ack => config.enable_batch_ack,
            LeaseAction::Change => config.enable_batch_change_invisible_time,
        };
        if !enabled {
            return SendMode::Singly;
        }
        match self.max_entries(broker, feature(kind)) {
            0 => SendMode::Singly,
            max_entries => {
                let entries =
                    usize::try_from(config.batch_change_invisible_time_max_num).unwrap_or(1);
                SendMode::Batches {
                    entries: entries.min(max_entries).max(1),
                    bytes: limits::BATCH_BODY_BYTES,
                }
            }
        }
    }

    /// Returns the number of concurrent requests allowed when leases are sent one by one.
    pub(crate) fn fallback_concurrency(&self) -> usize {
        usize::try_from(self.inner.config.get().backend_fallback_concurrency).unwrap_or(1)
    }

    /// Updates each item to its newest handle and fails those that are no longer valid.
    ///
    /// Another change of the same lease may have completed while the item was queued.
    fn sendable(
        &self,
        mut items: Vec<QueuedLease<PendingLease>>,
    ) -> Vec<QueuedLease<PendingLease>> {
        items.retain_mut(|item| {
            self.inner.replaced_handles.refresh(&mut item.value.lease);
            let Err(error) = self.reject_invalid(&item.value.lease) else { return true };
            self.complete(&item.value, Err(error));
            false
        });
        items
    }

    async fn send_one(&self, entry: &PendingLease) -> LeaseResult {
        match as_change(entry) {
            Some(change) => self.change_one(change).await,
            None => self.ack_one(&entry.lease).await.map(|()| entry.lease.handle.clone()),
        }
    }

    async fn send_batch(
        &self,
        broker: &str,
        kind: LeaseAction,
        items: Vec<QueuedLease<PendingLease>>,
    ) -> Vec<QueuedLease<PendingLease>> {
        let answer = match kind {
            LeaseAction::Ack => {
                let leases: Vec<_> = items.iter().map(|item| &item.value.lease).collect();
                self.ack_batch(&leases).await
            }
            LeaseAction::Change => {
                let changes: Vec<_> =
                    items.iter().filter_map(|item| as_change(&item.value)).collect();
                self.change_batch(&changes).await
            }
        };
        match answer {
            BatchAnswer::Each(results) => {
                let results = results
                    .into_iter()
                    .chain(std::iter::repeat_with(|| Err(BackendError::unanswered_entry())));
                for (item, result) in items.iter().zip(results) {
                    self.complete(&item.value, result);
                }
                Vec::new()
            }
            BatchAnswer::All(error) => {
                for item in items {
                    self.complete(&item.value, Err(error.clone()));
                }
                Vec::new()
            }
            BatchAnswer::NotSupported => {
                self.learn(broker, kind, 0, Fallback::NotSupported);
                items
            }
            BatchAnswer::TooLarge => {
                let max_entries = (items.len() / 2).max(1);
                if items.len() > LEARN_ABOVE {
                    self.learn(broker, kind, max_entries, Fallback::TooLarge);
                } else {
                    self.inner.metrics.count_fallback(kind, Fallback::TooLarge);
                }
                items
                    .into_iter()
                    .map(|item| QueuedLease {
                        max_entries: item.max_entries.min(max_entries),
                        ..item
                    })
                    .collect()
            }
        }
    }

    fn learn(&self, broker: &str, kind: LeaseAction, max_entries: usize, why: Fallback) {
        self.inner.metrics.count_fallback(kind, why);
        if self.record_max_entries(broker, feature(kind), max_entries) {
            let requests = match kind {
                LeaseAction::Ack => "acks",
                LeaseAction::Change => "changes of invisible durations",
            };
            match max_entries {
                0 => tracing::info!(
                    broker,
                    requests,
                    "broker does not support batches, sending leases one by one"
                ),
                max_entries => {
                    tracing::info!(
                        broker,
                        requests,
                        most = max_entries,
                        "broker rejected a batch, reducing the batch size"
                    )
                }
            }
        }
    }

    /// Records the result and passes it to the caller.
    fn complete(&self, entry: &PendingLease, result: LeaseResult) {
        let outcome = if result.is_ok() { LeaseOutcome::Ok } else { LeaseOutcome::Failed };
        self.inner.metrics.lease(entry.kind(), entry.caller(), outcome);
        match (&result, entry.request) {
            (Ok(_), LeaseRequest::Ack { .. }) => self.inner.replaced_handles.finished(&entry.lease),
            (Ok(newest), LeaseRequest::Change { .. }) => {
                self.inner.replaced_handles.replaced(
                    &entry.lease,
                    newest,
                    self.inner.clock.steady_ms(),
                );
            }
            (Err(_), _) => {}
        }
        entry.respond(result);
    }

    fn count_request(&self, kind: LeaseAction, items: &[QueuedLease<PendingLease>]) {
        let Some(oldest) = items.iter().map(|item| item.value.since).min() else { return };
        let mut callers: Vec<_> = items.iter().map(|item| item.value.caller()).collect();
        callers.sort_unstable();
        callers.dedup();
        self.inner.metrics.lease_request(kind, items.len(), callers.into_iter(), oldest.elapsed());
    }
}
