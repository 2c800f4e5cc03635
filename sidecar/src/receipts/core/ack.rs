//! Client acks, changes and forwards, which always take precedence over the manager's own requests.

use waybill_protocol::handle::ReceiptHandle;

use super::{DropReason, Id, Lookup, ReceiptTable, entry::DueAction, schedule::HandleStability};
use crate::batching::Cause;
use crate::receipts::{
    changer::ChangeError,
    types::{AckOutcome, ChangeOutcome, Holder},
};

/// The time at which an acknowledged message becomes visible. A pending ack waits like a nack.
pub const NEVER: i64 = i64::MAX;

/// A client's operation on a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Finish it: ack, or forward to the dead-letter topic.
    Finish,
    /// Change its invisible duration.
    Change,
}

/// An ack or change in progress. The lease is neither renewed nor released until it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOperation {
    /// Pass this to [`ReceiptTable::end_ack`] or [`ReceiptTable::end_change`], or while waiting to
    /// [`ReceiptTable::resume`] or [`ReceiptTable::cancel`].
    pub id: Id,
    /// The newest handle.
    pub handle: ReceiptHandle,
    /// A conflicting operation is in flight. Call [`ReceiptTable::resume`] whenever one ends.
    pub wait: bool,
}

impl ReceiptTable {
    /// Begins a client's ack or change. Returns `None` for an untracked lease, which the broker
    /// judges.
    ///
    /// If the broker's handles are stable, an ack never waits. Otherwise a handle change runs
    /// exclusively, because an ack with the previous handle would get OK and have no effect. A
    /// change always waits for other changes and renewals, which could otherwise overwrite it.
    pub fn begin(
        &mut self,
        holder: Holder<'_>,
        find: Lookup<'_>,
        intent: Intent,
    ) -> Option<PendingOperation> {
        let slot = self.find(holder, find)?;
        let entry = self.entries.get_mut(slot)?;
        entry.operations = entry.operations.checked_add(1)?;
        self.unschedule(slot);
        self.enter(slot, intent)
    }

    /// Retries a waiting operation. Returns `None` if the lease is no longer tracked, in which case
    /// the caller uses its last handle.
    pub fn resume(&mut self, id: Id, intent: Intent) -> Option<PendingOperation> {
        let slot = self.slot_of(id)?;
        self.enter(slot, intent)
    }

    fn enter(&mut self, slot: u32, intent: Intent) -> Option<PendingOperation> {
        let (id, handle) = (self.id_of(slot)?, self.handle_of(slot)?);
        let entry = self.entries.get_mut(slot)?;
        let lane = self.names.targets.get(entry.target)?.lane;
        let stable = entry.is_ordered() || self.schedule.handles(lane) == HandleStability::Stable;
        let changing = entry.in_flight || entry.changing;
        let wait = match intent {
            Intent::Finish => changing && !stable,
            Intent::Change => changing || (entry.finishing > 0 && !stable),
        };
        match intent {
            _ if wait => {}
            Intent::Finish => entry.finishing += 1,
            Intent::Change => entry.changing = true,
        }
        Some(PendingOperation { id, handle, wait })
    }

    /// Cancels an ack or change that is still waiting.
    pub fn cancel(&mut self, now: i64, id: Id) {
        if let Some(slot) = self.slot_of(id) {
            self.end_operation(now, slot);
        }
    }

    /// Records the end of an ack or forward.
    pub fn end_ack(&mut self, now: i64, id: Id, outcome: AckOutcome) {
        let Some(slot) = self.slot_of(id) else { return };
        self.record_completion(now, slot);
        if let Some(entry) = self.entries.get_mut(slot) {
            entry.finishing = entry.finishing.saturating_sub(1);
        }
        match outcome {
            AckOutcome::Done => self.drop_entry(slot, DropReason::Done),
            AckOutcome::Gone => self.drop_entry(slot, DropReason::Gone),
            AckOutcome::Failed => self.end_operation(now, slot),
            AckOutcome::Pending => {
                self.queue_nack(now, slot, NEVER);
                self.end_operation(now, slot);
            }
        }
    }

