//! The state behind the readiness probe.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use tokio::time::sleep;

use crate::backend::{MessageService, UserFollower};
use crate::clients::Members;

/// The interval between attempts to reach the first broker.
const TRY_EVERY: Duration = Duration::from_secs(1);

const STARTING: u8 = 0;
const READY: u8 = 1;
const DRAINING: u8 = 2;

/// Ready from the first response of a name server or broker until shutdown. Cheap to clone.
///
/// Losing a broker later does not affect readiness. All sidecars would become unready together, and
/// a clear error helps clients more than a failed connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readiness {
    state: Arc<AtomicU8>,
}

impl Readiness {
    /// Returns the reason if the sidecar is not ready.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self.state.load(Ordering::Relaxed) {
            READY => Ok(()),
            DRAINING => Err("draining".to_owned()),
            _ => Err("no name server and no broker of namesrvAddr has answered yet".to_owned()),
        }
    }

    /// Marks the sidecar as stopping.
    pub(crate) fn draining(&self) {
        self.state.store(DRAINING, Ordering::Relaxed);
    }

    /// Probes until any response arrives, loads the users there, and marks the sidecar as ready.
    pub(crate) async fn find_brokers(self, messages: MessageService, users: &UserFollower) {
        while let Err(error) = messages.reach().await {
            tracing::debug!(%error, "no address in namesrvAddr responds, retrying");
            sleep(TRY_EVERY).await;
        }
        users.load().await;
        let _ = self.state.compare_exchange(STARTING, READY, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Fails until a worker has connected, and never afterwards: a worker that has once started must
/// not turn unready in an outage of the brokers.
pub(crate) fn check_worker(members: &Members) -> Result<(), String> {
    if members.has_had_member() { Ok(()) } else { Err("no worker has connected yet".to_owned()) }
}
