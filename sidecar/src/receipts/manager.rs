//! The receipt manager's public interface: the core under a lock, driven by a background task.

use std::sync::atomic::Ordering;
use std::{sync::Arc, time::Duration};

use prometheus_client::registry::Registry;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use waybill_protocol::{
    handle::ReceiptHandle,
    internal::sessions::SessionLease,
    remoting::{AdoptableLease, ConfirmedDeliveries},
};

use super::{
    changer::Changer,
    core::{DropReason, Intent, Lookup, NEVER, ReceiptTable},
    driver, outlived_log, overload_log,
    policy::Policy,
    releaser::Releaser,
    scrape::Scrape,
    shared::Shared,
    ticket::{AckTicket, ChangeTicket, Ticket},
    types::{
        DrainPolicy, DrainReport, Holder, InheritedLease, Offer, ReceivedLease, Registration,
        RenewalRule, Stats,
    },
    work_limits,
};
use crate::batching::Cause;

/// Slots released under one lock when the sidecar stops.
const RELEASE_AT_ONCE: u32 = 1_024;

/// Tracks the receipt handles of this sidecar's clients. Cheap to clone.
#[derive(Clone)]
pub struct Receipts {
    shared: Arc<Shared>,
    changer: Arc<dyn Changer>,
}

impl Receipts {
    /// Starts a manager that renews and releases leases until `stop`. Spawns four tokio tasks.
    ///
    /// Stopping does not abort requests in flight; each ends within `request_timeout_ms`.
    #[must_use]
    pub fn start(policy: Policy, changer: Arc<dyn Changer>, stop: CancellationToken) -> Self {
        let shared = Arc::new(Shared::new(policy));
        changer.attach(Releaser(Arc::downgrade(&shared)));
        tokio::spawn(overload_log::run(shared.clone(), stop.clone()));
        tokio::spawn(outlived_log::run(shared.clone(), changer.clone(), stop.clone()));
        tokio::spawn(work_limits::run(shared.clone(), changer.clone(), stop.clone()));
        tokio::spawn(driver::run(shared.clone(), changer.clone(), stop));
        Self { shared, changer }
    }

    /// Replaces the policy.
    pub fn set_policy(&self, policy: Policy) {
        self.shared.with(|core, _| core.set_policy(policy));
    }

