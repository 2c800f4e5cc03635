//! The broker: a core, the clients that announced themselves, and the ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use waybill_net::remoting::server::Peer;
use waybill_net::tls::Acceptor;
use waybill_ops::address::with_port;
use waybill_ops::clock::Clock;
use waybill_ops::config::{Invalid, Live, Validate};
use waybill_protocol::remoting::VouchBody;

use crate::clients::liveness::{ExpiredClients, Liveness};
use crate::clients::registry::Clients;
use crate::config::{BrokerConfig, EffectiveConfig};
use crate::core::retention::{Retention, RetentionState};
use crate::core::{Core, store_options};
use crate::error::BrokerError;
use crate::metrics::Metrics;
use crate::store::{Health, Options};

/// One broker. Its requests come over TCP ([`Broker::serve`]) or from this process ([`Broker::handle`]).
pub struct Broker {
    /// As it was started.
    config: Arc<BrokerConfig>,
    /// As it is now, which is another one in some keys.
    effective_config: EffectiveConfig,
    store_options: Options,
    clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<Metrics>,
    core: ArcSwap<Core>,
    clients: Mutex<Clients>,
    /// None: leases are never given back before their time.
    liveness: Option<Mutex<Liveness>>,
    retention: Mutex<RetentionState>,
    port: AtomicU16,
    tls: Option<Acceptor>,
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
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Self, BrokerError> {
        config.validate().map_err(|invalid| {
            BrokerError::InvalidParameter(format!("{} {}", invalid.key, invalid.reason))
        })?;
        let tls = crate::config::tls_acceptor(&config).map_err(|error| {
            BrokerError::InvalidParameter(format!("tlsServerCertPath: {error}"))
        })?;
        let config = Arc::new(config);
        let metrics = Arc::new(Metrics::default());
        let mut store_options = store_options(&config);
        adjust(&mut store_options);
        let effective_config: EffectiveConfig = Arc::new(ArcSwap::new(Arc::clone(&config)));
        let core = Core::open(
            Arc::clone(&effective_config),
            Arc::clone(&clock),
            Arc::clone(&metrics),
            config.listen_port,
            store_options.clone(),
        )?;
        let liveness = watch(&config, core.now(), &core);
        let retention = Mutex::new(RetentionState::restore(&core)?);
        Ok(Self {
            port: AtomicU16::new(config.listen_port),
            tls,
            config,
            effective_config,
            store_options,
            clock,
            metrics,
            core: ArcSwap::from_pointee(core),
            clients: Mutex::default(),
            liveness,
            retention,
            stop: CancellationToken::new(),
        })
    }

    /// Writes what is left to write and gives the store's directory back. Later requests are answered SERVICE_NOT_AVAILABLE.
    pub fn close(&self) {
        self.stop.cancel();
        self.core().stop_polls();
        self.core().save_lease_clock(true);
        self.retention().update_uptime(true);
        match self.core().store().close() {
            Ok(()) => info!("the store is closed"),
            Err(error) => {
                warn!(%error, "the store could not be closed cleanly; it recovers when it is opened")
            }
        }
    }

    /// Whether the broker can serve.
    ///
    /// # Errors
    /// Why not, in words.
    pub fn ready(&self) -> Result<(), String> {
        if self.is_stopping() {
            return Err("the broker is stopping".into());
        }
        match self.core().store().health() {
            // With a full disk it still delivers and takes acknowledgements; being taken out of service would end that, too.
            Health::Ok | Health::DiskFull => Ok(()),
            Health::Failed(reason) => Err(format!("the store failed: {reason}")),
        }
    }

    /// The configuration that the broker was started with.
    pub fn config(&self) -> &BrokerConfig {
        &self.config
    }

    /// The configuration that counts now.
    pub fn effective_config(&self) -> Arc<BrokerConfig> {
        self.effective_config.load_full()
    }

    /// Returns the body of `/config`: the effective configuration and the state of its file.
    ///
    /// No key of the broker is secret.
    pub fn config_page(&self, file: &Live<BrokerConfig>) -> serde_json::Value {
        serde_json::json!({
            "config": *self.effective_config(),
            "needsRestart": self.config().needs_restart(&file.get()),
            "file": file.status(),
        })
    }

    /// Puts the keys of `file` in force that need no restart. Answers those of the others that differ.
    ///
    /// # Errors
    /// What does not fit together with what the broker was started with; nothing is changed.
    pub fn reconfigure(&self, file: &BrokerConfig) -> Result<Vec<String>, Invalid> {
        let wanted = self.config.with_dynamic_keys_of(file);
        wanted.validate()?;
        self.effective_config.store(Arc::new(wanted));
        Ok(self.config.needs_restart(file))
    }

    /// The counters.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// The address that routes tell clients to connect to.
    pub fn announced_address(&self) -> String {
        let port = match self.config.announced_port {
            0 => self.port.load(Ordering::Relaxed),
            port => port,
        };
        with_port(&self.config.broker_host, port)
    }

    /// The core of this moment. After a failure of the store another one takes its place, so it is not to be kept.
    pub fn core(&self) -> Arc<Core> {
        self.core.load_full()
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.broker_name
    }

    /// Lease time, see [`Core::now`].
    pub(crate) fn now(&self) -> i64 {
        self.core.load().now()
    }

