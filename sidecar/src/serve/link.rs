//! How the connection of a client ended. Only its other side can tell that a client is gone: one that is merely silent may be busy, or its
//! machine asleep.

use std::io;
use std::sync::atomic::{AtomicU8, Ordering};

const OPEN: u8 = 0;
const CUT: u8 = 1;
const LEFT: u8 = 2;

/// A connection, for whoever asks after it later.
#[derive(Debug, Default)]
pub struct Link(AtomicU8);

/// What became of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// It is there.
    Open,
    /// Its other side closed or broke it.
    ClosedByPeer,
    /// This side ended it, because nothing was heard or because the process stops.
    ClosedLocally,
}

impl Link {
    /// What became of it so far.
    #[must_use]
    pub fn state(&self) -> LinkState {
        match self.0.load(Ordering::Relaxed) {
            OPEN => LinkState::Open,
            CUT => LinkState::ClosedByPeer,
            _ => LinkState::ClosedLocally,
        }
    }

    /// The other side closed it.
    pub(crate) fn cut(&self) {
        self.0.store(CUT, Ordering::Relaxed);
    }

    /// Reading or writing failed.
    pub(super) fn failed(&self, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
            self.cut();
        }
    }

    /// This side lets go of it.
    pub(crate) fn left(&self) {
        // How it ended before stays.
        let _ended = self.0.compare_exchange(OPEN, LEFT, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_end_counts_and_silence_is_none_of_the_other_side() {
        let ended = |kind: io::ErrorKind| {
            let link = Link::default();
            assert_eq!(link.state(), LinkState::Open);
            link.failed(&kind.into());
            link.left();
            link.state()
        };
        assert_eq!(ended(io::ErrorKind::ConnectionReset), LinkState::ClosedByPeer);
        assert_eq!(ended(io::ErrorKind::TimedOut), LinkState::ClosedLocally);
        assert_eq!(ended(io::ErrorKind::HostUnreachable), LinkState::ClosedLocally);
    }
}
