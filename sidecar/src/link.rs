//! A client's connection as its calls see it: the user who pays for it, and the side that ended it.
//!
//! Only a close by the client proves that it has departed. A silent client may be busy or
//! suspended. A close from a local worker's own socket is its death.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use waybill_ops::access::Origin;
use waybill_ops::budget::{CONNECTIONS, Charge, ConnectionShare, Exhausted, MEMORY, Purpose};

use crate::limits::HTTP2_CONNECTION_WINDOW;

/// Unread bodies may fill the window of an HTTP/2 connection, which delays its other calls.
const UNREAD_WAIT: Duration = Duration::from_secs(2);

const OPEN: u8 = 0;
const CLOSED_BY_PEER: u8 = 1;
const CLOSED_LOCALLY: u8 = 2;

/// The two addresses of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends {
    client: SocketAddr,
    server: SocketAddr,
}

impl Ends {
    pub(crate) fn new(client: SocketAddr, server: SocketAddr) -> Self {
        // A listener for both versions of IP sees IPv4 addresses as IPv6 ones.
        let canonical = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());
        Self { client: canonical(client), server: canonical(server) }
    }

    /// Reads what a worker states. Other text, such as the path of a socket, proves nothing.
    pub(crate) fn stated(local: Option<&str>, remote: Option<&str>) -> Option<Self> {
        Some(Self::new(local?.parse().ok()?, remote?.parse().ok()?))
    }
}

/// The state of a connection, which outlives the connection.
#[derive(Debug, Default)]
pub struct Link {
    state: AtomicU8,
    /// The client's address.
    pub(crate) peer: Option<SocketAddr>,
    /// The addresses of the socket, whatever a PROXY header claims.
    ends: Option<Ends>,
    /// Whether the connection ended with the peer's FIN, or else with an error.
    has_fin: OnceLock<bool>,
    pub(crate) share: ConnectionShare,
    /// The memory of the connection while its requests are small.
    bytes: usize,
    /// Whether another connection waits for the end of this one.
    pub(crate) is_displaced: AtomicBool,
    /// Each request that waits with an unread body has a clone.
    pub(crate) unread_bodies: Arc<()>,
    /// The memory of the HTTP/2 window, while requests wait unread.
    window: Mutex<Weak<Charge>>,
    /// The logins, with the address of the socket, whatever a PROXY header claims.
    pub(crate) origin: Origin,
}

/// Whether a connection is open, or which side ended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The connection is open.
    Open,
    /// The client closed or reset it.
    ClosedByPeer,
    /// The sidecar closed it, after a timeout or at shutdown.
    ClosedLocally,
}

impl Link {
    /// `socket` is the far end of the socket, and `own` the near one.
    pub(crate) fn new(
        peer: SocketAddr,
        socket: SocketAddr,
        own: Option<SocketAddr>,
        bytes: usize,
    ) -> Self {
        let origin = Origin::new(socket.ip());
        let ends = own.map(|own| Ends::new(socket, own));
        Self { peer: Some(peer), ends, origin, bytes, ..Self::default() }
    }

    /// Charges the connection to a user, with `buffer_bytes` more than its usual memory.
    pub(crate) fn claim(
        &self,
        user: &str,
        purpose: Purpose,
        buffer_bytes: usize,
    ) -> Result<(), Exhausted> {
        // The link of a closed connection may be kept for long.
        if self.state() != LinkState::Open {
            return Ok(());
        }
        self.share.claim(&CONNECTIONS, user, purpose, self.bytes + buffer_bytes)
    }

