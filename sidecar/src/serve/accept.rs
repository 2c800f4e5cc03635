//! Admits client connections: PROXY header, TLS handshake and HTTP/2 preface, within a time limit.

use std::{
    future::Future, io, net::SocketAddr, pin::Pin, sync::Arc, task::Context, time::Duration,
};

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use waybill_net::{
    accept::{NewConnection, Overflow, accept_loop},
    listen::canonical,
    tls::{Stream, TlsDetector, first_byte},
};

use super::{
    io::{ClientIo, PREFACE},
    proxy,
    tls::Tls,
};

/// Capacity of the queue of admitted connections for the gRPC server.
const READY: usize = 64;

/// Limits of [`incoming`].
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of connections. More are closed at once.
    pub connections: usize,
    /// Maximum number of concurrent TLS handshakes. More wait.
    pub handshakes: usize,
    /// Time limit from the accept to the end of the HTTP/2 preface.
    pub handshake_timeout: Duration,
    /// Whether a connection may begin with the PROXY protocol.
    pub proxy_protocol: bool,
}

/// Metrics of client connections. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ServeMetrics {
    open: Gauge,
    refused: Counter,
    failed: Counter,
}

impl ServeMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "waybill_sidecar_connections",
            "Connections of clients that are open",
            self.open.clone(),
        );
        registry.register(
            "waybill_sidecar_connections_refused",
            "Connections of clients that were closed because there were too many",
            self.refused.clone(),
        );
        registry.register(
            "waybill_sidecar_handshakes_failed",
            "Connections of clients that did not come to speak HTTP/2 in time",
            self.failed.clone(),
        );
    }
}

/// Counts a connection against the limit and in the gauge until dropped.
pub(super) struct Place {
    open: Gauge,
    _permit: OwnedSemaphorePermit,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Place {
    fn new(permit: OwnedSemaphorePermit, open: &Gauge, cut: CancellationToken) -> Self {
        open.inc();
        Self { open: open.clone(), _permit: permit, cut: Box::pin(cut.cancelled_owned()) }
    }

    /// Whether the connection must end now. Otherwise the task is woken when it must.
    pub(super) fn cut(&mut self, context: &mut Context<'_>) -> bool {
        self.cut.as_mut().poll(context).is_ready()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.open.dec();
    }
}

/// The shared state for turning a new socket into a [`ClientIo`].
struct Door {
    detector: TlsDetector,
    limits: Limits,
    metrics: ServeMetrics,
    ready: mpsc::Sender<io::Result<ClientIo>>,
    cut: CancellationToken,
}

/// Yields admitted connections for the gRPC server until `stop`. `abort` ends those still open.
pub fn incoming(
    listener: TcpListener,
    tls: Tls,
    limits: Limits,
    metrics: ServeMetrics,
    stop: CancellationToken,
    cut: CancellationToken,
) -> ReceiverStream<io::Result<ClientIo>> {
    let (ready, connections) = mpsc::channel(READY);
    let detector = tls.into_detector(limits.handshakes);
    let door = Arc::new(Door { detector, limits, metrics, ready, cut });
    tokio::spawn(stop.run_until_cancelled_owned(accept_clients(listener, door)));
    ReceiverStream::new(connections)
}

async fn accept_clients(listener: TcpListener, door: Arc<Door>) {
    let reject = |peer: SocketAddr| {
        door.metrics.refused.inc();
        tracing::debug!(%peer, "too many connections");
    };
    let spawn = |NewConnection { socket, peer, permit }| {
        let place = Place::new(permit, &door.metrics.open, door.cut.clone());
        let door = Arc::clone(&door);
        tokio::spawn(async move {
            match timeout(door.limits.handshake_timeout, door.admit(socket, peer, place)).await {
                Ok(Ok(client)) => {
                    // If the server has stopped, this drops the connection.
                    let _ = door.ready.send(Ok(client)).await;
                }
                Ok(Err(error)) => door.refuse(peer, &error.to_string()),
                Err(_late) => door.refuse(peer, "too slow"),
            }
        });
    };
    accept_loop(&listener, door.limits.connections, Overflow::Reject(&reject), spawn).await;
}

impl Door {
    fn refuse(&self, peer: SocketAddr, reason: &str) {
        self.metrics.failed.inc();
        tracing::debug!(%peer, reason, "connection closed before its first call");
    }

    async fn admit(
        &self,
        mut socket: TcpStream,
        mut peer: SocketAddr,
        place: Place,
    ) -> io::Result<ClientIo> {
        let mut first = first_byte(&socket).await?;
        if self.limits.proxy_protocol {
            let client = match first {
                proxy::V2_FIRST => Some(proxy::read_v2(&mut socket).await?),
                _ if Some(&first) == PREFACE.first() => {
                    // "PROXY" and the HTTP/2 preface both begin with "PR".
                    let mut seen = [0; proxy::V1.len()];
                    socket.read_exact(&mut seen).await?;
                    if seen != *proxy::V1 {
                        return ClientIo::new(Stream::Plain(socket), &seen, peer, place).await;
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
        ClientIo::new(self.detector.accept(socket, first).await?, &[], peer, place).await
    }
}
