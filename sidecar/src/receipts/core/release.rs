//! Releases leases: of lost clients, of undelivered messages and at shutdown.

use std::sync::Arc;

use waybill_protocol::handle::ReceiptHandle;

use super::{
    DropReason, Id, Lookup, ReceiptTable,
    entry::{DeliveryState, DueAction, NONE},
};
use crate::receipts::types::{DrainPolicy, Holder, Mode, ReceivedLease, RenewalRule};

impl ReceiptTable {
    /// Releases a lost client's leases in one group or all groups. Nacks keep their backoff.
    pub fn client_lost(&mut self, now: i64, client: &str, group: Option<&str>) {
        self.client_lost_except(now, client, group, &[]);
    }

    /// Like [`Self::client_lost`], but keeps the leases on `brokers`.
    ///
    /// Those brokers have not yet reported whether the client moved to another sidecar.
    pub fn client_lost_except(
        &mut self,
        now: i64,
        client: &str,
        group: Option<&str>,
        brokers: &[Arc<str>],
    ) {
        self.forget_gone_clients(now);
        let number = self.names.client(client);
        let Some(found) = self.names.clients.get_mut(number) else { return };
        match group {
            None => found.gone = true,
            Some(group) if !found.is_gone_from(group) => found.gone_from.push(group.into()),
            Some(_) => {}
        }
        found.gone_until = now.saturating_add(self.policy.remember_gone_ms);
        self.gone.push_back((found.gone_until, found.id.clone()));
        let mut owners = found.owners.clone();
        owners.retain(|&owner| {
            self.names
                .owners
                .get(owner)
                .is_some_and(|owner| group.is_none_or(|group| *owner.group == *group))
        });
        for id in self.entries_of(&owners) {
            if !self.is_from(id, brokers) {
                self.start_release(now, id, false);
            }
        }
    }

    fn is_from(&self, id: Id, brokers: &[Arc<str>]) -> bool {
        let target = || self.names.targets.get(self.entries.get(self.slot_of(id)?)?.target);
        !brokers.is_empty() && target().is_some_and(|target| brokers.contains(&target.broker))
    }

    /// Marks a client as present and cancels the releases that are still pending.
    pub fn client_returned(&mut self, now: i64, client: &str) {
        self.forget_gone_clients(now);
        let Some(number) = self.names.find_client(client) else { return };
        let Some(found) = self.names.clients.get_mut(number) else { return };
        found.gone = false;
        found.ended_by = None;
        found.is_certainly_dead = false;
        found.gone_from.clear();
        let owners = found.owners.clone();
        self.names.release_client(number);
        if self.draining == Some(DrainPolicy::Release) {
            return;
        }
        for id in self.entries_of(&owners) {
            let Some(slot) = self.slot_of(id) else { continue };
            let Some(entry) = self.entries.get_mut(slot) else { continue };
            if entry.action == DueAction::Release && entry.delivery == DeliveryState::Delivered {
                entry.retries = 0;
                let action = DueAction::of(entry.mode);
                self.set_action(slot, action);
                self.schedule(now, slot);
            }
        }
    }

    /// Releases messages that could not be written to the client, registering them if necessary.
    pub fn release_undelivered(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        rule: RenewalRule,
        handles: Vec<ReceiptHandle>,
    ) {
        for handle in handles {
            self.end_chosen(holder, &handle);
            if let Some(id) = self.find_delivery(holder, &handle).and_then(|slot| self.id_of(slot))
            {
                self.start_release(now, id, true);
            } else if let Some(slot) = self.track_for_release(now, holder, rule, &handle) {
                self.release_new(now, slot, DeliveryState::Undelivered);
            }
        }
    }

    /// Releases the messages of a pop that nobody waits for, with no delay.
    ///
    /// A delivery that is already tracked stays: a repeated receive has got the same handle.
    pub fn release_unwanted(&mut self, now: i64, holder: Holder<'_>, handles: Vec<ReceiptHandle>) {
        for handle in handles {
            if let Some(slot) =
                self.track_for_release(now, holder, RenewalRule::Configured, &handle)
            {
                self.release_new(now, slot, DeliveryState::Unwanted);
            }
        }
    }

    fn release_new(&mut self, now: i64, slot: u32, delivery: DeliveryState) {
        if let Some(entry) = self.entries.get_mut(slot) {
            entry.delivery = delivery;
        }
        self.set_action(slot, DueAction::Release);
        self.schedule(now, slot);
    }

