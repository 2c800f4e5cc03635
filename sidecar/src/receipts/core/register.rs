//! Adds popped leases to the core and removes them again.

use waybill_protocol::handle::ReceiptHandle;

use super::{
    DropReason, ReceiptTable,
    entry::{DeliveryState, DueAction, NONE, Target, TrackedLease},
};
use crate::receipts::types::{DrainPolicy, Holder, Mode, ReceivedLease, Registration, RenewalRule};

impl ReceiptTable {
    /// Registers the leases popped for a client, in order.
    ///
    /// A delivery that is already tracked is unchanged. A newer delivery replaces an older one of
    /// any client, since that lease has ended. If the client is lost or the sidecar is releasing
    /// everything, the leases are registered only to be released.
    pub fn register(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        rule: RenewalRule,
        received: &[ReceivedLease],
    ) -> Registration {
        self.forget_gone_clients(now);
        let returned = self.is_gone(holder) || self.draining == Some(DrainPolicy::Release);
        let mut outcome = Registration { client_gone: returned, ..Registration::default() };
        for (position, item) in received.iter().enumerate() {
            if let Err(existing) = self.supersede(holder, &item.handle) {
                if !returned {
                    self.receive_again(now, existing, &item.handle, mode_of(rule, item));
                }
                outcome.tracked += 1;
                continue;
            }
            let deadline = now.saturating_add(item.handle.invisible_time.max(0));
            if !(if returned {
                self.can_track_release(holder)
            } else {
                self.reserve(holder, deadline)
            }) {
                self.counters.refused += 1;
                outcome.refused.push(position);
                continue;
            }
            let slot = self.track(now, holder, rule, item, returned);
            self.schedule(now, slot);
            outcome.tracked += 1;
        }
        outcome
    }

    /// Returns whether the holder was lost recently.
    pub(super) fn is_gone(&self, holder: Holder<'_>) -> bool {
        let client =
            self.names.find_client(holder.client).and_then(|client| self.names.clients.get(client));
        client.is_some_and(|client| client.is_gone_from(holder.group))
    }

    /// Adds an unscheduled entry. No entry may be dropped between interning its names and inserting
    /// it.
    pub(super) fn track(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        rule: RenewalRule,
        item: &ReceivedLease,
        returned: bool,
    ) -> u32 {
        let client = self.names.client(holder.client);
        let owner = self.names.owner(client, holder.group);
        let target = self.target(holder, &item.handle);
        self.order = self.order.next(now);
        let mut entry =
            TrackedLease::new(self.order, owner, target, &item.handle, mode_of(rule, item));
        entry.message = self.message_hash(&item.message_id);
        entry.reconsume_times = i16::try_from(item.reconsume_times).unwrap_or(i16::MAX);
        if returned {
            entry.action = DueAction::Release;
            entry.delivery = DeliveryState::Undelivered;
        }
        self.insert(entry)
    }

    /// Returns the id of the handle's target, interning it if necessary.
    fn target(&mut self, holder: Holder<'_>, handle: &ReceiptHandle) -> u32 {
        let found = self.names.find_target(
            holder.group,
            holder.topic,
            &handle.broker_name,
            handle.topic_type,
        );
        if let Some(found) = found {
            return found;
        }
        let lane = self.schedule.lane(&handle.broker_name);
        let target = self.names.insert_target(Target {
            group: holder.group.into(),
            topic: holder.topic.into(),
            broker: handle.broker_name.as_str().into(),
            topic_type: handle.topic_type,
            lane,
            entries: 0,
        });
        self.schedule.open(target, lane);
        target
    }

    /// Drops an older delivery of the message. Returns `Err(slot)` if this or a newer one is
    /// tracked.
    pub(super) fn supersede(
        &mut self,
        holder: Holder<'_>,
        handle: &ReceiptHandle,
    ) -> Result<(), u32> {
        let existing = self
            .names
            .find_target(holder.group, holder.topic, &handle.broker_name, handle.topic_type)
            .and_then(|target| self.slot_at(target, handle.queue_id, handle.offset));
        let Some(slot) = existing else { return Ok(()) };
        if self.entries.get(slot).is_some_and(|entry| entry.pop_time >= handle.pop_time) {
            return Err(slot);
        }
        self.drop_entry(slot, DropReason::Replaced);
        Ok(())
    }

