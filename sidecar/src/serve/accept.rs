//! Admits client connections: PROXY header, TLS handshake and first bytes, within a time limit.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use waybill_net::{
    accept::{NewConnection, Overflow, accept_loop},
    listen::canonical,
    tls::{Stream, TlsDetector, first_byte},
};
use waybill_ops::budget::{Budget, CONNECTIONS};

use super::{
    io::{ClientIo, PREFACE},
    proxy,
    slot::ConnectionSlot,
    tls::Tls,
};
use crate::config::Config;

/// Capacity of the queue of admitted connections for the gRPC server.
const READY: usize = 64;

/// Limits of [`incoming`].
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of connections. More are closed.
    pub connections: usize,
    /// Maximum number of concurrent TLS handshakes. More wait.
    pub handshakes: usize,
    /// Time limit from the accept to the end of the HTTP/2 preface.
    pub handshake_timeout: Duration,
    /// Whether a connection may begin with the PROXY protocol.
    pub proxy_protocol: bool,
}

impl Limits {
    /// Makes `connections` the share of one user, and returns the limits of the whole port.
    pub(crate) fn shared_in(self, budget: &Budget, config: &Config) -> Self {
        // A limit that somebody has chosen may protect something that the sidecar cannot see.
        let has_spares = config.grpc_spare_connections_enable
            || config.grpc_max_connections == Config::default().grpc_max_connections;
        let most = budget.allow_connections(self.connections);
        Self { connections: if has_spares { most } else { most.min(self.connections) }, ..self }
    }
}

waybill_ops::metrics! {
    /// Metrics of client connections. Cheap to clone.
    #[derive(Clone, Debug)]
    pub struct ServeMetrics {
        /// Open client connections
        open: Gauge = "waybill_sidecar_connections";
        /// Client connections rejected at the connection limit
        refused: Counter = "waybill_sidecar_connections_refused";
        /// Client connections that failed or timed out before the HTTP/2 preface
        failed: Counter = "waybill_sidecar_handshakes_failed";
    }
}

impl ServeMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.register_table(registry);
    }
}

/// The shared state for turning a new socket into a [`ClientIo`].
struct Admission {
    detector: TlsDetector,
    limits: Limits,
    metrics: ServeMetrics,
    ready: mpsc::Sender<io::Result<ClientIo>>,
    abort: CancellationToken,
}

/// Yields admitted connections for the gRPC server until `stop`. `abort` ends those still open.
pub fn incoming(
    listener: TcpListener,
    tls: Tls,
    limits: Limits,
    metrics: ServeMetrics,
    stop: CancellationToken,
    abort: CancellationToken,
) -> ReceiverStream<io::Result<ClientIo>> {
    let (ready, connections) = mpsc::channel(READY);
    let detector = tls.into_detector(limits.handshakes);
    let admission = Arc::new(Admission { detector, limits, metrics, ready, abort });
    tokio::spawn(stop.run_until_cancelled_owned(accept_clients(listener, admission)));
    ReceiverStream::new(connections)
}

async fn accept_clients(listener: TcpListener, admission: Arc<Admission>) {
    let reject = |peer: SocketAddr| {
        admission.metrics.refused.inc();
        tracing::debug!(%peer, "too many connections");
    };
    let spawn = |NewConnection { socket, peer, permit }| {
        let slot =
            ConnectionSlot::new(Some(permit), &admission.metrics.open, admission.abort.clone());
        let admission = Arc::clone(&admission);
        tokio::spawn(async move {
            match timeout(admission.limits.handshake_timeout, admission.admit(socket, peer, slot))
                .await
            {
                Ok(Ok(client)) => {
                    // If the server has stopped, this drops the connection.
                    let _ = admission.ready.send(Ok(client)).await;
                }
                Ok(Err(error)) => admission.reject(peer, &error.to_string()),
                Err(_late) => admission.reject(peer, "too slow"),
            }
        });
    };
    let overflow = Overflow::Displace(&CONNECTIONS, &reject);
    accept_loop(&listener, admission.limits.connections, overflow, spawn).await;
}

impl Admission {
    fn reject(&self, peer: SocketAddr, reason: &str) {
        self.metrics.failed.inc();
        tracing::debug!(%peer, reason, "connection closed before its first call");
    }

    async fn admit(
        &self,
        mut socket: TcpStream,
        mut peer: SocketAddr,
        slot: ConnectionSlot,
    ) -> io::Result<ClientIo> {
        let mut first = first_byte(&socket).await?;
        if self.limits.proxy_protocol {
            let client = match first {
                proxy::V2_FIRST => Some(proxy::read_v2(&mut socket).await?),
                _ if Some(&first) == PREFACE.first() => {
                    // "PROXY", "POST" and the HTTP/2 preface all begin with "P".
                    let mut seen = [0; proxy::V1.len()];
                    socket.read_exact(&mut seen).await?;
                    if seen != *proxy::V1 {
                        return ClientIo::new(Stream::Plain(socket), &seen, peer, slot).await;
                    }
                    Some(proxy::read_v1(&mut socket).await?)
                }
                _other => None,
            };
            if let Some(client) = client {
                peer = client.map_or(peer, canonical);
                first = first_byte(&socket).await?;
            }
        }
        ClientIo::new(self.detector.accept(socket, first).await?, &[], peer, slot).await
    }
}
