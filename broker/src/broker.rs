//! The state behind the ports: a core, the known clients and the effective configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use arc_swap::ArcSwap;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use waybill_net::remoting::Transport;
use waybill_net::remoting::route_memory::RouteMemory;
use waybill_net::remoting::server::Peer;
use waybill_ops::address::with_port;
use waybill_ops::clock::Clock;
use waybill_ops::config::{Invalid, Validate};
use waybill_protocol::remoting::{Handover, VouchBody};

use crate::clients::liveness::{ExpiredClients, Liveness, Location};
use crate::clients::registry::Clients;
use crate::clients::verdict::Presence;
use crate::config::{BrokerConfig, EffectiveConfig};
use crate::core::retention::{Retention, RetentionState};
use crate::core::{ClientDirectory, Core, store_options};
use crate::error::BrokerError;
use crate::gate::Gate;
use crate::metrics::Metrics;
use crate::overrides::Overrides;
use crate::rates::Rates;
use crate::resume::restore_consumers;
use crate::rows::meta::OverridesRow;
use waybill_store::{Admit, Health, Options};

/// A broker, serving requests over TCP ([`Broker::serve`]) or in process ([`Broker::handle`]).
pub struct Broker {
    /// The configuration at startup.
    config: Arc<BrokerConfig>,
    /// The startup configuration with the current values of the dynamic keys.
    effective_config: EffectiveConfig,
    overrides: Mutex<Overrides>,
    /// Cleared by `mqadmin wipeWritePerm`: routes then lead producers to other brokers.
    pub(crate) routes_writable: AtomicBool,
    pub(crate) rates: Mutex<Rates>,
    /// One permit per running request of a tool.
    pub(crate) tool_requests: Semaphore,
    store_options: Options,
    clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<Metrics>,
    core: ArcSwap<Core>,
    clients: Mutex<Clients>,
    /// One permit per pull in progress.
    pub(crate) pulls: Semaphore,
    /// Connections to `clusterBrokers`.
    pub(crate) cluster: Arc<dyn Transport>,
    /// The other brokers, by name.
    pub(crate) peers: tokio::sync::Mutex<Option<Arc<crate::peer_list::PeerList>>>,
    /// One permit per decision that is on its way to another broker.
    pub(crate) forwarded_decisions: Semaphore,
    /// One permit per decision whose broker is unavailable.
    pub(crate) waiting_decisions: Semaphore,
    pub(crate) forwarding_log: Mutex<waybill_ops::logs::LogLimiter>,
    pub(crate) routes: RouteMemory,
    /// Guards the remoting port, but not [`Broker::handle`].
    pub(crate) gate: Gate,
    /// The tag of the managed users in the log, if known. Locked while they change.
    pub(crate) saved_users: tokio::sync::Mutex<Option<String>>,
    /// `None` disables the early release of leases.
    liveness: Option<Mutex<Liveness>>,
    /// Closes the connections over which sidecars have vouched, by their number.
    sidecar_connections: Mutex<BTreeMap<u64, CancellationToken>>,
    retention: Mutex<RetentionState>,
    port: AtomicU16,
    stop: CancellationToken,
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker").field("name", &self.config.broker_name).finish_non_exhaustive()
    }
}

