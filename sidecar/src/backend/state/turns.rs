//! What a sidecar remembers from one turn to pop to the next.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The state that all turns of a sidecar share.
#[derive(Default)]
pub(crate) struct PopPermitState {
    /// The brokers that have failed, and the time until which they are not asked.
    pub(crate) skipped: Mutex<HashMap<String, Instant>>,
    pops: AtomicUsize,
}

impl PopPermitState {
    /// Numbers the pops, for rotation.
    pub(crate) fn next_pop(&self) -> usize {
        self.pops.fetch_add(1, Ordering::Relaxed)
    }
}
