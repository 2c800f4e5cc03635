//! One stay of a log in this process: one task claims, serves and seals it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};
use waybill_net::listen::listen;
use waybill_protocol::remoting::{HostedLog, LogState};

use super::decide::PeerEvent;
use super::port::Port;
use super::state::{Reason, STALL, stats};
use super::{Host, HostError, objects};
use crate::Broker;
use crate::config::BrokerConfig;
use crate::core::store_options;
use waybill_store::{Admit, ObjectOptions, Options, Store, StoreError};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for the put that confirms a stay.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses before reopening a failed cache. They outgrow `takeoverAfter`, so that a peer with a
/// working disk gets the log.
const REOPEN_PAUSE_MIN: Duration = Duration::from_millis(500);
const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone)]
enum Phase {
    Opening,
    Serving(Arc<Broker>),
    Closing(Arc<Broker>),
    /// Has the last epoch if the log was released.
    Ended(Result<u64, HostError>),
}

pub(super) struct Tenure {
    pub(super) name: String,
    reason: Reason,
    since_ms: i64,
    phase: watch::Sender<Phase>,
    pub(super) requests: TaskTracker,
    /// Closes the connections that have used the log, by their number.
    pub(super) connections: Mutex<HashMap<u64, CancellationToken>>,
    /// Ends the stay. Also cancelled when it ends for another reason.
    pub(super) release: CancellationToken,
    /// Cancelled when the port and the directory are free for the next stay.
    pub(super) removed: CancellationToken,
}

fn failed(error: impl std::fmt::Display) -> HostError {
    HostError::Failed(error.to_string())
}

fn interrupted() -> HostError {
    HostError::Unavailable("the log was released while it opened; retry".into())
}

impl Tenure {
    pub(super) fn begin(
        host: &Arc<Host>,
        log: &str,
        reason: Reason,
        after_epoch: Option<u64>,
    ) -> Arc<Self> {
        let tenure = Arc::new(Self {
            name: log.to_owned(),
            reason,
            since_ms: host.clock.wall_ms(),
            phase: watch::Sender::new(Phase::Opening),
            requests: TaskTracker::new(),
            connections: Mutex::default(),
            release: CancellationToken::new(),
            removed: CancellationToken::new(),
        });
        // A closed tracker still counts requests, and can be waited for.
        tenure.requests.close();
        tokio::spawn(Arc::clone(&tenure).run(Arc::clone(host), after_epoch));
        tenure
    }

    /// Returns the broker while it accepts requests.
    pub(super) fn broker(&self) -> Option<Arc<Broker>> {
        match &*self.phase.borrow() {
            Phase::Serving(broker) => Some(Arc::clone(broker)),
            _ => None,
        }
    }

    pub(super) fn describe(&self) -> Option<HostedLog> {
        let phase = self.phase.borrow().clone();
        let (state, broker) = match &phase {
            Phase::Opening => (LogState::Opening, None),
            Phase::Serving(it) if stats(it).stalled_for >= STALL => (LogState::Stalled, Some(it)),
            Phase::Serving(it) => (LogState::Serving, Some(it)),
            Phase::Closing(it) => (LogState::Closing, Some(it)),
            Phase::Ended(_) => return None,
        };
        Some(HostedLog {
            name: self.name.clone(),
            address: broker.map(|broker| broker.announced_address()).unwrap_or_default(),
            epoch: broker.map_or(0, |broker| stats(broker).epoch),
            state,
            since_ms: self.since_ms,
            reason: self.reason.label().to_owned(),
        })
    }

    /// Waits until the log is served.
    pub(super) async fn opened(&self) -> Result<HostedLog, HostError> {
        match self.wait_for(|phase| matches!(phase, Phase::Serving(_) | Phase::Ended(_))).await {
            Some(Phase::Ended(Err(error))) => Err(error),
            _ => self.describe().ok_or_else(interrupted),
        }
    }