    /// Records the end of a change that requested `invisible_ms` at `sent_at`.
    pub fn end_change(
        &mut self,
        now: i64,
        id: Id,
        (sent_at, invisible_ms): (i64, i64),
        outcome: ChangeOutcome,
    ) {
        let Some(slot) = self.slot_of(id) else { return };
        if let Some(entry) = self.entries.get_mut(slot) {
            entry.changing = false;
        }
        let (handle, let_go) = match outcome {
            ChangeOutcome::Extended(handle) => (handle, false),
            ChangeOutcome::Relinquished(handle) => (handle, true),
            ChangeOutcome::Gone => {
                // The failure of a cancelled job frees a thread like any other.
                self.record_completion(now, slot);
                return self.drop_entry(slot, DropReason::Gone);
            }
            ChangeOutcome::Failed => return self.end_operation(now, slot),
            ChangeOutcome::NackPending => {
                self.queue_nack(now, slot, sent_at.saturating_add(invisible_ms));
                return self.end_operation(now, slot);
            }
        };
        if let_go {
            self.record_completion(now, slot);
        }
        match self.check(slot, handle) {
            Ok(handle) => {
                // A request still in flight is older, so its result must not overwrite this one.
                self.clear_in_flight(slot);
                self.store_handle(slot, &handle, sent_at.saturating_add(invisible_ms));
                let returning =
                    self.entries.get(slot).is_some_and(|entry| entry.action == DueAction::Release);
                match (let_go, returning) {
                    // The client has left meanwhile, but its nack keeps its backoff.
                    (true, true) => return self.drop_entry(slot, DropReason::Relinquished),
                    (true, false) => self.set_action(slot, DueAction::Relinquished),
                    (false, _) => self.revive(slot),
                }
                self.end_operation(now, slot);
            }
            Err(ChangeError::Gone) => self.drop_entry(slot, DropReason::Gone),
            Err(_) => self.end_operation(now, slot),
        }
    }

    /// Takes over a client's nack that did not reach the broker. The message reappears at
    /// `visible_at`.
    pub fn nack(&mut self, now: i64, id: Id, visible_at: i64) {
        let Some(slot) = self.slot_of(id) else { return };
        self.queue_nack(now, slot, visible_at);
        self.schedule(now, slot);
    }

    /// Like [`Self::nack`], but looks the delivery up first.
    pub fn nack_found(&mut self, now: i64, holder: Holder<'_>, find: Lookup<'_>, visible_at: i64) {
        if let Some(id) = self.find(holder, find).and_then(|slot| self.id_of(slot)) {
            self.nack(now, id, visible_at);
        }
    }

    /// Sets the cause with which a delivery's nack is retried.
    pub fn set_nack_cause(&mut self, holder: Holder<'_>, find: Lookup<'_>, cause: Cause) {
        if let Some(slot) = self.find(holder, find) {
            self.nack_causes.insert(slot, cause);
        }
    }

    fn queue_nack(&mut self, now: i64, slot: u32, visible_at: i64) {
        self.record_completion(now, slot);
        let Some(entry) = self.entries.get_mut(slot) else { return };
        // The nack was already sent or scheduled.
        if matches!(entry.action, DueAction::Relinquished | DueAction::Nack) {
            return;
        }
        entry.retries = 0;
        self.set_action(slot, DueAction::Nack);
        self.nacks.insert(slot, visible_at);
        if let Some(entry) = self.entries.get_mut(slot)
            && entry.order.at() <= self.confirmed_until
        {
            // Another sidecar may adopt the lease and renew it until the nack arrives.
            entry.deadline = entry.deadline.max(now.saturating_add(self.policy.renew_max_time_ms));
        }
    }

    /// Resumes normal tracking after the client extends a lease that was abandoned or nacked.
    fn revive(&mut self, slot: u32) {
        let Some(entry) = self.entries.get(slot) else { return };
        if matches!(
            entry.action,
            DueAction::RenewalFailed | DueAction::Relinquished | DueAction::Nack
        ) {
            let action = DueAction::of(entry.mode);
            self.set_action(slot, action);
        }
    }

    fn end_operation(&mut self, now: i64, slot: u32) {
        if let Some(entry) = self.entries.get_mut(slot) {
            entry.operations = entry.operations.saturating_sub(1);
        }
        self.schedule(now, slot);
    }
}
