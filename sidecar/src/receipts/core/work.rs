//! Estimates when a client began processing a message, excluding time in the client's own buffer.
//!
//! Clients start messages in delivery order. A buffered message therefore starts when an earlier
//! one finishes, at the latest when the last of them does.

use std::{collections::HashSet, sync::Arc};

use waybill_protocol::internal::sessions::is_session;

use super::{
    ReceiptTable,
    completions::DeliveryOrder,
    entry::{DueAction, QueueState},
    renew::round_up,
};
use crate::receipts::types::Mode;

/// The maximum number of cached group limits.
const GROUPS_MAX: usize = 10_000;

impl ReceiptTable {
    /// Records that a client acked or nacked a message, whatever the result.
    pub(super) fn record_completion(&mut self, now: i64, slot: u32) {
        let Some(entry) = self.entries.get(slot) else { return };
        let order_at = |slot: u32| self.entries.get(slot).map(|lease| lease.order);
        let (order, older) = if self.adopted_start(slot).is_some() {
            // Its position in the client's buffer is unknown, so any other message may start now.
            (DeliveryOrder::default(), None)
        } else if let Some(overtaken) = self.oldest_overtaken(now, slot) {
            (overtaken.order.previous(), order_at(overtaken.next))
        } else {
            (entry.order, order_at(entry.next))
        };
        let number = entry.owner;
        let is_renewed = entry.mode == Mode::Renew;
        if let Some(owner) = self.names.owners.get_mut(number) {
            owner.ends.note(order, now, older, owner.entries);
        }
        if !is_renewed {
            self.record_progress(number, order);
        }
    }

    /// Sets a group's processing time limit; 0 selects the policy's.
    pub fn set_work_limit(&mut self, group: &str, limit_ms: i64) {
        let effective_ms = if limit_ms > 0 { limit_ms } else { self.policy.renew_max_time_ms };
        self.has_lowered_limit |= effective_ms < self.limit_of(group);
        if limit_ms <= 0 {
            if !self.work_limits.is_empty() {
                self.work_limits.remove(group);
            }
        } else if let Some(known) = self.work_limits.get_mut(group) {
            *known = limit_ms;
        } else {
            if self.work_limits.len() >= GROUPS_MAX {
                // Each group's next receive or renewal restores its limit.
                self.work_limits.clear();
            }
            self.work_limits.insert(group.into(), limit_ms);
        }
    }

    /// Returns the groups in which a client has leases.
    #[must_use]
    pub fn working_groups(&self) -> HashSet<Arc<str>> {
        self.names.owners.values().map(|owner| Arc::clone(&owner.group)).collect()
    }

    /// Returns whether a limit has fallen since the last call, so that
    /// [`Self::apply_work_limits`] has work.
    pub fn take_lowered_limit(&mut self) -> bool {
        std::mem::take(&mut self.has_lowered_limit)
    }

    /// Brings forward the renewals that would come after their limit, in `count` slots.
    ///
    /// Returns the slot to go on from, if there are more.
    pub fn apply_work_limits(&mut self, now: i64, from: u32, count: u32) -> Option<u32> {
        let end = self.entries.slots().min(from.saturating_add(count));
        for slot in from..end {
            let Some(entry) = self.entries.get(slot) else { continue };
            // An entry that is due or in a request meets the new limit by itself.
            if entry.action != DueAction::Renew || entry.queue_state != QueueState::Waiting {
                continue;
            }
            let renew_at = entry.at;
            if let Some(ends) = self.work_ends_before(slot, renew_at) {
                self.wait_until(slot, round_up(ends).max(now).min(renew_at));
            }
        }
        if end < self.entries.slots() { Some(end) } else { None }
    }

    /// Returns a message's processing time limit and latest possible start.
    pub(super) fn work(&self, slot: u32) -> Option<Work> {
        let entry = self.entries.get(slot)?;
        let owner = self.names.owners.get(entry.owner)?;
        let received = self.adopted_start(slot).unwrap_or(entry.order.at());
        let buffers =
            |_: &i64| self.names.clients.get(owner.client).is_none_or(|it| !is_session(&it.id));
        let since = owner
            .ends
            .before(entry.order)
            .filter(buffers)
            .map_or(received, |ended| ended.max(received));
        Some(Work { since, limit_ms: self.limit_of(&owner.group) })
    }

    fn limit_of(&self, group: &str) -> i64 {
        let own =
            if self.work_limits.is_empty() { None } else { self.work_limits.get(group).copied() };
        own.unwrap_or(self.policy.renew_max_time_ms)
    }

    /// Returns the time at which a message reaches its processing limit, if that is before
    /// `renew_at`.
    pub(super) fn work_ends_before(&self, slot: u32, renew_at: i64) -> Option<i64> {
        let entry = self.entries.get(slot).filter(|entry| entry.mode == Mode::Renew)?;
        // This fast check ignores completions, which can only postpone the limit.
        let shortest = if self.work_limits.is_empty() {
            self.policy.renew_max_time_ms
        } else {
            self.limit_of(&self.names.owners.get(entry.owner)?.group)
        };
        let received = self.adopted_start(slot).unwrap_or(entry.order.at());
        if received.saturating_add(shortest) >= renew_at {
            return None;
        }
        // A limit of zero disables renewal and leaves the initial lease intact.
        self.work(slot)
            .filter(|work| work.limit_ms > 0)
            .map(Work::ends)
            .filter(|ends| *ends < renew_at)
    }
}

/// A client's processing of one message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    /// The latest time at which processing can have begun.
    pub(super) since: i64,
    pub(super) limit_ms: i64,
}

impl Work {
    /// Returns the time at which the limit is reached.
    pub(super) fn ends(self) -> i64 {
        self.since.saturating_add(self.limit_ms)
    }
}
