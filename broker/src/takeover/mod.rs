//! The logs that a process hosts from an object store: its own, and those of its peers.
//!
//! Each hosted log is a [`Broker`] with a port of its own. Safety never depends on this module,
//! because the store fences a former owner. A wrong decision here only moves a log needlessly.

mod caches;
pub mod decide;
mod full_cache;
mod metrics;
mod moves;
mod objects;
mod peers;
mod port;
mod state;
mod tenure;
pub mod watch;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use waybill_net::remoting::Transport;
use waybill_net::remoting::route_memory::RouteMemory;
use waybill_ops::address::with_port;
use waybill_ops::clock::Clock;
use waybill_ops::config::{Invalid, Validate};
use waybill_protocol::remoting::{Command, HostPeer, HostStatus};

use self::decide::Takeover;
use self::metrics::HostMetrics;
pub(crate) use self::objects::bucket;
pub use self::objects::{ObjectSource, log_options, move_out};
use self::port::Port;
use self::tenure::Tenure;
use crate::Broker;
use crate::config::{BrokerConfig, EffectiveConfig};
use crate::gate::Gate;
use crate::server::{Peer, Ports};
use waybill_store::StoreError;

/// Ext field of a response to INSPECT: the process that hosts the log, unless that is its own.
pub const HOSTED_BY: &str = "hostedBy";
/// Ext field of a response to INSPECT, present while the object store accepts no writes.
pub const STALLED: &str = "stalled";

/// A shorter outage of the object store does not count: it would make all brokers unready at once.
const UNREADY_AFTER: Duration = Duration::from_secs(10);

/// The reason why a log cannot be hosted.
#[derive(Debug, Clone, thiserror::Error)]
pub enum HostError {
    /// The configuration, or the object store that it names, cannot be used.
    #[error("{0}")]
    Unusable(String),
    /// Another broker claimed the log first.
    #[error("another broker has just taken the log; see waybill broker list")]
    Fenced,
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The log or the cache is damaged, locked or unreadable.
    #[error("{0}")]
    Failed(String),
}

