//! Tracks this sidecar's clients: their profiles and liveness.
//!
//! A client may keep a stream open, such as gRPC's telemetry. Its end is a sign of departure.

mod ignored;
mod members;
mod profile;
mod report;
mod reporter;
mod table;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use waybill_ops::{clock::Clock, config::Live};
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::remoting::Slots;

use self::ignored::IgnoredDeliveries;
pub use self::ignored::WrittenMessage;
pub use self::members::SlotUsage;
pub(crate) use self::members::{ClientKind, MemberTerms, Members, OpenReceive};
pub use self::profile::{AdapterState, GroupRules, Profile};
pub use self::report::{LivenessAnswer, LivenessReport, Vouch};
pub use self::table::RegistryFull;
use self::table::{ClientTable, DepartedClient, UnconfiguredCall};
use crate::config::Config;
use crate::limits;
use crate::link::Link;
use crate::receipts::Receipts;

/// The registered clients. Cheap to clone.
#[derive(Clone)]
pub struct Sessions {
    inner: Arc<Inner>,
}

struct Inner {
    /// Locked before `receipts`, which therefore agrees with it on who is lost.
    table: Mutex<ClientTable<AdapterState>>,
    /// Locked after `table`.
    ignored: Mutex<IgnoredDeliveries>,
    /// Locked after `table`.
    members: Members,
    vouch: Arc<dyn Vouch>,
    receipts: Receipts,
    config: Arc<Live<Config>>,
    clock: Arc<dyn Clock>,
    streams: AtomicU64,
    /// Signals that a client has sent settings.
    registered: Notify,
    /// Signals that the set of producers may have changed.
    producers: Notify,
    /// Signals that the table has news for the brokers.
    changed: watch::Sender<()>,
    /// Signals that a report is sent, which is the time to look for new brokers.
    reported: Notify,
}

