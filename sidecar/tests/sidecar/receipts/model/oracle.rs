//! What must be true of each delivery, kept in the plainest way.

use waybill_protocol::handle::ReceiptHandle;
use waybill_sidecar::receipts::{Mode, core::ChangePurpose};

/// One delivery that was registered.
pub struct Delivery {
    pub client: usize,
    pub place: usize,
    pub mode: Mode,
    /// Which way the switch was.
    pub popped_in_renewal: bool,
    /// What the client got, and what it got from changes.
    pub known: Vec<ReceiptHandle>,
    /// What the manager must hold as the newest handle; nothing if it must not hold the delivery.
    pub newest: Option<ReceiptHandle>,
    /// Why it must not be held any more; for the message of a failed check.
    pub forgotten: &'static str,
    pub held_since: i64,
    /// When the manager must think that the lease ends.
    pub deadline: i64,
    pub operations: u32,
    /// What the request under way is for.
    pub request_id: Option<ChangePurpose>,
    pub returning: bool,
    pub undelivered: bool,
    pub let_go: bool,
    /// The client gave it back and the broker has not heard of it: when it shall be visible.
    pub nack: Option<i64>,
    /// Renewal failed for good.
    pub gave_up: bool,
    pub renewals: usize,
    /// Failed renewals in a row.
    pub failures: u32,
    /// The broker did something and the manager was never told: its handle and its deadline may be wrong.
    pub answer_lost: bool,
}

impl Delivery {
    pub fn first(&self) -> &ReceiptHandle {
        &self.known[0]
    }

    /// Whether the manager may have forgotten it by itself.
    pub fn is_over(&self, now: i64) -> bool {
        self.deadline <= now
    }

    /// Whether the broker may think otherwise of the lease than the manager: it was over, or the answer that tells it
    /// was lost or is on its way.
    pub fn is_doubtful(&self, now: i64) -> bool {
        let ending = matches!(self.request_id, Some(ChangePurpose::Return | ChangePurpose::LetGo | ChangePurpose::Nack));
        self.newest.is_none() || self.is_over(now) || self.answer_lost || ending
    }

    /// Whether it must have forgotten it, after it was given the chance at `now`: timers are rounded.
    pub fn must_be_forgotten(&self, now: i64) -> bool {
        self.deadline + 100 <= now && self.operations == 0 && self.request_id.is_none()
    }

    pub fn forget(&mut self, why: &'static str) {
        self.newest = None;
        self.forgotten = why;
    }

    /// Its client gave it back, and the broker did not hear of it.
    pub fn owe_nack(&mut self, visible_at: i64) {
        if self.newest.is_some() && !self.let_go && self.nack.is_none() {
            self.nack = Some(visible_at);
            self.returning = false;
            self.gave_up = false;
            self.failures = 0;
        }
    }

    /// What a request about it is for, if it is not to be renewed.
    pub fn ending(&self) -> Option<ChangePurpose> {
        self.nack.map(|_| ChangePurpose::Nack).or(self.returning.then_some(ChangePurpose::Return))
    }

    /// Its client is gone, or never got it.
    pub fn go_back(&mut self) {
        if !self.let_go && !self.returning && self.nack.is_none() {
            self.returning = true;
            self.gave_up = false;
            self.failures = 0;
        }
    }
}