    /// Proves by a put that the log is still here. Returns `None` once the stay has ended instead.
    pub(super) async fn confirm(&self) -> Result<Option<HostedLog>, HostError> {
        let is_settled = |phase: &Phase| matches!(phase, Phase::Serving(_) | Phase::Ended(_));
        if let Some(Phase::Serving(broker)) = self.wait_for(is_settled).await
            && !self.release.is_cancelled()
        {
            let unconfirmed = || {
                let reason = "the log is here, but a put cannot confirm that; retry";
                HostError::Unavailable(reason.into())
            };
            let store = broker.core().state.store().clone();
            // Only a lack of space counts: a process that has just woken up looks stalled.
            if matches!(store.admit(Admit::State), Err(StoreError::DiskFull)) {
                return Err(unconfirmed());
            }
            match timeout(CONFIRM_TIMEOUT, store.confirm()).await.map_err(|_| unconfirmed())? {
                _ if self.release.is_cancelled() => {}
                Ok(_) => return self.describe().map(Some).ok_or_else(interrupted),
                Err(StoreError::Fenced) => {}
                Err(_) => return Err(unconfirmed()),
            }
        }
        self.removed.cancelled().await;
        Ok(None)
    }

    /// Drains and seals the log, and returns its epoch.
    pub(super) async fn close(&self) -> Result<u64, HostError> {
        self.release.cancel();
        match self.wait_for(|phase| matches!(phase, Phase::Ended(_))).await {
            Some(Phase::Ended(outcome)) => outcome,
            _ => Err(interrupted()),
        }
    }

    async fn wait_for(&self, is_reached: fn(&Phase) -> bool) -> Option<Phase> {
        self.phase.subscribe().wait_for(is_reached).await.ok().map(|phase| phase.clone())
    }

    fn enter(&self, host: &Host, phase: Phase) {
        self.phase.send_replace(phase);
        host.announce_change();
    }

    async fn run(self: Arc<Self>, host: Arc<Host>, after_epoch: Option<u64>) {
        let config = BrokerConfig::clone(&host.config.load());
        let end = |outcome| {
            self.release.cancel();
            self.enter(&host, Phase::Ended(outcome));
        };
        if self.name == host.name {
            end(self.keep_open(&host, config, after_epoch).await);
        } else {
            match self.bind(&host, config) {
                Err(error) => end(Err(failed(error))),
                Ok((listener, config)) => {
                    let stop = CancellationToken::new();
                    let serving = Port::new(&host, &self.name).spawn(listener.into(), stop.clone());
                    end(self.keep_open(&host, config, after_epoch).await);
                    stop.cancel();
                    let _ended = serving.await;
                }
            }
        }
        host.tenures.write().remove(&self.name);
        self.removed.cancel();
        if !host.may_host(&self.name) {
            host.remove_cache_of(&self.name).await;
        }
    }

    /// Returns the listener and the configuration of a peer's log.
    fn bind(&self, host: &Host, own: BrokerConfig) -> std::io::Result<(TcpListener, BrokerConfig)> {
        // A port never serves two logs, so a client with an old route cannot reach the wrong one.
        let index = host.peer_index(&self.name).filter(|_| own.takeover_port != 0);
        let port = index.and_then(|index| own.takeover_port.checked_add(index.try_into().ok()?));
        let listen_on = |port| listen(SocketAddr::new(own.bind_address, port));
        let listener = listen_on(port.unwrap_or(0)).or_else(|error| {
            warn!(log = self.name, %error, "cannot use takeoverPort, picking a free port");
            listen_on(0)
        })?;
        let config = BrokerConfig {
            broker_name: self.name.clone(),
            listen_port: listener.local_addr()?.port(),
            announced_port: 0,
            store_path_root_dir: host.cache_of(&self.name),
            ..own
        };
        Ok((listener, config))
    }

