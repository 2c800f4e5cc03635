//! The clients of this sidecar: their settings, their telemetry streams, and whether they are still there.

mod liveness;
mod registry;
mod settings;
mod unconfigured;

use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use waybill_ops::{clock::Clock, config::Live};
use waybill_protocol::grpc::v2::{Resource, Settings, TelemetryCommand};

use self::liveness::LivenessReporter;
pub use self::liveness::{LivenessAnswer, Vouch, LivenessReport};
use self::registry::{DepartedClient, ClientTimeouts, Registry};
pub use self::registry::{RegistryFull, Profile};
pub(crate) use self::settings::{
    carry_over, command as settings_command, is_fifo, max_attempts, merge,
};
use self::unconfigured::{Call, UnconfiguredClients};
use crate::config::Config;
use crate::limits;
use crate::receipts::Receipts;
use crate::serve::Link;

/// What sends commands to a client's telemetry stream.
pub type CommandSender = mpsc::Sender<Result<TelemetryCommand, tonic::Status>>;

/// The clients that are known. Cheap to clone.
#[derive(Clone)]
pub struct Sessions {
    inner: Arc<Inner>,
}

struct Inner {
    registry: Mutex<Registry<CommandSender>>,
    unconfigured: Mutex<UnconfiguredClients>,
    /// Clients that are not here any more but hold something from brokers that have not said whether they are at another
    /// sidecar. They are no more than the messages that are kept.
    undecided: Mutex<HashMap<String, PendingDeparture>>,
    receipts: Receipts,
    config: Arc<Live<Config>>,
    clock: Arc<dyn Clock>,
    streams: AtomicU64,
    /// Rings when a client has sent settings.
    registered: Notify,
    /// Rings when producers may have come or gone.
    producers: Notify,
    liveness: LivenessReporter,
}

/// What is open about a client that went away.
#[derive(Clone, Debug)]
struct PendingDeparture {
    /// They have not said whether it is at another sidecar.
    brokers: Vec<Arc<str>>,
    /// It is only silent.
    silent: bool,
}

impl Sessions {
    /// Knows nobody yet. [`Sessions::run`] must run for departures to be seen, and for brokers to be told who is alive.
    #[must_use]
    pub fn new(
        receipts: Receipts,
        vouch: Arc<dyn Vouch>,
        config: Arc<Live<Config>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (registry, unconfigured, undecided) =
            (Mutex::default(), Mutex::default(), Mutex::default());
        let (streams, liveness) = (AtomicU64::new(0), LivenessReporter::new(vouch));
        let (registered, producers) = (Notify::new(), Notify::new());
        Self {
            inner: Arc::new(Inner {
                registry,
                unconfigured,
                undecided,
                receipts,
                config,
                clock,
                streams,
                registered,
                producers,
                liveness,
            }),
        }
    }

    /// A number for a new telemetry stream.
    #[must_use]
    pub fn next_stream(&self) -> u64 {
        self.inner.streams.fetch_add(1, Ordering::Relaxed)
    }

    /// The client sent settings over that telemetry stream.
    ///
    /// # Errors
    /// There are too many clients.
    pub fn register(
        &self,
        client_id: &str,
        profile: Profile,
        stream: u64,
        sender: CommandSender,
    ) -> Result<(), RegistryFull> {
        let now_ms = self.inner.clock.steady_ms();
        let consumes = profile.group.is_some();
        self.inner.registry.lock().register(now_ms, client_id, profile, (stream, sender))?;
        self.inner.unconfigured.lock().forget(client_id);
        self.inner.receipts.client_returned(client_id);
        if consumes {
            self.inner.liveness.arrived(client_id);
        } else {
            self.inner.producers.notify_one();
        }
        self.inner.registered.notify_waiters();
        Ok(())
    }

    /// What is known of the client as soon as it has sent settings; nothing if it has not after `limit`.
    pub async fn profile_within(&self, client_id: &str, limit: Duration) -> Option<Profile> {
        let known = async {
            loop {
                let mut registered = pin!(self.inner.registered.notified());
                // From here on no registration is missed.
                registered.as_mut().enable();
                if let Some(profile) = self.profile(client_id) {
                    return profile;
                }
                registered.await;
            }
        };
        tokio::time::timeout(limit, known).await.ok()
    }

    /// The telemetry stream with that number closed.
    pub fn stream_closed(&self, client_id: &str, stream: u64) {
        self.inner.registry.lock().stream_closed(self.inner.clock.steady_ms(), client_id, stream);
    }

    /// The client called; every call is a sign of life.
    pub fn record_activity(&self, client_id: &str) {
        self.record_activity_on(client_id, None);
    }

