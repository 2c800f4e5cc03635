//! Isolates suspects, messages whose holder died, across brokers.
//!
//! A broker limits the load of a suspect's holder, but it sees only its own leases, and a
//! consumer receives from all brokers. The sidecar therefore applies each limit to the total.
//! The sessions of a worker with several queues die together, so they have one total.

use std::{collections::HashMap, sync::Arc};

use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::internal::sessions::worker_key;

use super::{
    Id, ReceiptTable,
    chosen_leases::MessageKey,
    entry::{DueAction, TrackedLease},
};
use crate::batching::Cause;
use crate::receipts::policy::Policy;
use crate::receipts::types::{DrainPolicy, Holder, Offer, ReceivedLease};

/// Time for a client to fetch a suspect again once that has become visible.
const RESERVED_MS: i64 = 1_000;

/// The workers that have suspects or wait for one, by [`worker_key`]. Nearly always empty.
pub(super) type IsolatedClients = HashMap<Arc<str>, Isolation>;

#[derive(Default)]
pub(super) struct Isolation {
    /// Leases that limit the client's load, each with its limit.
    pub(super) limits: Vec<(Id, usize)>,
    /// The same for the leases whose durations the client has chosen.
    chosen_limits: Vec<(MessageKey, usize)>,
    /// Until then the client gets only suspects, which a busy broker would otherwise starve.
    reserved_until: i64,
}

impl Isolation {
    /// Returns the lowest limit, if the client has a suspect.
    fn limit(&self) -> Option<usize> {
        let tracked = self.limits.iter().map(|(_, max)| *max);
        tracked.chain(self.chosen_limits.iter().map(|(_, max)| *max)).min()
    }
}

impl ReceiptTable {
    /// Records that a client died, so that its releases report how many messages its worker had.
    pub fn record_death(&mut self, client: &str) {
        let unfinished = self.unfinished_of_worker(client).count();
        let unfinished = u32::try_from(unfinished).unwrap_or(u32::MAX);
        // The session of another queue may have been released first.
        let sessions = self.names.clients_of_worker(client);
        let earlier = sessions.into_iter().filter_map(|session| session.ended_by?.died_with());
        let leases = earlier.fold(unfinished, u32::max);
        self.record_end(client, Cause::HolderDied { leases });
    }

    /// Records that a client is certainly dead, so that its releases have no delay.
    pub fn skip_release_delay(&mut self, client: &str) {
        let number = self.names.find_client(client);
        if let Some(client) = number.and_then(|number| self.names.clients.get_mut(number)) {
            client.is_certainly_dead = true;
        }
    }

    /// Returns the time for which a released lease stays invisible, in case its holder returns.
    pub(super) fn release_delay_ms(&self, slot: u32) -> i64 {
        let owner = self.entries.get(slot).and_then(|entry| self.names.owners.get(entry.owner));
        let client = owner.and_then(|owner| self.names.clients.get(owner.client));
        let delay_ms = self.policy.clear_invisible_ms.max(0);
        // A raised delay may be meant to let the dead worker's subprocesses end.
        let is_raised = delay_ms > Policy::default().clear_invisible_ms;
        if !is_raised && client.is_some_and(|client| client.is_certainly_dead) {
            0
        } else {
            delay_ms
        }
    }

    /// Records that a client stopped cleanly, so that its releases count no attempt.
    pub fn record_stop(&mut self, client: &str) {
        self.record_end(client, Cause::Stopped);
    }

    fn record_end(&mut self, client: &str, cause: Cause) {
        let number = self.names.find_client(client);
        if let Some(client) = number.and_then(|number| self.names.clients.get_mut(number)) {
            // The first cause stands, although brokers confirm the departure one by one.
            client.ended_by.get_or_insert(cause);
        }
    }

    /// Returns the cause for releasing a delivered lease, which depends on how its holder ended.
    pub(super) fn release_cause(&self, slot: u32) -> Cause {
        let owner = self.entries.get(slot).and_then(|entry| self.names.owners.get(entry.owner));
        let ended_by = owner.and_then(|owner| self.names.clients.get(owner.client)?.ended_by);
        match (ended_by, self.draining) {
            (Some(cause), _) => cause,
            (None, Some(DrainPolicy::Release)) => Cause::Stopped,
            (None, _) => Cause::Release,
        }
    }

    /// Returns whether a client may get these messages. Rejecting suspects reserves the client.
    pub fn admits(&mut self, now: i64, client: &str, offer: Offer<'_>) -> bool {
        if offer.leases_max.is_none() && self.isolated.is_empty() {
            return true;
        }
        self.end_isolations(now);
        let isolation = self.isolated.get(&*worker_key(client));
        if offer.leases_max.is_none() && isolation.is_some_and(|it| now < it.reserved_until) {
            return false;
        }
        let limit = isolation.and_then(Isolation::limit);
        let Some(max) = limit.into_iter().chain(offer.leases_max).min() else { return true };
        // A broker knows its own leases better: it sees acks through other sidecars, for example.
        let is_known_to_broker = |entry: &TrackedLease| {
            self.names.targets.get(entry.target).is_some_and(|it| *it.broker == *offer.broker)
        };
        let leases =
            self.unfinished_of_worker(client).count() + self.chosen.live(now, client).count();
        let fits = leases + offer.messages <= max
            || (self.unfinished_of_worker(client).all(is_known_to_broker)
                && self.chosen.live(now, client).all(|key| key.is_at(offer.broker)));
        if !fits && offer.leases_max.is_some() {
            let visible_at = now.saturating_add(self.policy.clear_invisible_ms);
            self.isolation_of(client).reserved_until = visible_at.saturating_add(RESERVED_MS);
        }
        fits
    }

