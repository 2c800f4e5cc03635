//! Tickets, which permit one operation on a lease and report its outcome.

use std::sync::Arc;

use waybill_protocol::handle::ReceiptHandle;

use super::{
    core::{Id, Intent, PendingOperation},
    shared::Shared,
    types::{AckOutcome, ChangeOutcome},
};

/// The progress of an ack or change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for another operation on the lease.
    Waiting,
    /// In flight to the broker.
    Entered(Intent),
}

/// Blocks a lease's renewal and release until the operation ends.
pub(super) struct Ticket {
    /// `None` if the lease is untracked or the outcome has been reported.
    tracked: Option<(Arc<Shared>, Id)>,
    stage: Stage,
    pub(super) handle: ReceiptHandle,
    /// For a nack or an ack, the time at which the message should become visible.
    nack: Option<i64>,
}

impl Ticket {
    pub(super) fn waiting(
        shared: Arc<Shared>,
        operation: PendingOperation,
        nack: Option<i64>,
    ) -> Self {
        Self {
            tracked: Some((shared, operation.id)),
            stage: Stage::Waiting,
            handle: operation.handle,
            nack,
        }
    }

    pub(super) fn of_unknown(handle: ReceiptHandle) -> Self {
        Self { tracked: None, stage: Stage::Waiting, handle, nack: None }
    }

    /// Lets the operation proceed with this handle.
    pub(super) fn enter(&mut self, intent: Intent, handle: ReceiptHandle) {
        self.stage = Stage::Entered(intent);
        self.handle = handle;
    }

    /// Detaches the ticket from a lease that is no longer tracked.
    pub(super) fn release(&mut self) {
        self.tracked = None;
    }
}

/// The outcome of a cancelled or panicked call is unknown, so the handle stays. An ack or nack
/// still applies.
impl Drop for Ticket {
    fn drop(&mut self) {
        let Some((shared, id)) = self.tracked.take() else { return };
        let (stage, nack) = (self.stage, self.nack);
        shared.end(id, |core, now| {
            if let Some(visible_at) = nack {
                core.nack(now, id, visible_at);
            }
            match stage {
                Stage::Waiting => core.cancel(now, id),
                Stage::Entered(Intent::Finish) => core.end_ack(now, id, AckOutcome::Failed),
                Stage::Entered(Intent::Change) => {
                    core.end_change(now, id, (now, 0), ChangeOutcome::Failed)
                }
            }
        });
    }
}

/// The right to ack (or to forward to the dead-letter topic) one message.
///
/// Dropped without [`AckTicket::done`] (the call was cancelled) it counts as
/// [`AckOutcome::Pending`], or for a forward as [`AckOutcome::Failed`].
pub struct AckTicket(Ticket);

impl AckTicket {
    pub(super) fn new(ticket: Ticket) -> Self {
        Self(ticket)
    }

    /// Returns the handle to send to the broker.
    #[must_use]
    pub fn handle(&self) -> &ReceiptHandle {
        &self.0.handle
    }

    /// Returns whether this sidecar tracks the lease.
    #[must_use]
    pub fn is_tracked(&self) -> bool {
        self.0.tracked.is_some()
    }

    /// Reports the outcome.
    pub fn done(mut self, outcome: AckOutcome) {
        if let Some((shared, id)) = self.0.tracked.take() {
            shared.end(id, |core, now| core.end_ack(now, id, outcome));
        }
    }
}

/// The right to change the invisible duration of one message.
///
/// Dropping it without [`ChangeTicket::done`] counts as [`ChangeOutcome::Failed`], or for a nack as
/// [`ChangeOutcome::NackPending`].
pub struct ChangeTicket {
    ticket: Ticket,
    sent_at: i64,
    invisible_ms: i64,
}

impl ChangeTicket {
    pub(super) fn new(ticket: Ticket, sent_at: i64, invisible_ms: i64) -> Self {
        Self { ticket, sent_at, invisible_ms }
    }

    /// Returns the handle to send to the broker.
    #[must_use]
    pub fn handle(&self) -> &ReceiptHandle {
        &self.ticket.handle
    }

    /// Returns whether this sidecar tracks the lease.
    #[must_use]
    pub fn is_tracked(&self) -> bool {
        self.ticket.tracked.is_some()
    }

    /// Reports the outcome.
    pub fn done(mut self, outcome: ChangeOutcome) {
        if let Some((shared, id)) = self.ticket.tracked.take() {
            shared.end(id, |core, now| {
                core.end_change(now, id, (self.sent_at, self.invisible_ms), outcome)
            });
        }
    }
}