    /// Cancels the release of an undelivered message that a repeated ordered receive has fetched
    /// again.
    fn receive_again(&mut self, now: i64, slot: u32, handle: &ReceiptHandle, mode: Mode) {
        let Some(entry) = self.entries.get_mut(slot) else { return };
        if entry.is_delivery(handle.pop_time) && entry.action == DueAction::Release {
            entry.delivery = DeliveryState::Delivered;
            entry.retries = 0;
            entry.mode = mode;
            self.set_action(slot, DueAction::of(mode));
            self.schedule(now, slot);
        }
    }

    /// Adds an entry to all lists and indexes, but not to the schedule.
    fn insert(&mut self, mut entry: TrackedLease) -> u32 {
        let (target, owner, action) = (entry.target, entry.owner, entry.action);
        let delivery = self.names.hash((target, entry.queue_id, entry.offset));
        let message = self.names.hash((owner, entry.message));
        let head = self.names.owners.get(owner).map_or(NONE, |owner| owner.head);
        entry.next = head;
        let slot = self.entries.insert(entry);
        if let Some(next) = self.entries.get_mut(head) {
            next.prev = slot;
        }
        if let Some(owner) = self.names.owners.get_mut(owner) {
            owner.head = slot;
            owner.entries += 1;
            let client = owner.client;
            if let Some(client) = self.names.clients.get_mut(client) {
                client.entries += 1;
            }
        }
        if let Some(target) = self.names.targets.get_mut(target) {
            target.entries += 1;
        }
        let (entries, names) = (&self.entries, &self.names);
        self.by_delivery.insert_unique(delivery, slot, |&slot| {
            entries
                .get(slot)
                .map_or(0, |entry| names.hash((entry.target, entry.queue_id, entry.offset)))
        });
        self.by_message.insert_unique(message, slot, |&slot| {
            entries.get(slot).map_or(0, |entry| names.hash((entry.owner, entry.message)))
        });
        self.count_action(action, true);
        self.counters.registered += 1;
        slot
    }

    /// Removes an entry, which makes its tickets and requests stale.
    pub(super) fn drop_entry(&mut self, slot: u32, why: DropReason) {
        self.unschedule(slot);
        self.record_overdue(slot, why);
        let Some(entry) = self.entries.get(slot) else { return };
        let (target, owner, action) = (entry.target, entry.owner, entry.action);
        let (prev, next) = (entry.prev, entry.next);
        if !self.adopted.is_empty() {
            self.adopted.remove(&slot);
        }
        if !self.first_lengths.is_empty() {
            self.first_lengths.remove(&slot);
        }
        if !self.nack_causes.is_empty() {
            self.nack_causes.remove(&slot);
        }
        if action == DueAction::Nack {
            self.nacks.remove(&slot);
        }
        let delivery = self.names.hash((target, entry.queue_id, entry.offset));
        let message = self.names.hash((owner, entry.message));
        if entry.in_flight {
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        for (table, hash) in [(&mut self.by_delivery, delivery), (&mut self.by_message, message)] {
            if let Ok(occupied) = table.find_entry(hash, |&other| other == slot) {
                occupied.remove();
            }
        }
        if let Some(next) = self.entries.get_mut(next) {
            next.prev = prev;
        }
        if let Some(prev) = self.entries.get_mut(prev) {
            prev.next = next;
        }
        self.entries.remove(slot);
        self.count_action(action, false);
        self.counters.count_dropped(why);
        if let Some(found) = self.names.targets.get_mut(target) {
            found.entries = found.entries.saturating_sub(1);
        }
        if self.names.targets.get(target).is_some_and(|target| target.entries == 0) {
            self.names.targets.remove(target);
        }
        if let Some(found) = self.names.owners.get_mut(owner) {
            found.entries = found.entries.saturating_sub(1);
            if found.head == slot {
                found.head = next;
            }
            let client = found.client;
            if let Some(client) = self.names.clients.get_mut(client) {
                client.entries = client.entries.saturating_sub(1);
            }
            self.shrink_shed_order(client);
        }
        self.names.release_owner(owner);
    }
}

/// Applies the renewal setting to gRPC clients only. Other clients are always renewed.
fn mode_of(rule: RenewalRule, item: &ReceivedLease) -> Mode {
    match rule {
        RenewalRule::Configured => item.mode,
        RenewalRule::Always => Mode::Renew,
    }
}
