//! Keeps the time in a client's buffer from using up a lease that is not renewed.
//!
//! Such a lease should last for its whole length from the start of the job. A client starts a
//! buffered job when it finishes an earlier one, so a lease is extended only if it is about to
//! expire and the client has finished an earlier job since the delivery. The new deadline is one
//! length after that end. `stuck.rs` has the rule for a client that finishes nothing.

use std::iter::successors;

use super::{
    ReceiptTable,
    entry::{DueAction, TrackedLease},
    renew::{LAST_CALL_MS, round_down, round_up},
};
use crate::batching::Cause;
use crate::receipts::types::{Holder, InheritedLease, Mode, ReceivedLease, RenewalRule};

/// The responses to concurrent receives may reach a client's buffer in any order within this time.
const REORDER_MS: i64 = 1_000;
/// The most leases that the end of one job looks at.
const SEARCH_MAX: usize = 256;

impl ReceiptTable {
    /// Returns the extension that a lease needs because of its job's time in a buffer.
    fn owed_extension(&self, now: i64, slot: u32) -> Option<(Cause, i64)> {
        let entry = self.entries.get(slot)?;
        let length_ms = self.first_lengths.get(&slot).copied().unwrap_or(entry.invisible_ms());
        let work = self.work(slot)?;
        let from_start = work.since.saturating_add(length_ms);
        if from_start > entry.deadline.max(now) {
            return Some((Cause::BufferTime { may_be_stuck: false }, from_start - now));
        }
        // The client may hang in this job too, so it gets no more time.
        if entry.deadline > now && self.may_be_stuck(now, slot) {
            return Some((Cause::BufferTime { may_be_stuck: true }, entry.deadline - now));
        }
        None
    }

    /// Returns the extension to ask for, and remembers the length that the new handle will lack.
    pub(super) fn begin_extension(&mut self, now: i64, slot: u32) -> Option<(Cause, i64)> {
        let extension = self.owed_extension(now, slot)?;
        let length_ms = self.entries.get(slot)?.invisible_ms();
        self.first_lengths.entry(slot).or_insert(length_ms);
        Some(extension)
    }

    /// Decides whether a due lease is extended, unless it is renewed or about to be released.
    pub(super) fn choose_extension(&mut self, now: i64, slot: u32, action: DueAction) -> DueAction {
        let is_unrenewed = self.entries.get(slot).is_some_and(|entry| entry.mode != Mode::Renew);
        if !is_unrenewed || !matches!(action, DueAction::Keep | DueAction::Renew) {
            return action;
        }
        let chosen = match self.owed_extension(now, slot) {
            Some(_) => DueAction::Renew,
            None => DueAction::Keep,
        };
        if chosen != action {
            self.set_action(slot, chosen);
        }
        chosen
    }

    /// Returns when to look next whether a lease needs an extension, or else its expiry.
    ///
    /// The job in front of it may take nearly a whole lease, so the looks go on to the deadline.
    pub(super) fn next_extension_check(&self, now: i64, deadline: i64) -> i64 {
        let half_ms = deadline.saturating_sub(now) / 2;
        let ahead_ms = self.policy.renew_ahead_ms.max(LAST_CALL_MS).min(half_ms);
        let check = round_down(deadline.saturating_sub(ahead_ms));
        if check > now { check } else { round_up(deadline) }
    }

    /// Returns the oldest lease that may be behind a finished job although it was delivered first.
    ///
    /// A push consumer has a receive open at each broker, and in an ordered group at each queue. If
    /// it buffers the later response first, the jobs of the earlier one wait for that whole batch.
    pub(super) fn oldest_overtaken(&self, now: i64, slot: u32) -> Option<&TrackedLease> {
        let finished = self.entries.get(slot)?;
        let delivered = finished.order.at();
        // A quick job has delayed nothing much, and its ack should stay cheap.
        if finished.mode == Mode::Renew || now - delivered < REORDER_MS {
            return None;
        }
        self.older_from(finished.next)
            .take_while(|older| delivered - older.order.at() <= REORDER_MS)
            .filter(|older| older.target != finished.target || finished.is_ordered())
            .last()
    }

    /// Records the ack or nack of a delivery that is not tracked here.
    ///
    /// Its lease has expired, or it came through another sidecar. It occupied a thread all the
    /// same, so the jobs that were delivered after it may start only now.
    pub fn record_untracked_end(&mut self, now: i64, holder: Holder<'_>, pop_time: i64) {
        self.overdue.record_end(holder.client, holder.group, |job| job.pop_time <= pop_time);
        let Some(client) = self.names.find_client(holder.client) else { return };
        let Some(number) = self.names.find_owner(client, holder.group) else { return };
        let Some(owner) = self.names.owners.get(number) else { return };
        let behind = self
            .older_from(owner.head)
            .take_while(|entry| entry.mode != Mode::Renew && entry.pop_time >= pop_time);
        let Some(first) = behind.last() else { return };
        let order = first.order.previous();
        let older = self.entries.get(first.next).map(|older| older.order);
        if let Some(owner) = self.names.owners.get_mut(number) {
            owner.ends.note(order, now, older, owner.entries);
        }
    }

    /// Tracks a lease that another sidecar delivered with renewal off, in case it is in a buffer.
    pub fn inherit_lease(&mut self, now: i64, client: &str, group: &str, lease: &InheritedLease) {
        let holder = Holder { client, group, topic: &lease.topic };
        let deadline = now.saturating_add(lease.left_ms);
        if !self.adopts
            || self.is_gone(holder)
            || self.supersede(holder, &lease.handle).is_err()
            || !self.reserve(holder, deadline)
        {
            return;
        }
        let item = ReceivedLease {
            handle: lease.handle.clone(),
            message_id: String::new(),
            reconsume_times: lease.reconsume_times,
            mode: Mode::Passive,
        };
        let slot = self.track(now, holder, RenewalRule::Configured, &item, false);
        // Only the earlier sidecar saw which jobs have ended, so this one may have just begun.
        self.adopted.insert(slot, now);
        self.set_deadline(now, slot, deadline);
    }

    /// Returns whether a shutdown should wait for a job.
    ///
    /// It does not wait for a passive lease, which is tracked only in case it needs an extension.
    #[must_use]
    pub fn has_awaited_leases(&self) -> bool {
        self.names.owners.values().any(|owner| {
            successors(self.entries.get(owner.head), |entry| self.entries.get(entry.next))
                .any(|entry| entry.mode != Mode::Passive && entry.action != DueAction::Relinquished)
        })
    }

    /// Returns a client's leases from `slot` on, newest first.
    fn older_from(&self, slot: u32) -> impl Iterator<Item = &TrackedLease> {
        successors(self.entries.get(slot), |entry| self.entries.get(entry.next)).take(SEARCH_MAX)
    }
}
