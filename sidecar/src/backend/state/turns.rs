//! What a sidecar remembers from one turn to pop to the next.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// The state that all turns of a sidecar share.
#[derive(Default)]
pub(crate) struct PopPermitState {
    /// The brokers that have failed, and are being probed.
    pub(crate) silent: Mutex<HashSet<String>>,
    pops: AtomicUsize,
}

impl PopPermitState {
    /// Numbers the pops, for rotation.
    pub(crate) fn next_pop(&self) -> usize {
        self.pops.fetch_add(1, Ordering::Relaxed)
    }
}