impl From<StoreError> for HostError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Fenced => Self::Fenced,
            StoreError::Unusable(_) => Self::Unusable(error.to_string()),
            StoreError::ObjectStore(_) => Self::Unavailable(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<Invalid> for HostError {
    fn from(Invalid { key, reason }: Invalid) -> Self {
        Self::Unusable(format!("{key}: {reason}"))
    }
}

/// The logs of a process with an object store.
pub(crate) struct Host {
    /// The name of the process and of its own log.
    pub(crate) name: String,
    instance: String,
    config: EffectiveConfig,
    objects: ObjectSource,
    clock: Arc<dyn Clock>,
    port: AtomicU16,
    pub(crate) gate: Gate,
    transport: Arc<dyn Transport>,
    routes: RouteMemory,
    metrics: HostMetrics,
    tenures: RwLock<BTreeMap<String, Arc<Tenure>>>,
    version: tokio::sync::watch::Sender<u64>,
    takeover: Mutex<Takeover>,
    /// The own log has been open once, which proves the object store and the directory usable.
    started: AtomicBool,
    stopping: CancellationToken,
    /// Cancelled after the logs have been handed over.
    stopped: CancellationToken,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Host {
    /// Prepares a process without using the network.
    pub(crate) fn new(
        gate: Gate,
        objects: ObjectSource,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, HostError> {
        let effective = Arc::clone(&gate.config);
        let config = effective.load_full();
        config.validate()?;
        let host = Arc::new(Self {
            instance: format!("{:016x}", RandomState::new().hash_one(&config.broker_name)),
            objects,
            clock,
            port: AtomicU16::new(config.listen_port),
            transport: gate.connect()?,
            gate,
            routes: RouteMemory::default(),
            metrics: HostMetrics::default(),
            tenures: RwLock::default(),
            version: tokio::sync::watch::Sender::new(0),
            takeover: Mutex::default(),
            started: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            stopped: CancellationToken::new(),
            config: effective,
            name: config.broker_name.clone(),
        });
        metrics::register(&host);
        Ok(host)
    }

    /// Takes the own log and serves until `stop`, then hands every log to a peer.
    pub(crate) async fn serve(
        self: Arc<Self>,
        ports: Ports,
        stop: CancellationToken,
    ) -> Result<(), HostError> {
        let address =
            ports.main.local_addr().map_err(|error| HostError::Failed(error.to_string()))?;
        self.port.store(address.port(), Ordering::Relaxed);
        let serving = Port::new(&self, &self.name).spawn(ports, self.stopped.clone());
        let running = async {
            self.start().await?;
            info!(name = self.name, %address, announced = self.address(), "broker listens");
            self.watch_peers().await;
            Ok(())
        };
        let outcome = stop.run_until_cancelled(running).await.unwrap_or(Ok(()));
        self.hand_over_all().await;
        self.stopped.cancel();
        if let Err(error) = serving.await {
            error!(%error, "the listener failed");
        }
        outcome
    }

    pub(crate) fn handle<'a>(
        self: &Arc<Self>,
        peer: &'a Peer,
        request: Command,
    ) -> BoxFuture<'a, Option<Command>> {
        let port = Port::new(self, &self.name);
        Box::pin(async move { port.respond(peer, request, false).await })
    }

    pub(crate) fn broker(&self, log: &str) -> Option<Arc<Broker>> {
        self.tenure(log)?.broker()
    }

    pub(crate) fn ready(&self) -> Result<(), String> {
        if let Some(broker) = self.broker(&self.name) {
            return match broker.core().state.store().object_outage(UNREADY_AFTER) {
                Some(reason) => Err(format!("sends cannot be confirmed: {reason}")),
                None => broker.ready(),
            };
        }
        Err(match self.owner(&self.name) {
            _ if self.stopping.is_cancelled() => "the broker is stopping".into(),
            Some((host, _)) => format!("{} hosts this broker's log", host.name),
            None if self.started.load(Ordering::Relaxed) && self.tenure(&self.name).is_none() => {
                "another process has taken this broker's log; see waybill broker take".into()
            }
            None => "waiting for the log from the object store".into(),
        })
    }

    /// Returns the hosted logs and the peers.
    pub(crate) fn status(&self) -> HostStatus {
        // Read first, so that a concurrent change is reported again instead of never.
        let version = *self.version.borrow();
        let config = self.config.load_full();
        let peer = |(name, address): (&str, &str)| HostPeer {
            name: name.to_owned(),
            address: address.to_owned(),
            instance: self.takeover.lock().instance_of(name).unwrap_or_default().to_owned(),
        };
        HostStatus {
            name: self.name.clone(),
            address: self.address(),
            instance: self.instance.clone(),
            version,
            stopping: self.stopping.is_cancelled(),
            logs: self.all_tenures().iter().filter_map(|tenure| tenure.describe()).collect(),
            peers: config.peers().into_iter().map(peer).collect(),
        }
    }

    pub(crate) fn reconfigure(&self, file: &BrokerConfig) -> Result<Vec<String>, Invalid> {
        let wanted = Arc::new(self.config.load().with_dynamic_keys_of(file));
        wanted.validate()?;
        self.config.store(Arc::clone(&wanted));
        self.announce_change();
        for tenure in self.all_tenures() {
            if !self.may_host(&tenure.name) {
                info!(log = tenure.name, "the log has left takeoverPeers, closing it");
                tenure.release.cancel();
            } else if let Some(broker) = tenure.broker() {
                broker.reconfigure(&wanted)?;
            }
        }
        Ok(wanted.needs_restart(file))
    }

    /// Returns the metrics of the process as a whole.
    pub(crate) fn registry(&self) -> Arc<Mutex<Registry>> {
        self.metrics.registry()
    }

    fn address(&self) -> String {
        let config = self.config.load();
        with_port(&config.broker_host, config.port_to_announce(self.port.load(Ordering::Relaxed)))
    }

    /// Returns the index of a broker in `takeoverPeers`.
    fn peer_index(&self, name: &str) -> Option<usize> {
        self.config.load().peers().iter().position(|(peer, _)| *peer == name)
    }

    fn may_host(&self, log: &str) -> bool {
        log == self.name || self.peer_index(log).is_some()
    }

    fn tenure(&self, log: &str) -> Option<Arc<Tenure>> {
        self.tenures.read().get(log).cloned()
    }

    fn all_tenures(&self) -> Vec<Arc<Tenure>> {
        self.tenures.read().values().cloned().collect()
    }

    pub(crate) fn brokers(&self) -> Vec<Arc<Broker>> {
        self.all_tenures().iter().filter_map(|tenure| tenure.broker()).collect()
    }

    /// Wakes the sidecars that wait for a new status.
    fn announce_change(&self) {
        self.version.send_modify(|version| *version += 1);
    }
}
