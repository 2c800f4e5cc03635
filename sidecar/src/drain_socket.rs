//! Lets the pod's `preStop` hook stop deliveries.
//!
//! An injected sidecar gets SIGTERM only after the application has exited, but its hook runs as
//! soon as the pod is deleted. The hook connects to a socket in Linux's abstract namespace, which
//! needs no writable directory and, unlike the admin port, cannot be reached from other pods.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

/// The environment variable that names the socket. Older sidecars would reject an option.
pub const VARIABLE: &str = "WAYBILL_DRAIN_SOCKET";
/// The environment variable that turns on [`announce_deletion`].
pub const ANNOUNCE_VARIABLE: &str = "WAYBILL_ANNOUNCE_DELETION";
/// The hook also runs when a failed probe restarts only the sidecar. SIGTERM then follows at once.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the hook waits for the sidecar.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept, as when file descriptors have run out.
const RETRY: Duration = Duration::from_millis(100);

fn address(name: &str) -> String {
    format!("\0{name}")
}

/// Cancels `deliveries` at the first connection to the socket `name`, and confirms each one.
///
/// # Errors
/// The name is taken or too long.
pub fn listen(name: &str, deliveries: CancellationToken) -> io::Result<()> {
    let listener = UnixListener::bind(address(name))?;
    tokio::spawn(async move {
        loop {
            let Ok((mut hook, _)) = listener.accept().await else {
                tokio::time::sleep(RETRY).await;
                continue;
            };
            tracing::info!("delivering no more messages; leases are still renewed");
            deliveries.cancel();
            let _hook_gone = hook.write_u8(1).await;
        }
    });
    Ok(())
}

/// Cancels `pod_deleted` once the hook has stopped the `deliveries` of a sidecar that keeps running.
///
/// The first process of a container misses a SIGTERM that arrives before it has a handler.
pub async fn announce_deletion(
    deliveries: CancellationToken,
    stop: CancellationToken,
    pod_deleted: CancellationToken,
) {
    deliveries.cancelled().await;
    if tokio::time::timeout(SIGNAL_TIMEOUT, stop.cancelled()).await.is_err() {
        tracing::info!("the pod is deleted; asking its workers to finish their jobs and exit");
        pod_deleted.cancel();
    }
}

/// Asks the sidecar that listens on `name` to stop its deliveries, and waits until it has.
///
/// # Errors
/// No sidecar answers.
pub async fn request(name: &str) -> io::Result<()> {
    let confirmed = async { UnixStream::connect(address(name)).await?.read_u8().await };
    tokio::time::timeout(TIMEOUT, confirmed).await?.map(drop)
}
