//! Passes renewal from one sidecar to the next.
//!
//! The sidecar that delivers a message confirms that to the broker. The broker offers confirmed
//! leases to every sidecar that the client reaches later. Two sidecars may renew the same lease.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use waybill_protocol::{
    handle::ReceiptHandle,
    internal::sessions::SessionLease,
    remoting::{AdoptableLease, ConfirmedDeliveries},
};

use super::{
    DropReason, ReceiptTable,
    entry::{DueAction, TrackedLease},
};
use crate::receipts::types::{Holder, Mode, ReceivedLease, RenewalRule};

/// By this age a delivery has been written to its client, and quick work has been acknowledged.
const CONFIRM_AFTER_MS: i64 = 100;
/// The error in a reported deadline that its time in transit can explain.
const TRANSIT_MS: i64 = 1_000;

impl ReceiptTable {
    /// Returns the deliveries that have become due for confirmation, each list with its broker.
    pub fn take_confirmations(&mut self, now: i64) -> Vec<(Arc<str>, ConfirmedDeliveries)> {
        let (from, until) = (self.confirmed_until, now.saturating_sub(CONFIRM_AFTER_MS));
        self.confirmed_until = until;
        if self.order.at() <= from {
            return Vec::new();
        }
        let mut by_target: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for owner in self.names.owners.values() {
            let newest_first =
                std::iter::successors(self.entries.get(owner.head), |it| self.entries.get(it.next));
            for entry in newest_first.take_while(|entry| entry.order.at() > from) {
                if entry.order.at() <= until && entry.action == DueAction::Renew {
                    let (queue, offset) =
                        (entry.queue_id.cast_unsigned(), entry.offset.cast_unsigned());
                    by_target.entry(entry.target).or_default().push((
                        queue,
                        offset,
                        entry.pop_time,
                    ));
                }
            }
        }
        let named = by_target.into_iter().filter_map(|(target, deliveries)| {
            let target = self.names.targets.get(target)?;
            let (group, topic) = (target.group.to_string(), target.topic.to_string());
            Some((target.broker.clone(), ConfirmedDeliveries { group, topic, deliveries }))
        });
        named.collect()
    }

    /// Starts renewing a lease whose work has taken `age_ms` so far. Returns whether it is new.
    pub fn adopt_lease(&mut self, now: i64, lease: &AdoptableLease) -> bool {
        let Ok(handle) = lease.handle.parse::<ReceiptHandle>() else { return false };
        let holder = Holder { client: &lease.client, group: &lease.group, topic: &lease.topic };
        let deadline = now.saturating_add(lease.left_ms.max(TRANSIT_MS));
        // After a flip of the switch, a renewed lease can look like one that never is, and so be
        // inherited. The broker's offer corrects that.
        if let Some(slot) = self.find_delivery(holder, &handle)
            && self.adopted_start(slot).is_some()
            && self.entries.get(slot).is_some_and(|entry| entry.action == DueAction::Keep)
        {
            self.drop_entry(slot, DropReason::Replaced);
        }
        if let Some(slot) = self.find_delivery(holder, &handle) {
            // Another sidecar's renewal may have set an earlier deadline than this one's.
            if self.entries.get(slot).is_some_and(|entry| {
                entry.action == DueAction::Renew && entry.deadline - TRANSIT_MS > deadline
            }) {
                self.set_deadline(now, slot, deadline);
            }
            return false;
        }
        if !self.adopts
            || self.is_gone(holder)
            || self.supersede(holder, &handle).is_err()
            || !self.reserve(holder, deadline)
        {
            return false;
        }
        self.set_work_limit(holder.group, lease.work_limit_ms);
        let (message_id, reconsume_times) = (String::new(), lease.reconsume_times);
        let item = ReceivedLease { handle, message_id, reconsume_times, mode: Mode::Renew };
        let slot = self.track(now, holder, RenewalRule::Configured, &item, false);
        self.adopted.insert(slot, now.saturating_sub(lease.age_ms.max(0)));
        self.set_deadline(now, slot, deadline);
        true
    }

    /// Tracks the leases that a broker has listed for a session, and none that had ended before the
    /// question at `asked`.
    pub fn sync_leases(
        &mut self,
        now: i64,
        (client, broker): (&str, &str),
        listed: &[SessionLease],
        asked: i64,
    ) {
        let mut live = HashSet::new();
        for SessionLease { lease, is_adoptable, leases_max, .. } in listed {
            let is_new = *is_adoptable && self.adopt_lease(now, lease);
            let holder = Holder { client, group: &lease.group, topic: &lease.topic };
            let slot = lease.handle.parse().ok().and_then(|it| self.find_delivery(holder, &it));
            if let Some(limit) =
                slot.and_then(|slot| self.id_of(slot)).zip(*leases_max).filter(|_| is_new)
            {
                self.isolation_of(client).limits.push(limit);
            }
            live.extend(slot);
        }
        self.drop_unfinished(client, |table, slot, entry| {
            let is_own =
                table.names.targets.get(entry.target).is_some_and(|it| *it.broker == *broker);
            is_own && entry.order.at() < asked && !live.contains(&slot)
        });
    }

    /// Leaves a session's leases to the sidecar that has its stream.
    pub fn hand_over(&mut self, client: &str) {
        self.drop_unfinished(client, |_, _, _| true);
    }

    fn drop_unfinished(
        &mut self,
        client: &str,
        select: impl Fn(&Self, u32, &TrackedLease) -> bool,
    ) {
        let client = self.names.find_client(client).and_then(|it| self.names.clients.get(it));
        for id in client.map(|client| self.entries_of(&client.owners)).unwrap_or_default() {
            if self.unfinished_entry(id).is_some_and(|entry| select(self, id.slot, entry)) {
                self.drop_entry(id.slot, DropReason::Done);
            }
        }
    }

    /// Adopts no further lease.
    pub fn stop_adopting(&mut self) {
        self.adopts = false;
    }

    /// Returns the time from which the work on a lease counts, if the lease was adopted.
    pub(super) fn adopted_start(&self, slot: u32) -> Option<i64> {
        if self.adopted.is_empty() { None } else { self.adopted.get(&slot).copied() }
    }

    pub(super) fn set_deadline(&mut self, now: i64, slot: u32, deadline: i64) {
        self.unschedule(slot);
        if let Some(entry) = self.entries.get_mut(slot) {
            entry.deadline = deadline;
        }
        self.schedule(now, slot);
    }
}
