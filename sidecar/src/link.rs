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

/// The state of a connection, which outlives the connection.
#[derive(Debug, Default)]
pub struct Link {
    state: AtomicU8,
    /// The client's address.
    pub(crate) peer: Option<SocketAddr>,
    /// The address of the socket, whatever a PROXY header claims.
    socket: Option<SocketAddr>,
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
    pub(crate) fn new(peer: SocketAddr, socket: SocketAddr, bytes: usize) -> Self {
        let origin = Origin::new(socket.ip());
        Self { peer: Some(peer), socket: Some(socket), origin, bytes, ..Self::default() }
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

    /// Returns whether the process that has stated `local_address` as its own is certainly dead.
    ///
    /// Such a worker resets a connection that it gives up, so only its kernel sends a FIN. A proxy
    /// sends one too when it restarts, and a transparent one does so from the worker's own address
    /// and port. Only on loopback can it not: there one kernel has both ends, and gives each pair
    /// of addresses to a single socket. A reset may come from a firewall.
    pub(crate) fn has_died(&self, local_address: Option<SocketAddr>) -> bool {
        // A listener for both versions of IP sees IPv4 addresses as IPv6 ones.
        let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
        let is_own_socket = |own: SocketAddr| {
            own.ip().to_canonical().is_loopback()
                && Some(canonical(own)) == self.socket.map(canonical)
        };
        self.has_fin.get() == Some(&true) && local_address.is_some_and(is_own_socket)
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
        let has_died = |socket: &str, error: Option<io::ErrorKind>| {
            let link = Link::new(own, address(socket), 0);
            assert!(!link.has_died(Some(own)));
            error.inspect(|kind| link.failed(&(*kind).into()));
            link.mark_closed_by_peer();
            assert!(!link.has_died(None));
            link.has_died(Some(own))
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
            let link = Link::new(own, own, 0);
            link.mark_closed_by_peer();
            assert_eq!(link.has_died(Some(own)), is_death, "{text}");
        }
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