    /// The same; how that connection ends says later whether the client is gone or only silent.
    pub fn record_activity_on(&self, client_id: &str, link: Option<&Arc<Link>>) {
        let back = self.inner.registry.lock().record_activity(self.inner.clock.steady_ms(), client_id, link);
        if back {
            self.inner.receipts.client_returned(client_id);
            self.inner.liveness.arrived(client_id);
        }
    }

    /// A consumer that sent no settings called. It may hold messages of another sidecar, so brokers are told that it is alive.
    /// True when it has been calling for so long that it is not about to send settings.
    pub fn record_unconfigured(&self, client_id: &str) -> bool {
        let now_ms = self.inner.clock.steady_ms();
        match self.inner.unconfigured.lock().record_activity(now_ms, client_id) {
            Call::Since(first_ms) => {
                now_ms.saturating_sub(first_ms) >= limits::IMPLICIT_SETTINGS_AFTER_MS
            }
            Call::First => {
                self.inner.liveness.arrived(client_id);
                false
            }
            Call::Late => false,
        }
    }

    /// The client is known from now on by what its calls say, as if it had sent settings.
    ///
    /// # Errors
    /// There are too many clients.
    pub fn adopt(&self, client_id: &str, profile: Profile) -> Result<(), RegistryFull> {
        self.inner.registry.lock().adopt(self.inner.clock.steady_ms(), client_id, profile)?;
        self.inner.unconfigured.lock().forget(client_id);
        // It may have been thought gone a moment ago.
        self.inner.receipts.client_returned(client_id);
        Ok(())
    }

    /// A call of the client waits until the guard is dropped.
    #[must_use]
    pub fn waiting_call(&self, client_id: &str) -> WaitingCall {
        self.inner.registry.lock().call_began(client_id);
        WaitingCall { sessions: self.clone(), client_id: client_id.to_owned() }
    }

    /// What is known of the client; nothing before it has sent settings.
    #[must_use]
    pub fn profile(&self, client_id: &str) -> Option<Profile> {
        self.inner.registry.lock().profile(client_id)
    }

    /// The settings of the client have changed on the server's side; the client is told if it can be. It never waits: a
    /// client that does not read its stream learns of it at its next own settings.
    pub fn settings_changed(&self, client_id: &str, merged: Arc<Settings>) {
        let mut registry = self.inner.registry.lock();
        if let Some(sender) = registry.update_settings(client_id, merged.clone())
            && sender.try_send(Ok(settings_command(&merged))).is_err()
        {
            tracing::debug!(client_id, "the client does not read its telemetry stream");
        }
    }

    /// The client says goodbye: it is forgotten and what it holds is given back. False if nobody knew it.
    pub fn terminate(&self, client_id: &str) -> bool {
        // First, so that a call that finds no profile any more is known to be late.
        let client_without_settings = self.inner.unconfigured.lock().terminate(self.inner.clock.steady_ms(), client_id);
        let known = self.inner.registry.lock().terminate(client_id);
        if known {
            self.inner.producers.notify_one();
            self.inner.receipts.client_lost(client_id, None);
            self.restore_if_present(client_id);
        }
        if known || client_without_settings {
            self.inner.liveness.left(client_id);
        }
        known || client_without_settings
    }

    /// The topics that producers here publish to.
    #[must_use]
    pub fn published(&self) -> BTreeSet<String> {
        self.inner.registry.lock().published()
    }

    /// Some of the producers of a topic that can be told something, and how each calls the topic.
    #[must_use]
    pub fn producers_of(&self, topic: &str) -> Vec<(Resource, CommandSender)> {
        self.inner.registry.lock().producers_of(topic)
    }

    /// Until producers may have come or gone.
    pub async fn producers_changed(&self) {
        self.inner.producers.notified().await;
    }

