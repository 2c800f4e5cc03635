//! The remoting client: one multiplexed connection per address, opened and reopened on demand.

mod connection;
mod silence;
mod socket;

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use waybill_ops::budget::ConnectionShare;
use waybill_protocol::remoting::{Command, FLAG_ONEWAY};

use self::connection::SendError;
pub(super) use self::connection::probe;
pub use self::{
    connection::{CloseReason, Connection},
    socket::ConnectError,
};
use super::{
    incoming::{IncomingRequests, OnRequest},
    transport::{Transport, TransportError},
};
use crate::tls::{CertificateError, Connector, Stream};

/// Backoff after the first failed connect, doubling up to [`BACKOFF_MAX`]. Requests fail at once
/// during the backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Short, so a restarted broker is soon used again. Only a request triggers a new attempt.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Limits of client connections.
#[derive(Clone, Copy, Debug)]
pub struct RemoteOptions {
    /// Time limit for connecting, including name resolution and the TLS handshake.
    pub connect_timeout: Duration,
    /// Maximum number of requests in flight on one connection; at least 1.
    pub max_in_flight: usize,
    /// The largest frame accepted, in bytes.
    pub max_frame: usize,
}

/// Called before each new connection. Returns its TLS connector, or `None` for plaintext.
pub type TlsProvider = Arc<dyn Fn() -> Result<Option<Connector>, CertificateError> + Send + Sync>;

/// Opens the streams of a [`RemoteTransport`].
#[async_trait]
pub trait Dialer: Send + Sync {
    /// Connects to `address` (`host:port`) within `limit`.
    async fn dial(&self, address: &str, limit: Duration) -> io::Result<Stream>;
}

struct TcpDialer(TlsProvider);

#[async_trait]
impl Dialer for TcpDialer {
    async fn dial(&self, address: &str, limit: Duration) -> io::Result<Stream> {
        let tls = (self.0)().map_err(io::Error::other)?;
        socket::connect(address, tls.as_ref(), limit).await.map_err(io::Error::other)
    }
}

/// A [`Transport`] to brokers and name servers over TCP.
///
/// A connection is closed when its server stays silent while it owes a response, or when the
/// transport is dropped. Needs a tokio runtime.
pub struct RemoteTransport {
    options: RemoteOptions,
    dialer: Box<dyn Dialer>,
    endpoints: Mutex<HashMap<String, Arc<Endpoint>>>,
    /// Number of connections opened so far.
    opened: AtomicU64,
    incoming: IncomingRequests,
    client: Option<Arc<ConnectionShare>>,
}

/// The state of one server address.
#[derive(Default)]
struct Endpoint {
    current: Mutex<Option<Arc<Connection>>>,
    /// Number of the latest connection.
    number: AtomicU64,
    /// Locked while one caller connects; the others wait for its result.
    connecting: tokio::sync::Mutex<Backoff>,
}

#[derive(Default)]
struct Backoff {
    failures: u32,
    /// The end of the backoff, and the error of the last attempt.
    down: Option<(Instant, String)>,
}

impl RemoteTransport {
    /// Returns a transport that uses plaintext.
    #[must_use]
    pub fn new(options: RemoteOptions) -> Self {
        Self {
            options,
            dialer: Box::new(TcpDialer(Arc::new(|| Ok(None)))),
            endpoints: Mutex::default(),
            opened: AtomicU64::new(0),
            incoming: IncomingRequests::default(),
            client: None,
        }
    }

    /// Lets `tls` decide how each new connection is secured.
    #[must_use]
    pub fn with_tls(self, tls: TlsProvider) -> Self {
        self.with_dialer(TcpDialer(tls))
    }

    /// Replaces TCP and TLS with the streams of `dialer`, such as those of a simulated network.
    #[must_use]
    pub fn with_dialer(self, dialer: impl Dialer + 'static) -> Self {
        Self { dialer: Box::new(dialer), ..self }
    }

    /// Also passes requests that expect a response to the listener of [`Transport::on_request`].
    ///
    /// The listener sends each response with [`Transport::oneway`].
    #[must_use]
    pub fn with_responding_listener(mut self) -> Self {
        self.incoming.responds = true;
        self
    }

    /// Serves one client only, whose account pays for large responses. Reading waits for its share.
    #[must_use]
    pub fn for_client(self, client: Arc<ConnectionShare>) -> Self {
        Self { client: Some(client), ..self }
    }

    fn endpoint(&self, address: &str) -> Arc<Endpoint> {
        let mut endpoints = self.endpoints.lock();
        if let Some(endpoint) = endpoints.get(address) {
            return Arc::clone(endpoint);
        }
        // Addresses change, especially those of pods: drop the unused ones without a connection.
        endpoints
            .retain(|_, endpoint| Arc::strong_count(endpoint) > 1 || endpoint.open().is_some());
        Arc::clone(endpoints.entry(address.to_owned()).or_default())
    }

