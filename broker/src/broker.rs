//! The state behind the ports: a core, the known clients and the effective configuration.

mod workers;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use waybill_net::remoting::route_memory::RouteMemory;
use waybill_net::remoting::{PatientTransport, Transport};
use waybill_ops::address::with_port;
use waybill_ops::clock::Clock;
use waybill_ops::config::{Invalid, Validate};

use crate::clients::registry::Clients;
use crate::config::{BrokerConfig, EffectiveConfig};
use crate::core::retention::{Retention, RetentionState};
use crate::core::state::workers::WorkerTable;
use crate::core::{Core, store_options};
use crate::error::BrokerError;
use crate::gate::Gate;
use crate::identity::Identity;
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
    /// Connections to `clusterBrokers`.
    pub(crate) cluster: Arc<dyn Transport>,
    /// The same for SHARE_LOGS. It calls peers that have yet to start, and the backoff after that
    /// must fail no client's request.
    pub(crate) greetings: Arc<dyn Transport>,
    pub(crate) identity: Identity,
    /// The other brokers, by name.
    pub(crate) peers: tokio::sync::Mutex<Option<Arc<crate::peer_list::PeerList>>>,
    pub(crate) absent_keys: parking_lot::Mutex<crate::absent_keys::AbsentKeys>,
    pub(crate) routes: RouteMemory,
    pub(crate) large_sends: crate::large_sends::LargeSends,
    /// Guards the remoting port, but not [`Broker::handle`].
    pub(crate) gate: Gate,
    /// The tag of the managed users in the log, if known. Locked while they change.
    pub(crate) saved_users: tokio::sync::Mutex<Option<String>>,
    pub(crate) workers: Arc<WorkerTable>,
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
        let cluster = Arc::new(PatientTransport::new(gate.connect().map_err(unusable)?, || true));
        // The counters of a process appear once, with its own log.
        if gate.config.load().broker_name == config.broker_name {
            gate.access.register(&mut metrics.registry().lock());
            gate.unread.register(&mut metrics.registry().lock());
        }
        let workers = Arc::new(WorkerTable::new(config.client_gone_after));
        let open = || {
            let (effective, metrics) = (Arc::clone(&effective_config), Arc::clone(&metrics));
            let options = store_options.clone();
            let workers = Arc::clone(&workers);
            Core::open(effective, Arc::clone(&clock), metrics, workers, config.listen_port, options)
        };
        // Damage to the index may show only when its rows are read. Reopening rebuilds it.
        let can_rebuild = || store_options.objects.is_none() && store_options.index_is_damaged();
        let core = open().or_else(|error| if can_rebuild() { open() } else { Err(error) })?;
        let retention = Mutex::new(RetentionState::restore(&core.retention)?);
        let clients = Mutex::new(restore_consumers(&config, &core)?);
        let users = crate::users::load(core.state.store())?;
        gate.access.update_managed(|known| known.merged(&users));
        let broker = Self {
            identity: Identity::load(&core, &config)?,
            greetings: gate.connect().map_err(unusable)?,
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
            cluster,
            routes: RouteMemory::default(),
            large_sends: Default::default(),
            peers: Default::default(),
            absent_keys: Default::default(),
            saved_users: tokio::sync::Mutex::new(Some(users.tag().to_owned())),
            gate,
            workers,
            retention,
            stop: CancellationToken::new(),
        };
        broker.reconfigure(&broker.config)?;
        broker.log_loss();
        if broker.gate.config.load().broker_name == broker.name()
            && let Some(known) = broker.gate.known_logs.get(broker.name())
        {
            // After a failed write, `share_logs` stores the row.
            drop(broker.edit_logs(|row| row.own.compare(known)));
        }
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
        if let Some(reason) = self.reason_to_refuse() {
            return Err(reason);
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
        self.identity.changed.notify_one();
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
            Arc::clone(&self.workers),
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

pub(crate) fn unusable(Invalid { key, reason }: Invalid) -> BrokerError {
    BrokerError::InvalidParameter(format!("{key} {reason}"))
}