    /// How many clients are known.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.registry.lock().len()
    }

    /// Whether nobody is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Looks for clients that have left, once. What they hold is given back, unless they are alive at another sidecar.
    pub async fn sweep(&self) {
        let timeouts = ClientTimeouts {
            stream_closed_ms: limits::STREAM_CLOSED_GRACE_MS,
            streamless_ms: limits::STREAMLESS_GRACE_MS,
            expired_ms: self.inner.config.get().channel_expired_timeout_ms,
        };
        self.inner.unconfigured.lock().sweep(self.inner.clock.steady_ms());
        let departures = self.inner.registry.lock().sweep(self.inner.clock.steady_ms(), timeouts);
        if !departures.is_empty() {
            self.release_departed(departures).await;
        }
    }

    async fn release_departed(&self, departures: Vec<DepartedClient>) {
        let consumers = departures.iter().filter(|departure| departure.consumes);
        let answer =
            self.query_brokers(consumers.map(|departure| (&*departure.client_id, departure.silent))).await;
        for DepartedClient { client_id, forgotten, silent, .. } in departures {
            let undecided = PendingDeparture { brokers: answer.silent.clone(), silent };
            if self.resolve_departure(&client_id, &answer, undecided) {
                tracing::info!(client_id, forgotten, silent, "the client has left");
            }
        }
    }

    /// What brokers know of these clients, which went away from here; whether each is only silent.
    async fn query_brokers(&self, clients: impl Iterator<Item = (&str, bool)>) -> LivenessAnswer {
        let (silent, gone): (Vec<_>, Vec<_>) = clients.partition(|(_, silent)| *silent);
        if silent.is_empty() && gone.is_empty() {
            return LivenessAnswer::default();
        }
        let names = |clients: Vec<(&str, bool)>| {
            clients.into_iter().map(|(client, _)| client.to_owned()).collect()
        };
        self.inner.liveness.query_brokers(names(gone), names(silent)).await
    }

    /// [`Sessions::sweep`], but where the last look is much longer ago than it can be, the process or its machine stood still: in that time
    /// nobody was silent.
    async fn scan(&self, scanned_ms: &AtomicI64) {
        let now_ms = self.inner.clock.steady_ms();
        let gap_ms = now_ms.saturating_sub(scanned_ms.load(Ordering::Relaxed));
        if gap_ms >= limits::STALL_THRESHOLD_MS {
            tracing::warn!(gap_ms, "this process stood still, no client is taken for silent");
            self.inner.registry.lock().discount_stall(now_ms, gap_ms);
        }
        self.sweep().await;
        // Not before: brokers that do not answer make a sweep long.
        scanned_ms.store(self.inner.clock.steady_ms(), Ordering::Relaxed);
    }

    /// Decides what becomes of a client that went away; brokers that did not say whether it is at another sidecar are asked again if they
    /// have messages of it. True if the client has left, as far as the others know.
    fn resolve_departure(&self, client_id: &str, answer: &LivenessAnswer, open: PendingDeparture) -> bool {
        let mut undecided = self.inner.undecided.lock();
        undecided.remove(client_id);
        if answer.elsewhere.contains(client_id) {
            // It may still acknowledge what it got here; its leases are kept alive until the broker says otherwise.
            tracing::info!(client_id, "the client is at another sidecar now");
            return false;
        }
        if self.inner.registry.lock().is_present(client_id) {
            return false;
        }
        if self.inner.receipts.client_lost_except(client_id, &open.brokers) > 0 {
            undecided.insert(client_id.to_owned(), open);
        }
        self.restore_if_present(client_id);
        true
    }

    /// A client that came back in the very moment in which it was taken for gone: its own word was perhaps heard first.
    fn restore_if_present(&self, client_id: &str) {
        if self.inner.registry.lock().is_present(client_id) {
            self.inner.receipts.client_returned(client_id);
        }
    }

    /// Asks once more about clients of which a broker has not said whether they are at another sidecar.
    pub async fn recheck_undecided(&self) {
        let asked = self.inner.undecided.lock().clone();
        if asked.is_empty() {
            return;
        }
        let answer =
            self.query_brokers(asked.iter().map(|(client_id, open)| (&**client_id, open.silent))).await;
        for (client_id, mut open) in asked {
            open.brokers.retain(|broker| answer.silent.contains(broker));
            self.resolve_departure(&client_id, &answer, open);
        }
    }

    /// Looks for clients that have left, and tells brokers who is here, until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let present = || {
            let mut present = self.inner.registry.lock().consumers();
            present.extend(self.inner.unconfigured.lock().names().cloned());
            present
        };
        // Apart, so that a broker that does not answer holds up nobody who has just left.
        let scanned_ms = AtomicI64::new(self.inner.clock.steady_ms());
        let departures = every_scan(&stop, || self.scan(&scanned_ms));
        let undecided = every_scan(&stop, || self.recheck_undecided());
        tokio::join!(departures, undecided, self.inner.liveness.run(present, stop.clone()));
    }
}

/// Does something again and again until `stop`.
async fn every_scan<F: Future<Output = ()>>(stop: &CancellationToken, what: impl Fn() -> F) {
    let mut ticks = tokio::time::interval(Duration::from_millis(limits::DEPARTURE_SCAN_MS));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _tick = ticks.tick() => what().await,
        }
    }
}

/// The client is there as long as this lives.
pub struct WaitingCall {
    sessions: Sessions,
    client_id: String,
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        let inner = &self.sessions.inner;
        inner.registry.lock().call_ended(inner.clock.steady_ms(), &self.client_id);
    }
}

#[cfg(test)]
mod tests;