    /// Returns the open connection to `address`, connecting first if necessary.
    async fn connection(
        &self,
        endpoint: &Endpoint,
        address: &str,
    ) -> Result<Arc<Connection>, TransportError> {
        if let Some(connection) = endpoint.open() {
            return Ok(connection);
        }
        let mut backoff = endpoint.connecting.lock().await;
        if let Some(connection) = endpoint.open() {
            return Ok(connection);
        }
        if let Some((until, reason)) = &backoff.down
            && Instant::now() < *until
        {
            return Err(TransportError::Unreachable(reason.clone()));
        }
        // Boxed, or the future of every request would have room for this rare step.
        match Box::pin(self.connect(endpoint, address)).await {
            Ok(connection) => {
                if backoff.failures > 0 {
                    tracing::info!(address, "connected again");
                }
                *backoff = Backoff::default();
                endpoint
                    .number
                    .store(self.opened.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                *endpoint.current.lock() = Some(Arc::clone(&connection));
                Ok(connection)
            }
            Err(error) => {
                let reason = format!("{address}: {error}");
                if backoff.failures == 0 {
                    tracing::warn!(address, %error, "cannot connect");
                }
                let wait =
                    BACKOFF_MIN.saturating_mul(1 << backoff.failures.min(8)).min(BACKOFF_MAX);
                backoff.failures = backoff.failures.saturating_add(1);
                backoff.down = Some((Instant::now() + wait, reason.clone()));
                Err(TransportError::Unreachable(reason))
            }
        }
    }

    async fn connect(&self, endpoint: &Endpoint, address: &str) -> io::Result<Arc<Connection>> {
        let limit = self.options.connect_timeout;
        let stream = self.dialer.dial(address, limit).await?;
        let connection = Connection::start(
            address,
            stream,
            &self.options,
            self.incoming.clone(),
            self.client.clone(),
        );
        connection.watch_for_silence();
        // A frozen process, or a relay that lost its backend, still accepts connections. Probe
        // first, because an unsent request can go to another broker.
        if endpoint.fell_silent()
            && !matches!(timeout(limit, connection.call(probe())).await, Ok(Ok(_)))
        {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the server accepts connections but does not respond",
            ));
        }
        Ok(Arc::new(connection))
    }

    /// Runs `step` on the connection to `address`. Retries once on a new connection if the first
    /// was closed before anything was sent.
    async fn on_connection<T, F>(
        &self,
        address: &str,
        mut request: Command,
        step: F,
    ) -> Result<T, TransportError>
    where
        F: AsyncFn(&Connection, Command) -> Result<T, SendError>,
    {
        let endpoint = self.endpoint(address);
        for _ in 0..2 {
            let connection = self.connection(&endpoint, address).await?;
            match step(&connection, request).await {
                Ok(done) => return Ok(done),
                Err(SendError::Overloaded) => return Err(TransportError::Overloaded),
                Err(SendError::Closed(unsent)) => request = *unsent,
            }
        }
        Err(TransportError::Unreachable(format!("{address}: closes connections at once")))
    }
}

impl Endpoint {
    /// Whether the last connection was closed because the server stopped responding.
    fn fell_silent(&self) -> bool {
        self.current.lock().as_ref().is_some_and(|connection| connection.fell_silent())
    }

    fn open(&self) -> Option<Arc<Connection>> {
        self.current.lock().as_ref().filter(|connection| connection.is_open()).cloned()
    }
}

#[async_trait]
impl Transport for RemoteTransport {
    async fn call(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, TransportError> {
        let deadline = Instant::now() + timeout;
        let sent = self.on_connection(address, request, async |connection, request| {
            connection.send(request).await
        });
        let waiting =
            timeout_at(deadline, sent).await.map_err(|_late| not_sent_in_time(address))??;
        timeout_at(deadline, waiting.response()).await.map_err(|_late| TransportError::Timeout)?
    }

    fn connection(&self, address: &str) -> u64 {
        self.endpoints
            .lock()
            .get(address)
            .map_or(0, |endpoint| endpoint.number.load(Ordering::Relaxed))
    }

    fn on_request(&self, listener: OnRequest) {
        self.incoming.listen(listener);
    }

    async fn oneway(
        &self,
        address: &str,
        mut request: Command,
        timeout: Duration,
    ) -> Result<(), TransportError> {
        request.flag |= FLAG_ONEWAY;
        let sent = self.on_connection(address, request, async |connection, request| {
            connection.post(request).await
        });
        timeout_at(Instant::now() + timeout, sent)
            .await
            .map_err(|_late| not_sent_in_time(address))?
    }
}

fn not_sent_in_time(address: &str) -> TransportError {
    TransportError::Unreachable(format!("{address}: no connection in time"))
}

/// Returns whether a request only tests its connection. Any response satisfies it.
#[must_use]
pub fn is_probe(request: &Command) -> bool {
    static PROBE: std::sync::LazyLock<Command> = std::sync::LazyLock::new(probe);
    request.code == PROBE.code && request.body == PROBE.body
}
