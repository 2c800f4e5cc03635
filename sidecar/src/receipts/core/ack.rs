//! Acks, changes and forwards by clients: they always win over what the manager itself does.

use waybill_protocol::handle::ReceiptHandle;

use super::{Core, DropReason, Lookup, Id, entry::DueAction, schedule::HandleStability};
use crate::receipts::{
    changer::ChangeError,
    types::{AckOutcome, ChangeOutcome, Holder},
};

/// What a client wants to do with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Finish it: ack, or forward to the dead-letter topic.
    Finish,
    /// Change its invisible duration.
    Change,
}

/// An ack or a change has begun: the handle is not renewed and not returned until its end is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOperation {
    /// Comes back in [`Core::end_ack`] or [`Core::end_change`], or in [`Core::resume`] or [`Core::cancel`] while it
    /// waits.
    pub id: Id,
    /// The newest handle.
    pub handle: ReceiptHandle,
    /// Something else is under way with this message whose result matters. At the end of each such thing:
    /// [`Core::resume`].
    pub wait: bool,
}

impl Core {
    /// A client wants to ack or change a message. `None` if it is not held here; the broker knows what the client's own
    /// handle is worth.
    ///
    /// Where handles stay valid an ack waits for nothing. Where they do not, whatever changes the handle goes alone: an
    /// ack with the handle before would be answered OK without effect. A change always goes alone with other changes
    /// and renewals, or not it but they could be the last word.
    pub fn begin(&mut self, holder: Holder<'_>, find: Lookup<'_>, intent: Intent) -> Option<PendingOperation> {
        let slot = self.find(holder, find)?;
        let entry = self.entries.get_mut(slot)?;
        entry.operations = entry.operations.checked_add(1)?;
        self.unschedule(slot);
        self.enter(slot, intent)
    }

    /// Something that an ack or change waited for has ended. `None` if the message is not held any more: then its last
    /// handle must do.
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

    /// An ack or change that still waits is given up.
    pub fn cancel(&mut self, now: i64, id: Id) {
        if let Some(slot) = self.slot_of(id) {
            self.end_operation(now, slot);
        }
    }

    /// An ack (or forward) has ended.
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
        }
    }

    /// A change that asked for `invisible_ms` at `sent_at` has ended.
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
            ChangeOutcome::LetGo(handle) => (handle, true),
            ChangeOutcome::Gone => return self.drop_entry(slot, DropReason::Gone),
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
                // Whatever is still under way began before: its result must not overwrite this one.
                self.clear_in_flight(slot);
                self.adopt(slot, &handle, sent_at.saturating_add(invisible_ms));
                let returning =
                    self.entries.get(slot).is_some_and(|entry| entry.action == DueAction::Return);
                match (let_go, returning) {
                    // The client left meanwhile; what it gave back keeps its back-off.
                    (true, true) => return self.drop_entry(slot, DropReason::LetGo),
                    (true, false) => self.set_action(slot, DueAction::LetGo),
                    (false, _) => self.revive(slot),
                }
                self.end_operation(now, slot);
            }
            Err(ChangeError::Gone) => self.drop_entry(slot, DropReason::Gone),
            Err(_) => self.end_operation(now, slot),
        }
    }

    /// A client gave a message back, which is to be visible at a time, and no request of it is on its way: the broker is told instead.
    pub fn nack(&mut self, now: i64, id: Id, visible_at: i64) {
        let Some(slot) = self.slot_of(id) else { return };
        self.queue_nack(now, slot, visible_at);
        self.schedule(now, slot);
    }

    /// [`Self::nack`], of a delivery that the client names.
    pub fn nack_found(&mut self, now: i64, holder: Holder<'_>, find: Lookup<'_>, visible_at: i64) {
        if let Some(id) = self.find(holder, find).and_then(|slot| self.id_of(slot)) {
            self.nack(now, id, visible_at);
        }
    }

    fn queue_nack(&mut self, now: i64, slot: u32, visible_at: i64) {
        self.record_completion(now, slot);
        let Some(entry) = self.entries.get_mut(slot) else { return };
        // The broker has heard of it, or is about to.
        if matches!(entry.action, DueAction::LetGo | DueAction::Nack) {
            return;
        }
        entry.retries = 0;
        self.set_action(slot, DueAction::Nack);
        self.nacks.insert(slot, visible_at);
    }

    /// A client that extends what was given up, or let go, holds it again.
    fn revive(&mut self, slot: u32) {
        let Some(entry) = self.entries.get(slot) else { return };
        if matches!(entry.action, DueAction::GaveUp | DueAction::LetGo | DueAction::Nack) {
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