    /// Like [`Self::release_undelivered`], but counts the attempt and delays it until `visible_at`.
    pub fn release_with_backoff(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        rule: RenewalRule,
        handles: Vec<ReceiptHandle>,
        visible_at: i64,
    ) {
        for handle in handles {
            self.end_chosen(holder, &handle);
            self.track_for_release(now, holder, rule, &handle);
            let slot = self.find_delivery(holder, &handle);
            if let Some(entry) = slot.and_then(|slot| self.entries.get_mut(slot)) {
                entry.delivery = DeliveryState::Undelivered;
            }
            self.nack_found(now, holder, Lookup::Handle(&handle), visible_at);
        }
    }

    /// Takes over the failed nack of a lease that another sidecar or an earlier process delivered.
    pub fn adopt_nack(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        handle: &ReceiptHandle,
        visible_at: i64,
    ) {
        let slot = self.track_for_release(now, holder, RenewalRule::Configured, handle);
        if let Some(entry) = slot.and_then(|slot| self.entries.get_mut(slot)) {
            // The handle does not show renewals, so retry for as long as they can last.
            entry.deadline = entry.deadline.max(now.saturating_add(self.policy.renew_max_time_ms));
        }
        // The lease may also have been adopted while the nack was in flight.
        self.nack_found(now, holder, Lookup::Handle(handle), visible_at);
    }

    /// Adds an unscheduled entry, unless this delivery or a newer one is already tracked.
    fn track_for_release(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        rule: RenewalRule,
        handle: &ReceiptHandle,
    ) -> Option<u32> {
        if self.find_delivery(holder, handle).is_some() || self.supersede(holder, handle).is_err() {
            return None;
        }
        if !self.can_track_release(holder) {
            self.counters.refused += 1;
            return None;
        }
        let item = ReceivedLease {
            handle: handle.clone(),
            message_id: String::new(),
            reconsume_times: 0,
            mode: Mode::Keep,
        };
        Some(self.track(now, holder, rule, &item, false))
    }

    /// Begins a drain. With [`DrainPolicy::Release`], call [`Self::release`] until it returns
    /// `None`.
    pub fn drain(&mut self, policy: DrainPolicy) {
        self.stop_adopting();
        self.draining = Some(policy);
    }

    /// Starts releasing `count` slots from `from`. Returns the next slot, or `None` at the end.
    pub fn release(&mut self, now: i64, from: u32, count: u32) -> Option<u32> {
        let end = self.entries.slots().min(from.saturating_add(count));
        for slot in from..end {
            if let Some(id) = self.id_of(slot) {
                self.start_release(now, id, false);
            }
        }
        (end < self.entries.slots()).then_some(end)
    }

    /// Releases a lease as soon as it has no operation in flight.
    fn start_release(&mut self, now: i64, id: Id, undelivered: bool) {
        let Some(slot) = self.slot_of(id) else { return };
        let Some(entry) = self.entries.get_mut(slot) else { return };
        if undelivered {
            entry.delivery = DeliveryState::Undelivered;
        }
        match entry.action {
            // The lease is already being released, possibly with the client's own backoff.
            DueAction::Release | DueAction::Relinquished | DueAction::Nack => return,
            _ if entry.mode == Mode::Passive && !undelivered => {
                return self.drop_entry(slot, DropReason::Relinquished);
            }
            DueAction::Renew | DueAction::Keep | DueAction::RenewalFailed => entry.retries = 0,
        }
        self.set_action(slot, DueAction::Release);
        self.schedule(now, slot);
    }

    pub(super) fn entries_of(&self, owners: &[u32]) -> Vec<Id> {
        let mut tracked = Vec::new();
        for &owner in owners {
            let mut slot = self.names.owners.get(owner).map_or(NONE, |owner| owner.head);
            while let Some(entry) = self.entries.get(slot) {
                tracked.extend(self.id_of(slot));
                slot = entry.next;
            }
        }
        tracked
    }

    pub(super) fn forget_gone_clients(&mut self, now: i64) {
        while self.gone.front().is_some_and(|(until, _)| *until <= now) {
            let Some((_, id)) = self.gone.pop_front() else { return };
            let Some(number) = self.names.find_client(&id) else { continue };
            let Some(client) = self.names.clients.get_mut(number) else { continue };
            if client.gone_until <= now {
                client.gone = false;
                client.gone_from.clear();
                self.names.release_client(number);
            }
        }
    }
}