    /// Charges a large request over HTTP/2 before it is read, after a short wait if need be.
    pub(crate) async fn charge_stream(
        &self,
        account: &str,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Charge, Exhausted> {
        if let Some(charge) = MEMORY.try_body(account, purpose, bytes) {
            return Ok(charge);
        }
        let window = self.charge_window(account);
        let patience = if window.is_some() { UNREAD_WAIT } else { Duration::ZERO };
        MEMORY.await_body(account, purpose, bytes, patience).await
    }

    fn charge_window(&self, account: &str) -> Option<Arc<Charge>> {
        let mut shared = self.window.lock();
        let charge = shared.upgrade().or_else(|| {
            let bytes = HTTP2_CONNECTION_WINDOW as usize;
            MEMORY.try_payload(&format!("{account}/uploads"), bytes).map(Arc::new)
        })?;
        *shared = Arc::downgrade(&charge);
        Some(charge)
    }

    /// Returns whether the connection must close after its calls, because no user pays for it.
    pub(crate) fn is_surplus(&self) -> bool {
        let is_needed = || self.is_displaced.load(Ordering::Relaxed) || CONNECTIONS.is_short();
        !self.share.is_granted() && (is_needed() || MEMORY.is_short())
    }

    /// Returns the current state.
    #[must_use]
    pub fn state(&self) -> LinkState {
        match self.state.load(Ordering::Relaxed) {
            OPEN => LinkState::Open,
            CLOSED_BY_PEER => LinkState::ClosedByPeer,
            _ => LinkState::ClosedLocally,
        }
    }

    /// Returns whether the process that has `stated` the ends of its connection is certainly dead.
    ///
    /// Such a worker resets a connection that it gives up, so only its kernel sends a FIN. A proxy
    /// sends one too when it restarts. It may get the worker's port by chance, and a transparent
    /// one keeps both ends. Only on loopback can it not: there one kernel has both ends, and gives
    /// each pair of addresses to a single socket. A reset may come from a firewall.
    pub(crate) fn has_died(&self, stated: Option<Ends>) -> bool {
        let is_direct = |ends: Ends| ends.client.ip().is_loopback() && Some(ends) == self.ends;
        self.has_fin.get() == Some(&true) && stated.is_some_and(is_direct)
    }

    /// Records that the client closed the connection.
    pub(crate) fn mark_closed_by_peer(&self) {
        // A read after an error finds the end too.
        self.has_fin.get_or_init(|| true);
        self.state.store(CLOSED_BY_PEER, Ordering::Relaxed);
    }

    /// Reading or writing failed.
    pub(crate) fn failed(&self, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        // TLS reports a FIN that comes without its own farewell as an error.
        self.has_fin.get_or_init(|| error.kind() == UnexpectedEof);
        if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
            self.mark_closed_by_peer();
        }
    }

    /// Records that the sidecar closed the connection.
    pub(crate) fn mark_closed_locally(&self) {
        // An earlier close by the client takes precedence.
        let _ended =
            self.state.compare_exchange(OPEN, CLOSED_LOCALLY, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fin_from_the_stated_socket_is_a_death() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let own = address("127.0.0.1:4000");
        let server = address("127.0.0.1:8081");
        let stated = Some(Ends::new(own, server));
        let has_died = |socket: &str, error: Option<io::ErrorKind>| {
            let link = Link::new(own, address(socket), Some(server), 0);
            assert!(!link.has_died(stated));
            error.inspect(|kind| link.failed(&(*kind).into()));
            link.mark_closed_by_peer();
            assert!(!link.has_died(None));
            link.has_died(stated)
        };
        assert!(has_died("127.0.0.1:4000", None));
        assert!(has_died("[::ffff:127.0.0.1]:4000", Some(io::ErrorKind::UnexpectedEof)));
        assert!(!has_died("127.0.0.1:4001", None), "a proxy, which names the worker in its header");
        assert!(!has_died("127.0.0.1:4000", Some(io::ErrorKind::ConnectionReset)));
        assert!(!has_died("127.0.0.1:4000", Some(io::ErrorKind::TimedOut)));
    }

    #[test]
    fn a_fin_from_another_host_may_be_that_of_a_transparent_proxy() {
        for (text, is_death) in
            [("10.0.0.7:4000", false), ("[fd00::7]:4000", false), ("[::1]:4000", true)]
        {
            let own = text.parse::<SocketAddr>().unwrap();
            let server = SocketAddr::new(own.ip(), 8081);
            let link = Link::new(own, own, Some(server), 0);
            link.mark_closed_by_peer();
            assert_eq!(link.has_died(Some(Ends::new(own, server))), is_death, "{text}");
        }
    }

    #[test]
    fn a_local_proxy_may_get_the_port_of_the_worker() {
        let own = "127.0.0.1:4000";
        let client = own.parse::<SocketAddr>().unwrap();
        let link = Link::new(client, client, "127.0.0.1:8081".parse().ok(), 0);
        link.mark_closed_by_peer();
        let has_died = |remote: Option<&str>| link.has_died(Ends::stated(Some(own), remote));
        assert!(has_died(Some("127.0.0.1:8081")));
        assert!(!has_died(Some("127.0.0.1:80")), "the worker has connected to the proxy");
        assert!(!has_died(Some("/run/proxy.sock")));
        assert!(!has_died(None));
    }

    #[test]
    fn only_a_reset_is_blamed_on_the_peer() {
        let ended = |kind: io::ErrorKind| {
            let link = Link::default();
            assert_eq!(link.state(), LinkState::Open);
            link.failed(&kind.into());
            link.mark_closed_locally();
            link.state()
        };
        assert_eq!(ended(io::ErrorKind::ConnectionReset), LinkState::ClosedByPeer);
        assert_eq!(ended(io::ErrorKind::TimedOut), LinkState::ClosedLocally);
        assert_eq!(ended(io::ErrorKind::HostUnreachable), LinkState::ClosedLocally);
    }
}