    /// Adds this manager's metrics to a registry.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
        registry.register_collector(Box::new(Scrape(self.shared.clone())));
    }

    /// Registers popped leases. Call this before writing the messages to the client.
    #[must_use = "what was returned must not be delivered"]
    pub fn register(
        &self,
        holder: Holder<'_>,
        rule: RenewalRule,
        received: Vec<ReceivedLease>,
    ) -> Registration {
        self.registering(holder, |core, now| core.register(now, holder, rule, &received))
    }

    /// Like [`Self::register`], but registers nothing unless [`Self::admits`] allows it.
    #[must_use = "messages that were not registered must be released"]
    pub fn register_offer(
        &self,
        holder: Holder<'_>,
        rule: RenewalRule,
        received: &[ReceivedLease],
        offer: Offer<'_>,
    ) -> Option<Registration> {
        self.registering(holder, |core, now| {
            if !core.admits(now, holder.client, offer) {
                return None;
            }
            let registered = core.register(now, holder, rule, received);
            if let Some(max) = offer.leases_max {
                core.limit_load(holder, received, max);
            }
            Some(registered)
        })
    }

    /// Counts leases whose duration their client has chosen, if [`Self::admits`] allows them.
    #[must_use = "messages that were not admitted must be released"]
    pub fn count_offer<'a>(
        &self,
        holder: Holder<'_>,
        handles: impl Iterator<Item = &'a ReceiptHandle>,
        invisible_ms: i64,
        offer: Offer<'_>,
    ) -> bool {
        self.shared.has_chosen.store(true, Ordering::Relaxed);
        self.shared.with(|core, now| {
            let is_admitted = core.admits(now, holder.client, offer);
            if is_admitted {
                core.count_chosen(now, holder, handles, invisible_ms, offer.leases_max);
            }
            is_admitted
        })
    }

    /// Records that a client wants its lease to end in `invisible_ms`, if it is only counted.
    pub fn extend_chosen(&self, holder: Holder<'_>, handle: &ReceiptHandle, invisible_ms: i64) {
        if self.shared.has_chosen.load(Ordering::Relaxed) {
            self.shared.with(|core, now| {
                core.extend_chosen(holder, handle, now.saturating_add(invisible_ms));
            });
        }
    }

    /// Records that a client has finished a job, if its lease is only counted.
    pub fn end_chosen(&self, holder: Holder<'_>, handle: &ReceiptHandle) {
        if self.shared.has_chosen.load(Ordering::Relaxed) {
            self.shared.with(|core, _| core.end_chosen(holder, handle));
        }
    }

    /// Returns whether a client may get these messages beside those from other brokers.
    #[must_use]
    pub fn admits(&self, client: &str, offer: Offer<'_>) -> bool {
        self.shared.with(|core, now| core.admits(now, client, offer))
    }

    /// Returns whether a client works on a suspect that limits its load.
    #[must_use]
    pub fn has_suspect(&self, client: &str) -> bool {
        self.shared.with(|core, now| core.has_suspect(now, client))
    }

    fn registering<T>(
        &self,
        holder: Holder<'_>,
        register: impl FnOnce(&mut ReceiptTable, i64) -> T,
    ) -> T {
        let limit_ms = self.changer.work_limit_ms(holder.group);
        let registered = self.shared.with(|core, now| {
            if let Some(limit_ms) = limit_ms {
                core.set_work_limit(holder.group, limit_ms);
            }
            register(core, now)
        });
        self.shared.notify_overload();
        registered
    }

    /// Returns the deliveries that have become due for confirmation, each list with its broker.
    #[must_use]
    pub fn take_confirmations(&self) -> Vec<(Arc<str>, ConfirmedDeliveries)> {
        self.shared.with(ReceiptTable::take_confirmations)
    }

    /// Starts renewing leases that another sidecar delivered.
    pub fn adopt_leases(&self, offered: &[AdoptableLease]) {
        let adopt =
            |lease: &&AdoptableLease| self.shared.with(|core, now| core.adopt_lease(now, lease));
        let leases = offered.iter().filter(adopt).count();
        if leases > 0 {
            tracing::info!(leases, "adopted leases that another sidecar delivered");
        }
        self.shared.notify_overload();
    }

    /// Tracks leases that another sidecar delivered with renewal off.
    pub(crate) fn inherit_leases(&self, client: &str, group: &str, leases: &[InheritedLease]) {
        for lease in leases {
            self.shared.with(|core, now| core.inherit_lease(now, client, group, lease));
        }
        self.shared.notify_overload();
    }

    /// Applies the list of a client's leases for which a broker was asked `age` ago.
    pub(crate) fn sync_leases(&self, names: (&str, &str), listed: &[SessionLease], age: Duration) {
        let age_ms = i64::try_from(age.as_millis() + 1).unwrap_or(i64::MAX);
        self.shared.with(|core, now| core.sync_leases(now, names, listed, now - age_ms));
        self.shared.notify_overload();
    }

    /// Stops renewing a session's leases, without releasing them.
    pub(crate) fn hand_over(&self, client: &str) {
        self.shared.with(|core, _| core.hand_over(client));
    }

    /// Returns a ticket with the delivery's newest handle, or with `client_handle` if it is
    /// untracked.
    ///
    /// Waits, at most `request_timeout_ms`, only for a renewal at a broker that replaces handles.
    /// If the ticket is dropped, the manager sends the ack itself.
    pub async fn resolve_for_ack(
        &self,
        holder: Holder<'_>,
        client_handle: ReceiptHandle,
    ) -> AckTicket {
        AckTicket::new(self.resolve_as(holder, client_handle, Intent::Finish, Some(NEVER)).await)
    }

    /// Like [`Self::resolve_for_ack`], but waits for any renewal, so that the broker applies the
    /// change last.
    pub async fn resolve_for_change(
        &self,
        holder: Holder<'_>,
        client_handle: ReceiptHandle,
        invisible_ms: i64,
    ) -> ChangeTicket {
        let ticket = self.resolve(holder, client_handle, Intent::Change).await;
        ChangeTicket::new(ticket, self.shared.now(), invisible_ms)
    }

    /// Like [`Self::resolve_for_change`], for a nack with a delay of `invisible_ms`.
    ///
    /// Even if the call fails or the ticket is dropped, renewal stops and the manager retries the
    /// nack.
    pub async fn resolve_for_nack(
        &self,
        holder: Holder<'_>,
        client_handle: ReceiptHandle,
        invisible_ms: i64,
    ) -> ChangeTicket {
        let visible_at = self.shared.now().saturating_add(invisible_ms);
        let ticket = self.resolve_as(holder, client_handle, Intent::Change, Some(visible_at)).await;
        ChangeTicket::new(ticket, self.shared.now(), invisible_ms)
    }

    /// Takes over a nack with a delay of `invisible_ms` from a call that was rejected.
    pub fn nack(&self, holder: Holder<'_>, client_handle: &ReceiptHandle, invisible_ms: i64) {
        let visible_at = |now: i64| now.saturating_add(invisible_ms);
        self.shared.with(|core, now| {
            core.nack_found(now, holder, Lookup::Handle(client_handle), visible_at(now))
        });
    }

    /// Makes the retries of a delivery's nack count no attempt, if `cause` does not.
    pub fn set_nack_cause(&self, holder: Holder<'_>, handle: &ReceiptHandle, cause: Cause) {
        if cause.suspends() {
            self.shared.with(|core, _| core.set_nack_cause(holder, Lookup::Handle(handle), cause));
        }
    }

    /// Takes over a nack that did not reach the broker, if its lease is not tracked here.
    pub fn adopt_nack(&self, holder: Holder<'_>, handle: &ReceiptHandle, invisible_ms: i64) {
        self.shared.with(|core, now| {
            core.adopt_nack(now, holder, handle, now.saturating_add(invisible_ms))
        });
    }

    /// Like [`Self::resolve_for_ack`], but a dropped ticket leaves the lease as it was.
    pub async fn resolve_for_forward(
        &self,
        holder: Holder<'_>,
        client_handle: ReceiptHandle,
    ) -> AckTicket {
        AckTicket::new(self.resolve(holder, client_handle, Intent::Finish).await)
    }

    /// Returns the topics and handles of the messages that a client has neither acked nor nacked.
    #[must_use]
    pub fn unfinished(&self, client: &str) -> Vec<(Arc<str>, ReceiptHandle)> {
        self.shared.read(|core, _| core.unfinished_handles(client))
    }

    /// Returns whether a client has more than one unfinished message.
    #[must_use]
    pub fn has_several(&self, client: &str) -> bool {
        self.shared
            .read(|core, now| core.has_several(client) || core.has_several_chosen(now, client))
    }

    /// Returns the number of earlier deliveries, or `None` if the lease is untracked.
    #[must_use]
    pub fn earlier_deliveries(&self, holder: Holder<'_>, handle: &ReceiptHandle) -> Option<i32> {
        self.shared.read(|core, _| core.earlier_deliveries(holder, Lookup::Handle(handle)))
    }

    /// Releases messages that could not be written to the client, whether registered or not.
    pub fn release_undelivered(
        &self,
        holder: Holder<'_>,
        rule: RenewalRule,
        handles: Vec<ReceiptHandle>,
    ) {
        self.shared.with(|core, now| core.release_undelivered(now, holder, rule, handles));
    }

    /// Releases messages that a client cannot read, as if it had nacked them for `delay_ms`.
    pub fn release_with_backoff(
        &self,
        holder: Holder<'_>,
        rule: RenewalRule,
        handles: Vec<ReceiptHandle>,
        delay_ms: i64,
    ) {
        self.shared.with(|core, now| {
            core.release_with_backoff(now, holder, rule, handles, now.saturating_add(delay_ms));
        });
    }

    /// Stops renewing a lost client's leases, in one group or all groups, and releases them.
    ///
    /// Leases registered for it later are released too, until [`Self::client_returned`] or for
    /// [`Policy::remember_gone_ms`].
    pub fn client_lost(&self, client: &str, group: Option<&str>) {
        self.shared.with(|core, now| core.client_lost(now, client, group));
    }

    /// Releases the leases of a client that has stopped cleanly, without counting an attempt.
    pub fn client_stopped(&self, client: &str) {
        self.shared.with(|core, now| {
            core.record_stop(client);
            core.client_lost(now, client, None);
        });
    }

    /// Releases the leases of a client that died, but keeps those on `brokers`.
    ///
    /// Those brokers have not yet reported whether the client moved to another sidecar.
    pub fn client_lost_except(&self, client: &str, brokers: &[Arc<str>]) {
        self.shared.with(|core, now| {
            core.record_death(client);
            core.client_lost_except(now, client, None, brokers);
        });
    }

    /// Makes the leases of a client that is certainly dead visible as soon as they are released.
    pub(crate) fn skip_release_delay(&self, client: &str) {
        self.shared.with(|core, _| core.skip_release_delay(client));
    }

    /// Marks a client as present and resumes renewing its unreleased leases. Call it on every
    /// registration.
    pub fn client_returned(&self, client: &str) {
        self.shared.with(|core, now| core.client_returned(now, client));
    }

    /// Waits up to `limit` for clients to finish all their messages. Renewals and acks continue,
    /// but adoption ends.
    pub async fn wait_for_clients(&self, limit: Duration) {
        self.shared.with(|core, _| core.stop_adopting());
        self.wait_until(limit, |core| !core.has_awaited_leases()).await;
    }

    /// Stops renewing and waits up to `limit` until all leases are released or left to expire.
    ///
    /// Acks and changes keep working, during the drain and after it.
    pub async fn drain(&self, policy: DrainPolicy, limit: Duration) -> DrainReport {
        let until = Instant::now() + limit;
        let before = self.shared.with(|core, _| {
            core.drain(policy);
            core.counters().dropped(DropReason::Released)
        });
        let mut next = (policy == DrainPolicy::Release).then_some(0);
        while let Some(from) = next {
            next = self.shared.with(|core, now| core.release(now, from, RELEASE_AT_ONCE));
            tokio::task::yield_now().await;
        }
        self.wait_until(until.saturating_duration_since(Instant::now()), |core| {
            is_drained(policy, &core.stats())
        })
        .await;
        self.shared.read(|core, _| DrainReport {
            returned: core.counters().dropped(DropReason::Released).saturating_sub(before),
            left: core.stats().tracked,
        })
    }

    /// Returns the current counts.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared.read(|core, _| core.stats())
    }

    /// Waits up to `limit` for a condition on the table.
    async fn wait_until(&self, limit: Duration, is_done: impl Fn(&ReceiptTable) -> bool) {
        let until = Instant::now() + limit;
        loop {
            let mut progress = std::pin::pin!(self.shared.progress.notified());
            progress.as_mut().enable();
            // `with` would wake this very loop.
            if self.shared.read(|core, _| is_done(core))
                || timeout_at(until, progress).await.is_err()
            {
                return;
            }
        }
    }

    async fn resolve(
        &self,
        holder: Holder<'_>,
        client_handle: ReceiptHandle,
        intent: Intent,
    ) -> Ticket {
        self.resolve_as(holder, client_handle, intent, None).await
    }

    /// `nack` is the time at which the message should become visible, if the call gives it up.
    async fn resolve_as(
        &self,
        holder: Holder<'_>,
        client_handle: ReceiptHandle,
        intent: Intent,
        nack: Option<i64>,
    ) -> Ticket {
        let Some((mut operation, mut wait)) = self.shared.begin(holder, &client_handle, intent)
        else {
            if intent == Intent::Finish || nack.is_some() {
                let pop_time = client_handle.pop_time;
                self.shared.with(|core, now| core.record_untracked_end(now, holder, pop_time));
            }
            return Ticket::of_unknown(client_handle);
        };
        // An inherited lease is tracked without its log position, which a forward needs.
        let position = client_handle.commit_log_offset;
        let id = operation.id;
        // Create the ticket before waiting, so that cancelling the call unblocks the handle.
        let mut ticket = Ticket::waiting(self.shared.clone(), operation.clone(), nack);
        while let Some(wakeup) = wait {
            ticket.handle = wakeup.await.unwrap_or(operation.handle);
            let Some(again) = self.shared.resume(id, intent) else {
                ticket.release();
                return ticket;
            };
            (operation, wait) = again;
        }
        operation.handle.commit_log_offset = operation.handle.commit_log_offset.or(position);
        ticket.enter(intent, operation.handle);
        ticket
    }
}

fn is_drained(policy: DrainPolicy, stats: &Stats) -> bool {
    match policy {
        DrainPolicy::Release => stats.tracked == stats.let_go,
        DrainPolicy::LeaveToLease => stats.in_flight == 0 && stats.returning == 0,
    }
}