impl Broker {
    /// Validates the configuration and opens the core.
    pub(crate) fn new(
        gate: Gate,
        effective_config: EffectiveConfig,
        clock: Arc<dyn Clock>,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Self, BrokerError> {
        let config = effective_config.load_full();
        config.validate().map_err(unusable)?;
        let metrics = Arc::new(Metrics::new());
        let mut store_options = store_options(&config);
        adjust(&mut store_options);
        let cluster = gate.connect().map_err(unusable)?;
        // The counters of a process appear once, with its own log.
        if gate.config.load().broker_name == config.broker_name {
            gate.access.register(&mut metrics.registry().lock());
            gate.unread.register(&mut metrics.registry().lock());
        }
        let open = || {
            let (effective, metrics) = (Arc::clone(&effective_config), Arc::clone(&metrics));
            let options = store_options.clone();
            Core::open(effective, Arc::clone(&clock), metrics, config.listen_port, options)
        };
        // Damage to the index may show only when its rows are read. Reopening rebuilds it.
        let can_rebuild = || store_options.objects.is_none() && store_options.index_is_damaged();
        let core = open().or_else(|error| if can_rebuild() { open() } else { Err(error) })?;
        let liveness = watch(&config, core.state.now(), &core);
        let retention = Mutex::new(RetentionState::restore(&core.retention)?);
        let clients = Mutex::new(restore_consumers(&config, &core)?);
        let users = crate::users::load(core.state.store())?;
        gate.access.update_managed(|known| known.merged(&users));
        let broker = Self {
            overrides: Mutex::new(Overrides::load(core.state.store(), (*config).clone())?),
            routes_writable: AtomicBool::new(true),
            rates: Mutex::new(Rates::new(core.state.now())),
            tool_requests: Semaphore::new(crate::limits::TOOL_REQUESTS_MAX),
            port: AtomicU16::new(config.listen_port),
            config,
            effective_config,
            store_options,
            clock,
            metrics,
            core: ArcSwap::from_pointee(core),
            clients,
            pulls: Semaphore::new(crate::limits::PULLS_MAX),
            cluster,
            routes: RouteMemory::default(),
            peers: Default::default(),
            forwarded_decisions: Semaphore::new(crate::limits::FORWARDED_DECISIONS_MAX),
            waiting_decisions: Semaphore::new(crate::limits::WAITING_DECISIONS_MAX),
            forwarding_log: Mutex::default(),
            saved_users: tokio::sync::Mutex::new(Some(users.tag().to_owned())),
            gate,
            liveness,
            sidecar_connections: Mutex::default(),
            retention,
            stop: CancellationToken::new(),
        };
        broker.reconfigure(&broker.config)?;
        Ok(broker)
    }

    /// Flushes and unlocks the store. Later requests get SERVICE_NOT_AVAILABLE.
    pub fn close(&self) {
        self.stop.cancel();
        self.core().receive.stop_polls();
        self.core().state.save_lease_clock(true);
        self.retention().update_uptime(true);
        match self.core().state.store().close() {
            Ok(()) => info!("the store is closed"),
            Err(error) => {
                warn!(%error, "cannot close the store cleanly; it will recover at the next start")
            }
        }
    }

    /// Checks that the broker can serve.
    ///
    /// # Errors
    /// The reason why the broker is not ready.
    pub fn ready(&self) -> Result<(), String> {
        if self.is_stopping() {
            return Err("the broker is stopping".into());
        }
        match self.core().state.store().health() {
            // A broker with a full disk still delivers and accepts acks, so it must stay in
            // service.
            Health::Ok | Health::DiskFull => Ok(()),
            Health::Failed(reason) => Err(format!("the store failed: {reason}")),
            Health::Fenced => Err("another broker has taken over the log".into()),
        }
    }

    /// Returns the startup configuration.
    pub fn config(&self) -> &BrokerConfig {
        &self.config
    }

    /// Returns the effective configuration.
    pub fn effective_config(&self) -> Arc<BrokerConfig> {
        self.effective_config.load_full()
    }

    /// Returns the values that `updateBrokerConfig` has set.
    pub(crate) fn overrides(&self) -> OverridesRow {
        self.overrides.lock().keys.clone()
    }

    /// Applies the dynamic keys of `file`, and returns the changed keys that need a restart.
    ///
    /// # Errors
    /// A new value conflicts with a setting fixed at startup. Nothing is changed.
    pub fn reconfigure(&self, file: &BrokerConfig) -> Result<Vec<String>, Invalid> {
        let wanted = self.config.with_dynamic_keys_of(file);
        wanted.validate()?;
        let mut overrides = self.overrides.lock();
        let next = overrides.with_file(wanted);
        self.activate(next.effective()?);
        for (key, one) in &overrides.keys {
            if next.keys.contains_key(key) {
                info!(key, value = %one.value, "updateBrokerConfig overrides the file");
            } else {
                warn!(key, "the changed file ends a value from updateBrokerConfig");
            }
        }
        let core = self.core();
        // Without this write, the next start drops the same overrides again.
        if next.keys != overrides.keys && core.state.store().admit(Admit::State).is_ok() {
            drop(next.save(core.state.store()));
        }
        *overrides = next;
        Ok(self.config.needs_restart(file))
    }

    /// Durably overrides keys of the file: all of `changes`, or none if one is invalid.
    pub(crate) async fn override_config(
        &self,
        changes: serde_json::Map<String, serde_json::Value>,
    ) -> Result<(), BrokerError> {
        let core = self.core();
        core.state.store().admit(Admit::State)?;
        let commit = {
            let mut overrides = self.overrides.lock();
            let next = overrides.with_changes(changes.clone())?;
            self.activate(next.effective()?);
            *overrides = next;
            overrides.save(core.state.store())
        };
        commit.await?;
        let changes = serde_json::Value::from(changes);
        info!(%changes, "updateBrokerConfig changed the configuration");
        Ok(())
    }

    fn activate(&self, config: BrokerConfig) {
        self.effective_config.store(Arc::new(config));
        self.core().state.set_port(self.port.load(Ordering::Relaxed));
    }

    /// Returns the broker's counters.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Returns the address that routes advertise to clients.
    pub fn announced_address(&self) -> String {
        let config = self.effective_config.load();
        with_port(&config.broker_host, config.port_to_announce(self.port.load(Ordering::Relaxed)))
    }

    /// Returns the current core. Do not keep it: a store failure replaces the core.
    pub fn core(&self) -> Arc<Core> {
        self.core.load_full()
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.broker_name
    }

    /// Returns the lease time; see `State::now`.
    pub(crate) fn now(&self) -> i64 {
        self.core.load().state.now()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Returns the token that is cancelled when the broker stops.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    pub(crate) fn retention(&self) -> Retention<'_> {
        Retention { retainer: Arc::clone(&self.core().retention), state: &self.retention }
    }

    /// Records the port that the listener is bound to, which may have been chosen by the system.
    pub(crate) fn set_port(&self, port: u16) {
        self.port.store(port, Ordering::Relaxed);
        self.core().state.set_port(port);
    }

    pub(crate) fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock()
    }

