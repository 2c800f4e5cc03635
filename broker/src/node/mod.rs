//! A broker process: its configuration, its ports and its logs.
//!
//! On a volume it has one log and no peers. With an object store, [`takeover`](crate::takeover)
//! decides which logs it has.

mod admin;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use waybill_ops::clock::{Clock, SystemClock};
use waybill_ops::config::Invalid;
use waybill_protocol::internal::logs::LogMemory;
use waybill_protocol::remoting::{Command, HostStatus};

use crate::config::BrokerConfig;
use crate::gate::Gate;
use crate::server::{self, Peer, Ports};
use crate::takeover::{self, Host, HostError, ObjectSource};
use crate::{Broker, BrokerError};

/// A broker process. Clones share it.
#[derive(Debug, Clone)]
pub struct Node(Logs);

#[derive(Debug, Clone)]
enum Logs {
    /// Nobody can take this log, so its requests need no proof of ownership.
    Volume(Arc<Broker>),
    Objects(Arc<Host>),
}

/// The reason why a process cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The certificate, the users or the broker's own keys cannot be used.
    #[error("{}", .0.reason)]
    File(Invalid),
    /// The volume cannot be opened.
    #[error(transparent)]
    Volume(#[from] BrokerError),
    /// The configuration of the object store cannot be used.
    #[error(transparent)]
    Objects(#[from] HostError),
}

impl Node {
    /// Opens the volume, which blocks, or prepares the object store without using the network.
    ///
    /// # Errors
    /// The configuration or a file that it names is unusable, or the volume cannot be opened.
    pub fn open(config: BrokerConfig) -> Result<Self, OpenError> {
        Self::open_with_known_logs(config, LogMemory::default())
    }

    /// Like [`Node::open`], and compares the own log with the one that the operator remembers.
    ///
    /// # Errors
    /// See [`Node::open`].
    pub fn open_with_known_logs(config: BrokerConfig, known: LogMemory) -> Result<Self, OpenError> {
        let mut gate = Gate::load(config).map_err(OpenError::File)?;
        gate.known_logs = Arc::new(known);
        let (config, clock) = (gate.config.load_full(), Arc::new(SystemClock::new()));
        if !config.has_object_store() {
            let broker = Broker::open_in(gate.clone(), gate.config, clock, |_| {})?;
            return Ok(Self(Logs::Volume(broker)));
        }
        let objects = takeover::bucket(&config).map_err(HostError::from)?;
        Ok(Self(Logs::Objects(Host::new(gate, objects, clock)?)))
    }

    /// Like [`Node::open`], with any object store and with the clock that the logs use.
    ///
    /// # Errors
    /// The configuration, or a file that it names, is unusable.
    pub fn on_objects(
        config: BrokerConfig,
        objects: ObjectSource,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, HostError> {
        Ok(Self(Logs::Objects(Host::new(Gate::load(config)?, objects, clock)?)))
    }

    /// Gives RocketMQ's clients with a volume's leases the time that gRPC takes to reconnect. Call
    /// it before serving, if their sidecar was away with the broker.
    pub fn wait_for_reconnects(&self) {
        if let Logs::Volume(broker) = &self.0 {
            broker.wait_for_reconnects();
        }
    }

    /// Serves until `stop`, then drains requests and closes each log, or hands it to a peer.
    ///
    /// The future fails if the own log in an object store cannot be opened at the start. It waits
    /// for an object store that is merely unreachable.
    pub fn serve(
        &self,
        ports: impl Into<Ports>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<(), HostError>> {
        let (logs, ports) = (self.0.clone(), ports.into());
        // Boxed for the reason given at `Broker::handle_boxed`.
        Box::pin(async move {
            let ended = CancellationToken::new();
            let _ends = ended.clone().drop_guard();
            match logs {
                Logs::Volume(broker) => {
                    broker.gate.watch(&ended);
                    serve_volume(broker, ports, stop).map(Ok).await
                }
                Logs::Objects(host) => {
                    host.gate.watch(&ended);
                    host.serve(ports, stop).await
                }
            }
        })
    }

    /// Handles a request from this process as the remoting port would, but without access control.
    pub fn handle<'a>(
        &'a self,
        peer: &'a Peer,
        request: Command,
    ) -> BoxFuture<'a, Option<Command>> {
        match &self.0 {
            Logs::Volume(broker) => broker.handle_boxed(peer, request),
            Logs::Objects(host) => host.handle(peer, request),
        }
    }

    /// Returns the broker of a log, while this process serves it.
    pub fn broker(&self, log: &str) -> Option<Arc<Broker>> {
        match &self.0 {
            Logs::Volume(broker) => (broker.name() == log).then(|| Arc::clone(broker)),
            Logs::Objects(host) => host.broker(log),
        }
    }

    /// Checks that the process serves its own log, and can confirm changes to it.
    ///
    /// # Errors
    /// The reason why the process is not ready.
    pub fn ready(&self) -> Result<(), String> {
        match &self.0 {
            Logs::Volume(broker) => broker.ready(),
            Logs::Objects(host) => host.ready(),
        }
    }

    /// Returns the hosted logs and the peers, or `None` on a volume.
    pub fn hosting(&self) -> Option<HostStatus> {
        self.host().map(|host| host.status())
    }

    /// Applies the dynamic keys of `file` to all logs; see [`Broker::reconfigure`].
    ///
    /// # Errors
    /// A new value conflicts with a setting fixed at startup.
    pub fn reconfigure(&self, file: &BrokerConfig) -> Result<Vec<String>, Invalid> {
        match &self.0 {
            Logs::Volume(broker) => broker.reconfigure(file),
            Logs::Objects(host) => host.reconfigure(file),
        }
    }

    /// Applies a file that has changed, and logs what of it does not take effect.
    pub fn reload(&self, file: &BrokerConfig) {
        match self.reconfigure(file) {
            Ok(waiting) => {
                waiting.iter().for_each(|key| warn!(key, "new value takes effect after a restart"))
            }
            Err(invalid) => {
                error!(key = invalid.key, "{}, given the settings fixed at startup", invalid.reason)
            }
        }
    }

    fn host(&self) -> Option<&Arc<Host>> {
        match &self.0 {
            Logs::Volume(_) => None,
            Logs::Objects(host) => Some(host),
        }
    }
}

impl Broker {
    /// Serves this broker as the only log of a [`Node`].
    pub fn serve(
        self: &Arc<Self>,
        ports: impl Into<Ports>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Node(Logs::Volume(Arc::clone(self))).serve(ports, stop).map(drop).boxed()
    }
}

async fn serve_volume(broker: Arc<Broker>, ports: Ports, stop: CancellationToken) {
    if let Ok(address) = ports.main.local_addr() {
        broker.set_port(address.port());
        let announced = broker.announced_address();
        info!(name = broker.name(), %address, announced, "broker listens");
    }
    let tasks = broker.spawn_periodic_work();
    let accepting = CancellationToken::new();
    let grace = Duration::from_secs(broker.config().shutdown_grace_seconds);
    let metrics = Arc::clone(broker.metrics());
    let listener = server::Listener::new(&broker.gate, move || Some(Arc::clone(&metrics)));
    let serving =
        tokio::spawn(listener.serve(Arc::clone(&broker), ports, accepting.clone(), grace));
    stop.cancelled().await;
    server::announce_taken_keys(&broker).await;
    // End long polls first, so that only short requests remain to drain.
    broker.stopping().cancel();
    broker.core().receive.stop_polls();
    accepting.cancel();
    if let Err(error) = serving.await {
        error!(%error, "the listener failed");
    }
    // The last requests may have taken or freed keys.
    server::announce_taken_keys(&broker).await;
    tasks.iter().for_each(JoinHandle::abort);
    broker.close();
}
