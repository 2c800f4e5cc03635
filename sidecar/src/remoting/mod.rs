//! The port for RocketMQ's remoting clients, which is their name server and all their brokers.
//!
//! The sidecar tracks only the leases of these clients. Each client connection gets its own
//! connections to the brokers, so brokers see every member of a group, whichever sidecar it uses.

mod consumers;
mod query;
mod relay;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use waybill_net::accept::{NewConnection, Overflow, accept_loop};
use waybill_net::listen::{canonical, listen};
use waybill_net::remoting::client::TlsProvider;
use waybill_net::remoting::decisions::DecisionRetries;
use waybill_net::remoting::route_memory::RouteMemory;
use waybill_net::remoting::server;
use waybill_net::tls::{TlsDetector, first_byte};
use waybill_ops::budget::{ConnectionShare, REMOTING_CONNECTIONS};
use waybill_ops::config::ConfigError;
use waybill_protocol::remoting::DEFAULT_MAX_FRAME;

use self::relay::Relay;
use crate::backend::routes::Routes;
use crate::backend::{RemoteTransport, SigningTransport, Transport, remote_options, tls_provider};
use crate::config::Config;
use crate::limits;
use crate::messaging::Messaging;
use crate::serve::{Limits, Tls};

const CONNECTION_LIMITS: server::Limits = server::Limits {
    frame_bytes: DEFAULT_MAX_FRAME,
    requests: limits::REMOTING_REQUESTS,
    response_bytes: limits::REMOTING_RESPONSE_BYTES,
    idle: Duration::from_secs(120),
};

/// Time that a stopping sidecar waits for remoting requests in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Binds `remotingListenPort`, or returns `None` if the port is off.
pub(crate) fn bind(config: &Config) -> io::Result<Option<TcpListener>> {
    let Ok(port) = u16::try_from(config.remoting_listen_port) else { return Ok(None) };
    let host = config.grpc_server_host.parse().map_err(io::Error::other)?;
    let explain = |error| io::Error::other(format!("{error}; choose another remotingListenPort"));
    listen(SocketAddr::new(host, port)).map(Some).map_err(explain)
}

/// The state that all remoting connections share.
pub(crate) struct RemotingPort {
    core: Arc<Messaging>,
    routes: Routes,
    route_memory: RouteMemory,
    decision_retries: DecisionRetries,
    broker_tls: TlsProvider,
    signing: Option<SigningTransport>,
}

impl RemotingPort {
    /// Creates a port that serves until the core stops.
    ///
    /// # Errors
    /// The file at `brokerCredentialsPath` cannot be used.
    pub(crate) fn new(core: Arc<Messaging>) -> Result<Self, ConfigError> {
        let now = core.config.get();
        let mut port = Self {
            routes: core.messages.routes(),
            route_memory: RouteMemory::default(),
            decision_retries: DecisionRetries::new(limits::REMOTING_REQUESTS),
            broker_tls: tls_provider(Arc::clone(&core.config)),
            signing: None,
            core,
        };
        if !now.broker_credentials_path.is_empty() {
            let (file, stop) = (&now.broker_credentials_path, port.core.stop.clone());
            port.signing =
                Some(SigningTransport::new(port.new_transport(Arc::default()), file, stop)?);
        }
        Ok(port)
    }

    /// Serves clients, with the certificate and connection limits of the gRPC port.
    pub(crate) async fn serve(self, listener: TcpListener, tls: Tls, limits: Limits) {
        if let Ok(address) = listener.local_addr() {
            tracing::info!(%address, "serving remoting clients");
        }
        let limits = limits.shared_in(&REMOTING_CONNECTIONS, &self.core.config.get());
        let (port, tasks) = (Arc::new(self), TaskTracker::new());
        let detector = Arc::new(tls.into_detector(limits.handshakes));
        let reject = |peer: SocketAddr| tracing::debug!(%peer, "too many remoting connections");
        let spawn = |NewConnection { socket, peer, permit }| {
            let (port, detector) = (Arc::clone(&port), Arc::clone(&detector));
            tasks.spawn(async move {
                let served = port.serve_client(socket, peer, &detector, limits.handshake_timeout);
                if let Err(error) = served.await {
                    tracing::debug!(%peer, %error, "connection closed before its first request");
                }
                drop(permit);
            });
        };
        let accepting =
            accept_loop(&listener, limits.connections, Overflow::Reject(&reject), spawn);
        port.core.stop.run_until_cancelled(accepting).await;
        drop(listener);
        tasks.close();
        // Clients repeat unanswered requests through another sidecar.
        let _finished = timeout(STOP_TIMEOUT, tasks.wait()).await;
    }

    async fn serve_client(
        self: Arc<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        detector: &TlsDetector,
        handshake_timeout: Duration,
    ) -> io::Result<()> {
        let local = canonical(socket.local_addr()?);
        // Java clients connect to a name server long before their first request.
        let first = timeout(CONNECTION_LIMITS.idle, first_byte(&socket)).await??;
        let stream = timeout(handshake_timeout, detector.accept(socket, first)).await??;
        let stop = self.core.stop.clone();
        server::serve(stream, peer, Relay::new(self, local, peer), CONNECTION_LIMITS, stop).await;
        Ok(())
    }

    /// Returns a transport with connections of its own, which close when it is dropped.
    fn new_transport(&self, client: Arc<ConnectionShare>) -> Arc<dyn Transport> {
        let remote =
            RemoteTransport::new(remote_options(&self.core.config.get())).for_client(client);
        let remote =
            Arc::new(remote.with_tls(Arc::clone(&self.broker_tls)).with_responding_listener());
        match &self.signing {
            Some(signing) => Arc::new(signing.wrap(remote)),
            None => remote,
        }
    }
}
