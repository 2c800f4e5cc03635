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
    deliveries: AtomicUsize,
}

impl PopPermitState {
    /// Numbers the pops, for rotation.
    pub(crate) fn next_pop(&self) -> usize {
        self.pops.fetch_add(1, Ordering::Relaxed)
    }

    /// Numbers the pops that deliver, for percentages.
    pub(crate) fn next_delivery(&self) -> usize {
        self.deliveries.fetch_add(1, Ordering::Relaxed)
    }

    /// Leaves the number of an empty turn to the next one, unless that has begun.
    pub(crate) fn return_delivery(&self, number: usize) {
        let next = number.wrapping_add(1);
        _ = self.deliveries.compare_exchange(next, number, Ordering::Relaxed, Ordering::Relaxed);
    }
}
