//! The accept loop of the remoting, gRPC and webhook ports.

use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use waybill_ops::budget::{Budget, client_files};

use crate::listen::canonical;

/// Pause after a failed accept. Mostly file descriptors have run out, and retrying would spin.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A full port waits a second in these steps, so that a burst of short connections is served.
const BURST_STEP: Duration = Duration::from_millis(100);
const BURST_STEPS: usize = 10;

/// The treatment of connections beyond the limit.
#[derive(Clone, Copy)]
pub enum Overflow<'a> {
    /// Leave them in the kernel's backlog until another connection ends.
    Wait,
    /// Close them unless another connection ends soon, and report each peer to the function.
    Reject(&'a (dyn Fn(SocketAddr) + Sync)),
    /// The same, but first end a wait of the largest account in this budget.
    Displace(&'a Budget, &'a (dyn Fn(SocketAddr) + Sync)),
}

/// A connection that was just accepted.
#[derive(Debug)]
pub struct NewConnection {
    /// The socket, with `TCP_NODELAY` set.
    pub socket: TcpStream,
    /// The peer's address, in [`canonical`] form.
    pub peer: SocketAddr,
    /// Counts against the limit until dropped. Keep it for as long as the socket.
    pub permit: OwnedSemaphorePermit,
}

/// Accepts connections, at most `limit` open at a time, until the future is dropped.
///
/// `on_connection` must not block; it usually spawns a task.
pub async fn accept_loop(
    listener: &TcpListener,
    limit: usize,
    overflow: Overflow<'_>,
    mut on_connection: impl FnMut(NewConnection),
) {
    let permits = Arc::new(Semaphore::new(limit.clamp(1, Semaphore::MAX_PERMITS)));
    let mut is_full = false;
    loop {
        let reserved = match overflow {
            Overflow::Wait => Arc::clone(&permits).acquire_owned().await.ok(),
            Overflow::Reject(_) | Overflow::Displace(..) => None,
        };
        let (socket, peer) = match listener.accept().await {
            Ok((socket, peer)) => (socket, canonical(peer)),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection, retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        // A new descriptor has the lowest free number, so this bounds all ports together.
        let has_files = usize::try_from(socket.as_raw_fd()).is_ok_and(|fd| fd < client_files());
        let permit = match reserved {
            Some(permit) => Some(permit),
            None if !has_files => None,
            None => await_permit(&permits, overflow, is_full).await,
        };
        is_full = permit.is_none();
        if let Some(permit) = permit {
            if let Err(error) = socket.set_nodelay(true) {
                tracing::debug!(%peer, %error, "cannot set TCP_NODELAY");
            }
            on_connection(NewConnection { socket, peer, permit });
        } else if let Overflow::Reject(report) | Overflow::Displace(_, report) = overflow {
            report(peer);
        }
    }
}

/// A port that `was_full` for its last connection waits only if it has displaced another.
async fn await_permit(
    permits: &Arc<Semaphore>,
    overflow: Overflow<'_>,
    was_full: bool,
) -> Option<OwnedSemaphorePermit> {
    if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
        return Some(permit);
    }
    let mut has_displaced = false;
    for _step in 0..BURST_STEPS {
        if let Overflow::Displace(budget, _) = overflow {
            has_displaced = has_displaced || budget.displace_wait();
        }
        if was_full && !has_displaced {
            break;
        }
        if let Ok(permit) = timeout(BURST_STEP, Arc::clone(permits).acquire_owned()).await {
            return permit.ok();
        }
    }
    None
}
