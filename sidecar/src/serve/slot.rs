//! A connection's share of the connection limit.

use std::{future::Future, pin::Pin, task::Context};

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Counts a connection against the limit and in the gauge until dropped.
pub(super) struct ConnectionSlot {
    open: Gauge,
    _permit: Option<OwnedSemaphorePermit>,
    abort: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl ConnectionSlot {
    pub(super) fn new(
        permit: Option<OwnedSemaphorePermit>,
        open: &Gauge,
        abort: CancellationToken,
    ) -> Self {
        open.inc();
        Self { open: open.clone(), _permit: permit, abort: Box::pin(abort.cancelled_owned()) }
    }

    /// Returns a slot that counts nowhere and is never aborted.
    pub(super) fn unlimited() -> Self {
        Self::new(None, &Gauge::default(), CancellationToken::new())
    }

    /// Whether the connection must end now. Otherwise the task is woken when it must.
    pub(super) fn poll_abort(&mut self, context: &mut Context<'_>) -> bool {
        self.abort.as_mut().poll(context).is_ready()
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.open.dec();
    }
}
