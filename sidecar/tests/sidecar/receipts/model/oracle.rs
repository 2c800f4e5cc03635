//! The expected state of each delivery, modelled as simply as possible.

use waybill_protocol::handle::ReceiptHandle;
use waybill_sidecar::receipts::{Cause, Mode};

/// One delivery that was registered.
pub struct Delivery {
    pub client: usize,
    pub location: usize,
    pub mode: Mode,
    /// Whether renewal was enabled at the pop.
    pub popped_in_renewal: bool,
    /// The handles the client got from the pop and from changes.
    pub known: Vec<ReceiptHandle>,
    /// The expected newest handle, or `None` if the delivery must be untracked.
    pub newest: Option<ReceiptHandle>,
    /// The reason it must be untracked, for failure messages.
    pub forgotten: &'static str,
    pub held_since: i64,
    /// The deadline that the manager must assume.
    pub deadline: i64,
    pub operations: u32,
    /// The cause of the request in flight.
    pub request_id: Option<Cause>,
    pub returning: bool,
    pub undelivered: bool,
    pub let_go: bool,
    /// The visibility time of a nack that has not reached the broker.
    pub nack: Option<i64>,
    /// Renewal failed for good.
    pub gave_up: bool,
    pub renewals: usize,
    /// Failed renewals in a row.
    pub failures: u32,
    /// A response was lost, so the manager's handle and deadline may be wrong.
    pub answer_lost: bool,
}

impl Delivery {
    pub fn first(&self) -> &ReceiptHandle {
        &self.known[0]
    }

    /// Returns whether the manager may have dropped it as expired.
    pub fn is_over(&self, now: i64) -> bool {
        self.deadline <= now
    }

    /// Returns whether broker and manager may disagree: the lease expired, or a response is lost or
    /// in flight.
    pub fn is_doubtful(&self, now: i64) -> bool {
        let ending = matches!(
            self.request_id,
            Some(cause) if !matches!(cause, Cause::Renewal | Cause::BufferTime { .. })
        );
        self.newest.is_none() || self.is_over(now) || self.answer_lost || ending
    }

    /// Returns whether the manager must have dropped it by `now`, allowing for rounded timers.
    pub fn must_be_forgotten(&self, now: i64) -> bool {
        self.deadline + 100 <= now && self.operations == 0 && self.request_id.is_none()
    }

    pub fn forget(&mut self, why: &'static str) {
        self.newest = None;
        self.forgotten = why;
    }

    /// Records a nack that did not reach the broker.
    pub fn owe_nack(&mut self, visible_at: i64) {
        if self.newest.is_some() && !self.let_go && self.nack.is_none() {
            self.nack = Some(visible_at);
            self.returning = false;
            self.gave_up = false;
            self.failures = 0;
        }
    }

    /// Returns the expected cause of its next request, unless that is a renewal.
    pub fn ending(&self) -> Option<Cause> {
        self.nack.map(|_| Cause::NACK).or(self.returning.then_some(Cause::Release))
    }

    /// Marks it for release, because its client is lost or never got it.
    pub fn go_back(&mut self) {
        if !self.let_go && !self.returning && self.nack.is_none() {
            self.returning = true;
            self.gave_up = false;
            self.failures = 0;
        }
    }
}