    /// Returns the address embedded in message ids.
    pub(crate) fn store_host(&self) -> SocketAddr {
        self.core().state.store_host()
    }

    /// Records the end of a connection. `cut` means closed or broken by the peer, not just silent.
    pub(crate) fn connection_closed(&self, peer: &Peer, cut: bool) {
        self.clients.lock().connection_closed(self.now(), peer.connection);
        self.sidecar_connections.lock().remove(&peer.connection);
        if let Some(liveness) = &self.liveness {
            liveness.lock().connection_ended(self.now(), peer.connection, cut);
        }
    }

    /// Records that a client polled through a sidecar.
    pub(crate) fn client_seen(&self, client: &str) {
        if let Some(liveness) = &self.liveness
            && !liveness.lock().seen(self.now(), client)
        {
            self.metrics.client_not_watched();
        }
    }

    /// Applies a sidecar's report on its clients.
    ///
    /// Returns the clients that this sidecar has lost but another one vouches for. `silent` means
    /// that the sidecar has only noticed silence from them, not a closed connection.
    ///
    /// # Errors
    /// Client watching is disabled, or the sidecar has replaced this connection.
    pub(crate) fn vouch(
        &self,
        peer: &Peer,
        body: &VouchBody,
        silent: bool,
    ) -> Result<Vec<String>, BrokerError> {
        let Some(liveness) = &self.liveness else {
            return Err(BrokerError::NotSupported(
                "clientGoneAfter is 0: the broker does not watch clients".into(),
            ));
        };
        let now = self.now();
        let sidecar: Arc<str> = body.sidecar_id.as_str().into();
        let mut liveness = liveness.lock();
        let abandoned =
            liveness.sidecar_seen(now, &sidecar, peer.connection).map_err(|_stale| {
                BrokerError::Busy(
                    "the sidecar reports over a newer connection; use that one".into(),
                )
            })?;
        self.sidecar_connections.lock().insert(peer.connection, peer.closed.clone());
        if let Some(abandoned) = abandoned
            && let Some(closed) = self.sidecar_connections.lock().remove(&abandoned)
        {
            // Its polls would lease messages that no client receives.
            closed.cancel();
        }
        for client in &body.alive {
            if !client.is_empty() && !liveness.vouch(now, &sidecar, client) {
                self.metrics.client_not_watched();
            }
        }
        let mut left: Vec<_> = body.left.iter().map(String::as_str).collect();
        left.retain(|client| !liveness.departed(now, &sidecar, client, Presence::Left));
        let presence = if silent { Presence::Silent } else { Presence::Lost };
        let mut elsewhere = body.gone.clone();
        elsewhere.retain(|client| liveness.departed(now, &sidecar, client, presence));
        drop(liveness);
        self.core().receive.forget_members(&left);
        Ok(elsewhere)
    }