    /// What accepts TLS connections, if there is a certificate.
    pub(crate) fn tls(&self) -> Option<&Acceptor> {
        self.tls.as_ref()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Cancelled when the broker stops.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    pub(crate) fn retention(&self) -> Retention<'_> {
        Retention { core: self.core(), state: &self.retention }
    }

    /// Records the port that the listener is bound to, which may have been chosen by the system.
    pub(crate) fn set_port(&self, port: u16) {
        self.port.store(port, Ordering::Relaxed);
    }

    pub(crate) fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock()
    }

    /// The address inside message ids.
    pub(crate) fn store_host(&self) -> SocketAddr {
        self.core().store_host()
    }

    /// A connection ended. `cut`: its peer closed or broke it, and was not merely silent.
    pub(crate) fn connection_closed(&self, peer: &Peer, cut: bool) {
        self.clients.lock().connection_closed(peer.connection);
        if let Some(liveness) = &self.liveness {
            liveness.lock().connection_ended(self.now(), peer.connection, cut);
        }
    }

    /// A client asked for messages through a sidecar.
    pub(crate) fn client_seen(&self, client: &str) {
        if let Some(liveness) = &self.liveness
            && !liveness.lock().seen(self.now(), client)
        {
            self.metrics.client_not_watched();
        }
    }

    /// A sidecar speaks for its clients. Answers which of those it takes for gone are alive elsewhere. `silent`: nothing is known of these but
    /// that they say nothing.
    ///
    /// # Errors
    /// The broker watches no clients.
    pub(crate) fn vouch(
        &self,
        peer: &Peer,
        body: VouchBody,
        silent: bool,
    ) -> Result<Vec<String>, BrokerError> {
        let Some(liveness) = &self.liveness else {
            return Err(BrokerError::NotSupported(
                "clientGoneAfter is 0: the broker does not watch clients".into(),
            ));
        };
        let now = self.now();
        let sidecar: Arc<str> = body.sidecar_id.into();
        let mut liveness = liveness.lock();
        liveness.sidecar_seen(&sidecar, peer.connection);
        for client in &body.alive {
            if !client.is_empty() && !liveness.vouch(now, &sidecar, client) {
                self.metrics.client_not_watched();
            }
        }
        for client in &body.left {
            liveness.client_left(now, &sidecar, client);
        }
        Ok(body
            .gone
            .into_iter()
            .filter(|client| liveness.client_lost(now, &sidecar, client, !silent))
            .collect())
    }

    /// Releases what clients hold that nobody has vouched for long enough. Returns the number of leases released.
    ///
    /// # Errors
    /// The store takes no writes; the clients are taken up again, and the next call tries once more.
    pub async fn release_lost_clients(&self) -> Result<u64, BrokerError> {
        let Some(liveness) = &self.liveness else { return Ok(0) };
        let gone = liveness.lock().sweep(self.now());
        if gone == ExpiredClients::default() {
            return Ok(0);
        }
        let clients = gone.lost.len() + gone.silent.len();
        match self.core().release_clients(&gone).await {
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

    /// Those of these clients that are watched, and when somebody last vouched for them, milliseconds since 1970.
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

    /// Whether this client is watched: somebody vouched for it, or it asked for messages, not long ago.
    pub(crate) fn is_watched(&self, client: &str) -> bool {
        self.liveness.as_ref().is_some_and(|liveness| liveness.lock().last_ms(client).is_some())
    }

    /// Clients whose life is watched.
    pub(crate) fn clients_watched(&self) -> usize {
        self.liveness.as_ref().map_or(0, |liveness| liveness.lock().len())
    }

    /// Reopens the store if it has failed or its directory has disappeared.
    pub(crate) fn reopen_if_failed(&self) {
        match self.core().store().health() {
            Health::Failed(reason) => self.reopen(&reason),
            // What is written to files without a name is lost.
            Health::Ok | Health::DiskFull if !self.store_options.store_exists() => {
                self.reopen("its directory is gone")
            }
            Health::Ok | Health::DiskFull => {}
        }
    }

    /// The store failed: what is in memory may be ahead of what is on disk, so all of it is read again.
    fn reopen(&self, reason: &str) {
        error!(reason, "the store failed and is opened again");
        let failed = self.core();
        failed.stop_polls();
        if let Err(error) = failed.store().close() {
            warn!(%error, "closing the failed store");
        }
        let port = self.port.load(Ordering::Relaxed);
        let options = self.store_options.clone();
        if !options.store_exists() {
            // A new one in its place would make everybody believe that there was never a message.
            error!(dir = %options.dir.display(), "the store is not there any more; the next try is in a second");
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
                error!(%error, "the store could not be opened again; the next try is in a second")
            }
        }
    }
}

/// Everybody who holds something from before gets the full time to be vouched for.
fn watch(config: &BrokerConfig, now_ms: i64, core: &Core) -> Option<Mutex<Liveness>> {
    let gone_after = i64::try_from(config.client_gone_after).unwrap_or(i64::MAX);
    if gone_after == 0 {
        return None;
    }
    let mut liveness = Liveness::new(now_ms, gone_after);
    for holder in core.holders() {
        liveness.holds(now_ms, &holder);
    }
    Some(Mutex::new(liveness))
}
