//! A queued ack or lease change, and the way back to its caller.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};
use waybill_protocol::handle::ReceiptHandle;

use crate::backend::error::BackendError;
use crate::backend::types::LeaseRef;
use crate::batching::{Cause, LeaseAction};

/// The result for one lease: its newest handle. An ack leaves the handle unchanged.
pub(crate) type LeaseResult = Result<ReceiptHandle, BackendError>;

/// The operation requested on a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseRequest {
    /// With `filtered`, the sidecar acks a message that does not match the subscription.
    Ack { filtered: bool },
    /// A `LeaseChange` without its handle, which may be replaced while the entry is queued.
    Change { invisible_ms: i64, cause: Cause },
}

/// A queued lease operation and the destination of its result.
pub(crate) struct PendingLease {
    pub(crate) lease: LeaseRef,
    pub(crate) request: LeaseRequest,
    pub(crate) since: Instant,
    /// The position among the caller's entries.
    pub(crate) index: usize,
    pub(crate) answers: Arc<LeaseResults>,
}

/// One caller's results in entry order, sent when the last entry is answered or dropped.
pub(crate) struct LeaseResults {
    results: Mutex<Vec<Option<LeaseResult>>>,
    caller: Option<oneshot::Sender<Vec<Option<LeaseResult>>>>,
}

impl LeaseResults {
    pub(crate) fn of(count: usize) -> (Arc<Self>, oneshot::Receiver<Vec<Option<LeaseResult>>>) {
        let mut results = Vec::with_capacity(count);
        results.resize_with(count, || None);
        let (caller, answer) = oneshot::channel();
        (Arc::new(Self { results: Mutex::new(results), caller: Some(caller) }), answer)
    }
}

impl Drop for LeaseResults {
    fn drop(&mut self) {
        if let Some(caller) = self.caller.take() {
            // The caller may have stopped waiting.
            let _gone = caller.send(std::mem::take(self.results.get_mut()));
        }
    }
}

impl PendingLease {
    pub(crate) fn kind(&self) -> LeaseAction {
        match self.request {
            LeaseRequest::Ack { .. } => LeaseAction::Ack,
            LeaseRequest::Change { .. } => LeaseAction::Change,
        }
    }

    /// Returns the metric label.
    pub(crate) fn caller(&self) -> &'static str {
        match self.request {
            LeaseRequest::Ack { filtered: true } => "Filter",
            LeaseRequest::Ack { filtered: false } => "Client",
            LeaseRequest::Change { cause, .. } => cause.names().1,
        }
    }

    /// Stores the result, which the caller gets once all its entries are dropped.
    pub(crate) fn respond(&self, result: LeaseResult) {
        if let Some(slot) = self.answers.results.lock().get_mut(self.index) {
            *slot = Some(result);
        }
    }
}