    /// Serves the log until it is released or fenced, and reopens it if its cache fails.
    async fn keep_open(
        &self,
        host: &Host,
        config: BrokerConfig,
        after_epoch: Option<u64>,
    ) -> Result<u64, HostError> {
        let first = ObjectOptions {
            owner: host.name.clone(),
            address: host.address(),
            create: self.reason == Reason::Start,
            after_epoch,
            probe: false,
            ..objects::options(&config, &host.objects, Arc::clone(&host.clock))
        };
        // The shared `ownership` rejects these options once another broker has claimed the log.
        let again = ObjectOptions { create: false, after_epoch: None, ..first.clone() };
        let opened = self.open(host, &config, first).await;
        host.metrics.record_attempt(self.reason, opened.as_ref().err());
        let (mut opened, mut pause) = (Ok(opened?), REOPEN_PAUSE_MIN);
        loop {
            let began = Instant::now();
            let outcome = match opened {
                Ok(broker) => self.serve(host, broker).await,
                Err(error) => Err(error),
            };
            match outcome {
                Err(HostError::Fenced) => {
                    warn!(log = self.name, "fenced: another broker has taken the log");
                    host.metrics.record_fencing();
                    if self.name == host.name {
                        host.decide(PeerEvent::OwnLost);
                    }
                    return outcome;
                }
                Err(error) if !self.release.is_cancelled() => {
                    error!(log = self.name, %error, "the store failed, reopening it");
                }
                outcome => return outcome,
            }
            self.enter(host, Phase::Opening);
            if began.elapsed() > REOPEN_PAUSE_MAX {
                pause = REOPEN_PAUSE_MIN;
            }
            self.release.run_until_cancelled(sleep(pause)).await;
            pause = REOPEN_PAUSE_MAX.min(pause * 2);
            opened = self.open(host, &config, again.clone()).await;
            opened.iter().for_each(|broker| broker.metrics().store_reopened());
        }
    }

    async fn open(
        &self,
        host: &Host,
        config: &BrokerConfig,
        objects: ObjectOptions,
    ) -> Result<Arc<Broker>, HostError> {
        let options = Options { objects: Some(objects), ..store_options(config) };
        self.release
            .run_until_cancelled(Store::acquire(&options))
            .await
            .ok_or_else(interrupted)??;
        let (config, clock) =
            (config.with_dynamic_keys_of(&host.config.load()), host.clock.clone());
        let (gate, config) = (host.gate.clone(), Arc::new(ArcSwap::from_pointee(config)));
        let opening = spawn_blocking(|| Broker::open_in(gate, config, clock, |all| *all = options));
        let broker = opening.await.map_err(failed)?.map_err(failed)?;
        host.decide(PeerEvent::Opened(&self.name));
        if self.name == host.name {
            broker.set_port(host.port.load(Ordering::Relaxed));
            if !host.started.load(Ordering::Relaxed) {
                // The store's lock now shows that no other process uses these leftovers.
                host.remove_unlisted_caches().await;
                host.started.store(true, Ordering::Relaxed);
            }
        }
        Ok(broker)
    }

    async fn serve(&self, host: &Host, broker: Arc<Broker>) -> Result<u64, HostError> {
        let (core, epoch) = (broker.core(), stats(&broker).epoch);
        let tasks = broker.spawn_periodic_work();
        self.enter(host, Phase::Serving(Arc::clone(&broker)));
        // The file may have changed while the log opened.
        if let Err(invalid) = broker.reconfigure(&host.config.load()) {
            error!(log = self.name, key = invalid.key, "{}", invalid.reason);
        }
        let (address, reason) = (broker.announced_address(), self.reason.label());
        info!(log = self.name, epoch, address, reason, "hosting a log");
        let outcome = tokio::select! {
            biased;
            () = core.state.store().fenced() => Err(HostError::Fenced),
            () = self.release.cancelled() => Ok(epoch),
            reason = cache_failure(&broker) => Err(HostError::Failed(reason)),
        };
        self.enter(host, Phase::Closing(Arc::clone(&broker)));
        core.receive.stop_polls();
        if outcome.is_err() {
            self.connections.lock().drain().for_each(|(_, closed)| closed.cancel());
        } else if stats(&broker).stalled_for < STALL {
            let grace = Duration::from_secs(broker.config().shutdown_grace_seconds);
            if timeout(grace, self.requests.wait()).await.is_err() {
                warn!(log = self.name, "grace period expired with requests in progress");
            }
        }
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
        spawn_blocking(move || broker.close()).await.map_err(failed)?;
        outcome
    }
}

/// Waits until the cache fails, and returns the reason.
async fn cache_failure(broker: &Broker) -> String {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Some(reason) = broker.store_failure() {
            return reason;
        }
    }
}