    /// Returns whether a client works on a suspect that limits its load.
    pub fn has_suspect(&mut self, now: i64, client: &str) -> bool {
        self.end_isolations(now);
        self.isolated.get(&*worker_key(client)).and_then(Isolation::limit).is_some()
    }

    /// Counts admitted leases that nobody renews. `max` limits the client while it has one of them.
    pub fn count_chosen<'a>(
        &mut self,
        now: i64,
        holder: Holder<'_>,
        handles: impl Iterator<Item = &'a ReceiptHandle>,
        invisible_ms: i64,
        max: Option<usize>,
    ) {
        for handle in handles {
            let key = MessageKey::of(holder, handle);
            self.chosen.add(now, holder.client, key, now.saturating_add(invisible_ms));
            if let Some(max) = max {
                let isolation = self.isolation_of(holder.client);
                isolation.chosen_limits.push((key, max));
                isolation.reserved_until = 0;
            }
        }
    }

    /// Moves the deadline of such a lease.
    pub fn extend_chosen(&mut self, holder: Holder<'_>, handle: &ReceiptHandle, deadline: i64) {
        self.chosen.extend(holder.client, MessageKey::of(holder, handle), deadline);
    }

    /// Stops counting such a lease.
    pub fn end_chosen(&mut self, holder: Holder<'_>, handle: &ReceiptHandle) {
        self.chosen.remove(holder.client, MessageKey::of(holder, handle));
    }

    /// Returns whether a client has more than one such lease.
    #[must_use]
    pub fn has_several_chosen(&self, now: i64, client: &str) -> bool {
        self.chosen.live(now, client).nth(1).is_some()
    }

    /// Limits a client to `max` leases while it has one of these registered leases.
    pub fn limit_load(&mut self, holder: Holder<'_>, received: &[ReceivedLease], max: usize) {
        let limit = |lease: &ReceivedLease| {
            Some((self.id_of(self.find_delivery(holder, &lease.handle)?)?, max))
        };
        let limits: Vec<_> = received.iter().filter_map(limit).collect();
        let isolation = self.isolation_of(holder.client);
        isolation.limits.extend(limits);
        isolation.reserved_until = 0;
    }

    pub(super) fn isolation_of(&mut self, client: &str) -> &mut Isolation {
        self.isolated.entry(Arc::from(worker_key(client))).or_default()
    }

    fn end_isolations(&mut self, now: i64) {
        let mut isolated = std::mem::take(&mut self.isolated);
        isolated.retain(|worker, isolation| {
            isolation.limits.retain(|(id, _)| self.unfinished_entry(*id).is_some());
            isolation.chosen_limits.retain(|(key, _)| self.chosen.is_live(now, worker, *key));
            isolation.limit().is_some() || now < isolation.reserved_until
        });
        self.isolated = isolated;
    }

    /// Returns the topics and handles of the messages that a client has neither acked nor nacked.
    #[must_use]
    pub fn unfinished_handles(&self, client: &str) -> Vec<(Arc<str>, ReceiptHandle)> {
        let named = |entry: &TrackedLease| {
            let target = self.names.targets.get(entry.target)?;
            Some((target.topic.clone(), entry.handle(target)))
        };
        self.unfinished(client).filter_map(named).collect()
    }

    /// Returns whether a client has such a message, and its worker has more than one.
    #[must_use]
    pub fn has_several(&self, client: &str) -> bool {
        self.unfinished(client).next().is_some()
            && self.unfinished_of_worker(client).nth(1).is_some()
    }

    /// Like [`Self::unfinished`], for all sessions of the client's worker.
    fn unfinished_of_worker(&self, client: &str) -> impl Iterator<Item = &TrackedLease> {
        let sessions = self.names.clients_of_worker(client);
        sessions.into_iter().flat_map(move |session| self.unfinished(&session.id))
    }

    /// Returns the messages that a client has received, and neither acked nor nacked.
    fn unfinished(&self, client: &str) -> impl Iterator<Item = &TrackedLease> {
        let client = self.names.find_client(client).and_then(|it| self.names.clients.get(it));
        let owners = client.into_iter().flat_map(|client| &client.owners);
        owners
            .map(move |owner| self.entries.get(self.names.owners.get(*owner)?.head))
            .flat_map(move |head| std::iter::successors(head, move |it| self.entries.get(it.next)))
            .filter(|entry| is_unfinished(entry))
    }

    pub(super) fn unfinished_entry(&self, id: Id) -> Option<&TrackedLease> {
        self.entries.get(self.slot_of(id)?).filter(|entry| is_unfinished(entry))
    }
}

fn is_unfinished(entry: &TrackedLease) -> bool {
    entry.operations == 0
        && matches!(entry.action, DueAction::Renew | DueAction::Keep | DueAction::RenewalFailed)
}