impl Sessions {
    /// Creates an empty table. [`Sessions::run`] detects departures and reports liveness.
    #[must_use]
    pub fn new(
        receipts: Receipts,
        vouch: Arc<dyn Vouch>,
        config: Arc<Live<Config>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let inner = Inner {
            table: Mutex::default(),
            ignored: Mutex::default(),
            members: Members::new(Arc::clone(&clock)),
            vouch,
            receipts,
            config,
            clock,
            streams: AtomicU64::new(0),
            registered: Notify::new(),
            producers: Notify::new(),
            changed: watch::Sender::new(()),
            reported: Notify::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the consumers of all protocols, registered or not.
    pub(crate) fn members(&self) -> &Members {
        &self.inner.members
    }

    /// Returns a unique number for a new telemetry stream.
    #[must_use]
    pub fn next_stream(&self) -> u64 {
        self.inner.streams.fetch_add(1, Ordering::Relaxed)
    }

    /// Registers a client that sent settings over this telemetry stream.
    ///
    /// # Errors
    /// There are too many clients.
    pub fn register(
        &self,
        client_id: &str,
        mut profile: Profile,
        stream: u64,
        sender: AdapterState,
    ) -> Result<(), RegistryFull> {
        // A sidecar that pings later is meant to bear longer silences.
        let ping_ms = self.inner.config.get().grpc_client_idle_time_ms;
        profile.silence_ms.take_if(|ms| i64::from(*ms) < ping_ms);
        let consumes = profile.group.is_some();
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        table.register(now_ms, client_id, profile, Some((stream, sender)))?;
        self.arrived(&table, client_id);
        if !consumes {
            self.inner.producers.notify_one();
        }
        self.inner.registered.notify_waiters();
        Ok(())
    }

    /// Records a stream of a worker's session. Only the first is news to the brokers.
    pub(crate) fn open_stream(
        &self,
        client_id: &str,
        profile: Profile,
        link: &Arc<Link>,
    ) -> Result<(), RegistryFull> {
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        if !table.session_opened(client_id, link) {
            table.register(now_ms, client_id, profile, None)?;
            table.session_opened(client_id, link);
            self.arrived(&table, client_id);
        }
        Ok(())
    }

    /// Records the end of such a stream.
    pub(crate) fn close_stream(&self, client_id: &str) {
        self.inner.table.lock().session_closed(self.inner.clock.steady_ms(), client_id);
    }

    /// Reports at once a consumer whose stream has just closed with its process.
    pub(crate) fn record_death(&self, client_id: &str) {
        let mut table = self.inner.table.lock();
        if !table.record_death(self.inner.clock.steady_ms(), client_id) {
            return;
        }
        let has_brokers = !table.brokers().is_empty();
        drop(table);
        tracing::debug!(client_id, "the client's process has ended");
        self.inner.changed.send_replace(());
        if !has_brokers {
            self.release(client_id, None);
        }
    }

    /// Passes on a client's arrival or return.
    fn arrived(&self, table: &ClientTable<AdapterState>, client_id: &str) {
        if let Some(Profile { group: Some(group), subscribed, concurrency, .. }) =
            &table.profile(client_id)
        {
            // Its first receive adds the group's setting.
            let slots = concurrency.map_or(Slots::Unlimited, |it| Slots::Exact(it.into()));
            let terms = MemberTerms { client: client_id, group, subscribed, slots };
            self.inner.members.join(ClientKind::Session, terms);
        }
        self.inner.receipts.client_returned(client_id);
        self.inner.changed.send_replace(());
    }

    /// Waits up to `limit` for a client to send settings and returns its profile.
    pub async fn profile_within(&self, client_id: &str, limit: Duration) -> Option<Profile> {
        let known = async {
            loop {
                let mut registered = pin!(self.inner.registered.notified());
                // Subscribe before checking, so that no registration is missed.
                registered.as_mut().enable();
                if let Some(profile) = self.profile(client_id) {
                    return profile;
                }
                registered.await;
            }
        };
        tokio::time::timeout(limit, known).await.ok()
    }

    /// Records that a telemetry stream closed.
    pub fn stream_closed(&self, client_id: &str, stream: u64) {
        self.inner.table.lock().stream_closed(self.inner.clock.steady_ms(), client_id, stream);
    }

    /// Records a call as a sign of life.
    pub fn record_activity(&self, client_id: &str) {
        self.record_activity_on(client_id, None);
    }

    /// Records a call and its connection, whose fate later distinguishes a dead client from a quiet
    /// one.
    pub fn record_activity_on(&self, client_id: &str, link: Option<&Arc<Link>>) {
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        if table.record_activity(now_ms, client_id, link) {
            self.arrived(&table, client_id);
        }
    }

    /// Records a call from a consumer without settings. Returns true once they should be inferred.
    ///
    /// The consumer may have leases from another sidecar, so this one vouches for it at once.
    pub fn record_unconfigured(
        &self,
        client_id: &str,
        group: &str,
        link: Option<&Arc<Link>>,
    ) -> bool {
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        match table.record_unconfigured(now_ms, client_id, group, link) {
            UnconfiguredCall::Since(first_ms) => {
                now_ms.saturating_sub(first_ms) >= limits::IMPLICIT_SETTINGS_AFTER_MS
            }
            UnconfiguredCall::First => {
                self.arrived(&table, client_id);
                false
            }
            UnconfiguredCall::Late => false,
        }
    }

    /// Registers a client with settings inferred from its calls.
    ///
    /// # Errors
    /// There are too many clients.
    pub fn register_inferred(&self, client_id: &str, profile: Profile) -> Result<(), RegistryFull> {
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        table.register(now_ms, client_id, profile, None)?;
        self.arrived(&table, client_id);
        Ok(())
    }

    /// Vouches for a present consumer now, instead of with the next periodic report.
    pub fn vouch_now(&self, client_id: &str) {
        self.inner.table.lock().vouch_again(client_id);
        self.inner.changed.send_replace(());
    }

    /// Records messages for a client that discards them if it is stopping.
    pub fn watch_delivery(&self, client_id: &str, messages: Vec<WrittenMessage>) {
        self.inner.ignored.lock().written(self.inner.clock.steady_ms(), client_id, messages);
    }

    /// Records that such a client has asked for its assignments.
    pub fn record_assignment(&self, client_id: &str) {
        self.inner.ignored.lock().assigned(self.inner.clock.steady_ms(), client_id);
    }

    /// Records another call that such a client does not make while it is stopping.
    pub fn record_running(&self, client_id: &str) {
        self.inner.ignored.lock().is_running(client_id);
    }

    /// Records such a client's heartbeat.
    pub fn record_heartbeat(&self, client_id: &str) {
        let may_be_stopping = self.inner.ignored.lock().heartbeat(client_id);
        if may_be_stopping {
            // The brokers' answers tell whether its other calls go to another sidecar.
            self.vouch_now(client_id);
        }
    }

    /// Keeps a client alive for a long poll, until the guard is dropped.
    #[must_use]
    pub fn waiting_call(&self, client_id: &str) -> WaitingCall {
        self.inner.table.lock().call_began(client_id);
        WaitingCall { sessions: self.clone(), client_id: client_id.to_owned() }
    }

    /// Returns a client's profile, or `None` before it has sent settings.
    #[must_use]
    pub fn profile(&self, client_id: &str) -> Option<Profile> {
        self.inner.table.lock().profile(client_id)
    }

    /// Changes a registered client's profile. `change` also gets its stream, and must not block.
    pub(crate) fn update_profile(
        &self,
        client_id: &str,
        change: impl FnOnce(&mut Profile, Option<&AdapterState>),
    ) {
        self.inner.table.lock().update_profile(client_id, change);
    }

    /// Returns the sender of a client's open stream.
    pub(crate) fn sender(&self, client_id: &str) -> Option<AdapterState> {
        self.inner.table.lock().sender(client_id).cloned()
    }

    /// Removes a terminating client and releases its leases. Returns false if it was unknown.
    pub fn terminate(&self, client_id: &str) -> bool {
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        let known = table.terminate(now_ms, client_id);
        if known {
            self.inner.members.leave(client_id);
            self.inner.producers.notify_one();
            self.inner.receipts.client_stopped(client_id);
            self.inner.changed.send_replace(());
        }
        known
    }

    /// Returns the topics that this sidecar's producers publish to.
    #[must_use]
    pub fn published(&self) -> BTreeSet<String> {
        self.inner.table.lock().published()
    }

    /// Returns some reachable producers of a topic, each with the sender of its stream.
    #[must_use]
    pub fn producers_of(&self, topic: &str) -> Vec<(Profile, AdapterState)> {
        self.inner.table.lock().producers_of(topic)
    }

    /// Waits until the set of producers may have changed.
    pub async fn producers_changed(&self) {
        self.inner.producers.notified().await;
    }

    /// Returns the number of registered clients.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.table.lock().len()
    }

    /// Returns whether no client is registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether any consumer has an open connection.
    pub(crate) fn has_connected_consumer(&self) -> bool {
        self.inner.members.has_remoting_client() || self.inner.table.lock().has_connected_consumer()
    }

    /// Finds departed clients. The leases of consumers are released as the brokers answer.
    pub fn sweep(&self) {
        let expired_ms = self.inner.config.get().channel_expired_timeout_ms;
        let (now_ms, mut table) = (self.inner.clock.steady_ms(), self.inner.table.lock());
        let (departures, has_brokers) =
            (table.sweep(now_ms, expired_ms), !table.brokers().is_empty());
        // A session may still receive here, and stays a member until it is known to be dead.
        departures
            .iter()
            .filter(|it| !is_session(&it.client_id))
            .for_each(|departed| self.inner.members.leave(&departed.client_id));
        drop(table);
        self.inner.ignored.lock().sweep(now_ms);
        for DepartedClient { client_id, forgotten, consumes, silent } in departures {
            tracing::debug!(client_id, forgotten, silent, "the client has stopped calling");
            self.inner.changed.send_replace(());
            if !(consumes && has_brokers) {
                self.release(&client_id, None);
            }
        }
    }

    /// Runs [`Sessions::sweep`], without counting a stall of this process as client inactivity.
    fn scan(&self, scanned_ms: &AtomicI64) {
        let now_ms = self.inner.clock.steady_ms();
        let gap_ms = now_ms.saturating_sub(scanned_ms.swap(now_ms, Ordering::Relaxed));
        if gap_ms >= limits::STALL_THRESHOLD_MS {
            tracing::warn!(gap_ms, "sidecar stalled; the gap does not count as client inactivity");
        }
        if gap_ms >= limits::SHORT_STALL_MS {
            self.inner.table.lock().discount_stall(now_ms, gap_ms);
        }
        self.sweep();
    }

    /// Detects departures, reports liveness and deliveries, and adopts leases until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let Inner { vouch, receipts, clock, .. } = &*self.inner;
        let scanned_ms = AtomicI64::new(clock.steady_ms());
        let scan = Duration::from_millis(limits::DEPARTURE_SCAN_MS);
        let confirm = || vouch.confirm(receipts.take_confirmations());
        tokio::select! {
            () = stop.cancelled() => {}
            () = every(scan, || async { self.scan(&scanned_ms) }) => {}
            () = every(limits::CONFIRM_PERIOD, confirm) => {}
            () = self.sample_members() => {}
            () = self.report() => {}
        }
    }
}

/// Runs an action periodically, until it is dropped.
async fn every<F: Future<Output = ()>>(period: Duration, action: impl Fn() -> F) {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        action().await;
    }
}

/// Keeps a client alive until dropped.
pub struct WaitingCall {
    sessions: Sessions,
    client_id: String,
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        let inner = &self.sessions.inner;
        inner.table.lock().call_ended(inner.clock.steady_ms(), &self.client_id);
    }
}

#[cfg(test)]
mod tests;