    /// Returns the leases that a sidecar should adopt for the clients that it has just vouched for.
    pub(crate) fn leases_to_adopt(&self, body: &VouchBody) -> Handover {
        let Some(liveness) = &self.liveness else { return Handover::default() };
        let now = self.now();
        let moved = |client: &String| liveness.lock().moved(now, &body.sidecar_id, client);
        let mut clients: Vec<_> = body.alive.iter().filter_map(moved).collect();
        let handover = self.core().settle.leases_to_adopt(&mut clients);
        liveness.lock().settle(&clients);
        handover
    }

    /// See [`crate::Node::wait_for_reconnects`].
    pub fn wait_for_reconnects(&self, slow: &dyn Fn(&str) -> bool) {
        let mut clients = self.core().settle.holders();
        clients.retain(|client| slow(client));
        let until_ms = self.core().settle.prolong_for_reconnects(&clients);
        if let Some(liveness) = &self.liveness {
            clients.iter().for_each(|client| liveness.lock().wait_for(client, until_ms));
        }
    }

    /// Lets sidecars adopt again the leases that they gave up renewing during an outage.
    pub(crate) fn offer_leases_again(&self) {
        if let Some(liveness) = &self.liveness {
            liveness.lock().offer_again();
        }
    }

    /// Releases the leases of clients that no sidecar vouches for any more. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The next call retries the same clients.
    pub async fn release_lost_clients(&self) -> Result<u64, BrokerError> {
        self.core().state.expire_drains();
        self.release_expired(self.expired_clients()).await
    }

    /// Returns the clients that no sidecar vouches for any more. Call it once a second.
    pub fn expired_clients(&self) -> ExpiredClients {
        let Some(liveness) = &self.liveness else { return ExpiredClients::default() };
        let mut cut_off = liveness.lock().cut_off();
        cut_off.retain(|client| !liveness.lock().has_left(client));
        self.core().settle.record_likely_deaths(&cut_off);
        self.core().receive.forget_members(&cut_off.iter().map(|id| &**id).collect::<Vec<_>>());
        liveness.lock().judge(self.now())
    }

    /// Releases the leases of the clients in `gone` that have not returned. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The clients then count as expired again.
    pub async fn release_expired(&self, mut gone: ExpiredClients) -> Result<u64, BrokerError> {
        let Some(liveness) = &self.liveness else { return Ok(0) };
        if gone == ExpiredClients::default() {
            return Ok(0);
        }
        let release = self.core().settle.release_clients(
            &gone,
            |id, expiry| liveness.lock().is_expired(id, expiry),
            |id| liveness.lock().has_left(id),
        );
        liveness.lock().forget(&mut gone);
        self.core().receive.forget_members(&gone.lost.iter().map(|id| &**id).collect::<Vec<_>>());
        let clients = gone.lost.len() + gone.silent.len();
        let durable = async {
            let (leases, commits) = release?;
            join_all(commits).await.into_iter().collect::<Result<Vec<_>, _>>()?;
            Ok::<_, BrokerError>(leases)
        };
        match durable.await {
            Ok(leases) => {
                self.metrics.clients_gone(clients as u64, leases);
                if leases > 0 {
                    info!(
                        lost = gone.lost.len(),
                        silent = gone.silent.len(),
                        leases,
                        "released leases of clients that no sidecar vouches for"
                    );
                }
                Ok(leases)
            }
            Err(error) => {
                liveness.lock().not_released(self.now(), &gone);
                Err(error)
            }
        }
    }

