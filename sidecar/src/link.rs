//! Records which side ended a client's connection.
//!
//! Only a close by the client proves that it has departed. A silent client may be busy or
//! suspended.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};

const OPEN: u8 = 0;
const CLOSED_BY_PEER: u8 = 1;
const CLOSED_LOCALLY: u8 = 2;

/// The state of a connection, which outlives the connection.
#[derive(Debug, Default)]
pub struct Link {
    state: AtomicU8,
    /// The client's address.
    pub(crate) peer: Option<SocketAddr>,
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
    pub(crate) fn new(peer: SocketAddr) -> Self {
        Self { state: AtomicU8::new(OPEN), peer: Some(peer) }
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

    /// Records that the client closed the connection.
    pub(crate) fn mark_closed_by_peer(&self) {
        self.state.store(CLOSED_BY_PEER, Ordering::Relaxed);
    }

    /// Reading or writing failed.
    pub(crate) fn failed(&self, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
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
