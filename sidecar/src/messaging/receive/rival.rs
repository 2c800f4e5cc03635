//! Lets the receives of several queues compete for the same free slots of one worker.
//!
//! None of them waits at a broker, where it could lease a job at any moment. They watch instead,
//! and pop one at a time. The one that finds jobs keeps the right to pop, and the others are dropped.

use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The right to pop, of which all rivals together have one.
pub(super) type PopRight = OwnedSemaphorePermit;

/// The place of one receive among its rivals.
#[derive(Debug)]
pub struct Rival {
    right: Arc<Semaphore>,
    resting: Notify,
    /// The worker has missed jobs of this queue, which no broker will announce again.
    pub(super) is_repeat: bool,
}

/// Creates receives that are each other's rivals.
pub(in crate::messaging) struct Rivals(Arc<Semaphore>);

impl Rivals {
    pub(in crate::messaging) fn new() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }

    pub(in crate::messaging) fn add(&self, is_repeat: bool) -> Arc<Rival> {
        Arc::new(Rival { right: Arc::clone(&self.0), resting: Notify::new(), is_repeat })
    }
}

impl Rival {
    /// Waits behind the rivals that have asked earlier.
    pub(super) async fn wait_for_right(&self) -> Option<PopRight> {
        Arc::clone(&self.right).acquire_owned().await.ok()
    }

    /// Signals that this receive gets no job at present.
    pub(in crate::messaging) fn rest(&self) {
        self.resting.notify_one();
    }

    /// Waits until [`Self::rest`] has been called.
    pub(in crate::messaging) async fn rested(&self) {
        self.resting.notified().await;
    }
}