    /// Returns the time of the last vouch for each of these clients that is watched.
    pub(crate) fn vouched_for<'a>(
        &self,
        clients: impl Iterator<Item = &'a str>,
    ) -> BTreeMap<String, i64> {
        let Some(liveness) = &self.liveness else { return BTreeMap::new() };
        let clients: BTreeSet<&str> = clients.collect();
        let liveness = liveness.lock();
        let last = clients
            .into_iter()
            .filter_map(|client| Some((client.to_owned(), liveness.last_ms(client)?)));
        last.collect()
    }

    /// Records the addresses that the sidecar at `peer` reports for its clients.
    pub(crate) fn locate_clients(&self, peer: &Peer, addresses: &BTreeMap<String, SocketAddr>) {
        let Some(mut liveness) = self.liveness.as_ref().map(Mutex::lock) else { return };
        let sidecar = (peer.connection != 0).then_some(peer.address.ip());
        for (client, address) in addresses {
            liveness.locate(client, (*address, sidecar));
        }
    }

    /// Records the limit on work of the sidecar that vouches for these clients.
    pub(crate) fn record_work_limit(&self, clients: &[String], limit_ms: i64) {
        let Some(mut liveness) = self.liveness.as_ref().map(Mutex::lock) else { return };
        clients.iter().for_each(|client| liveness.set_work_limit(client, limit_ms));
    }

    /// Returns the limit on work of the sidecar that last vouched for a client.
    pub(crate) fn work_limit_ms(&self, client: &str) -> Option<i64> {
        self.liveness.as_ref()?.lock().work_limit_ms(client)
    }

    /// Returns the latest location that a sidecar reported for a client.
    pub(crate) fn client_location(&self, client: &str) -> Option<Location> {
        self.liveness.as_ref()?.lock().location(client)
    }

    /// Returns whether a client has recently polled or been vouched for, and is not cut off.
    pub(crate) fn is_watched(&self, client: &str) -> bool {
        self.liveness.as_ref().is_some_and(|liveness| liveness.lock().is_connected(client))
    }

    /// Returns the number of watched clients.
    pub(crate) fn clients_watched(&self) -> usize {
        self.liveness.as_ref().map_or(0, |liveness| liveness.lock().len())
    }

    /// Reopens a volume that has failed or disappeared. A log in an object store is claimed anew.
    pub(crate) fn reopen_if_failed(&self) {
        if self.store_options.objects.is_none()
            && let Some(reason) = self.store_failure()
        {
            self.reopen(&reason);
        }
    }

    /// Returns the reason why the store needs reopening. A fenced store must stay closed.
    pub(crate) fn store_failure(&self) -> Option<String> {
        match self.core().state.store().health() {
            Health::Failed(reason) => Some(reason),
            // Writes to unlinked files would be lost.
            Health::Ok | Health::DiskFull if !self.store_options.store_exists() => {
                Some("its directory is gone".into())
            }
            Health::Ok | Health::DiskFull | Health::Fenced => None,
        }
    }

    /// Rebuilds the core from disk, since memory may be ahead of a failed store.
    fn reopen(&self, reason: &str) {
        error!(reason, "the store failed, reopening it");
        let failed = self.core();
        failed.receive.stop_polls();
        if let Err(error) = failed.state.store().close() {
            warn!(%error, "cannot close the failed store");
        }
        let port = self.port.load(Ordering::Relaxed);
        let options = self.store_options.clone();
        if !options.store_exists() {
            // Creating an empty store here would hide the loss of all messages.
            error!(dir = %options.dir.display(), "the store directory is missing, retrying");
            return;
        }
        match Core::open(
            Arc::clone(&self.effective_config),
            Arc::clone(&self.clock),
            Arc::clone(&self.metrics),
            port,
            options,
        ) {
            Ok(core) => {
                self.core.store(Arc::new(core));
                self.metrics.store_reopened();
                info!("the store is open again");
            }
            Err(error) => {
                error!(%error, "cannot reopen the store, retrying")
            }
        }
    }
}

impl ClientDirectory for Broker {
    fn is_alive(&self, client: &str) -> bool {
        self.is_watched(client)
    }

    fn registered(&self, group: &str) -> Vec<String> {
        self.clients().consumers(group)
    }
}

pub(crate) fn unusable(Invalid { key, reason }: Invalid) -> BrokerError {
    BrokerError::InvalidParameter(format!("{key} {reason}"))
}

/// Starts watching clients. Holders of restored leases get the full time to be vouched for.
fn watch(config: &BrokerConfig, now_ms: i64, core: &Core) -> Option<Mutex<Liveness>> {
    let gone_after = i64::try_from(config.client_gone_after).unwrap_or(i64::MAX);
    if gone_after == 0 {
        return None;
    }
    let mut liveness = Liveness::new(now_ms, gone_after);
    // No sidecar vouches for a transfer, and its death would be blamed on its messages.
    for holder in
        core.settle.holders().into_iter().filter(|it| **it != *crate::core::TRANSFER_HOLDER)
    {
        liveness.holds(now_ms, &holder);
    }
    Some(Mutex::new(liveness))
}
