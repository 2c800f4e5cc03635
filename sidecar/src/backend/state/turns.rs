//! What a sidecar remembers from one turn to pop to the next.

use std::collections::{HashMap, HashSet};

use parking_lot::Mutex;

use crate::slots::hash;

/// Beyond this many pairs of group and topic, all count from the start again.
const COUNTS_MAX: usize = 65_536;

/// The state that all turns of a sidecar share.
#[derive(Default)]
pub(crate) struct PopPermitState {
    /// The brokers that have failed, and are being probed.
    pub(crate) silent: Mutex<HashSet<String>>,
    /// By group and topic. With one count, two that alternate would each keep to one broker.
    counts: Mutex<HashMap<(u64, u64), usize>>,
}

impl PopPermitState {
    /// Numbers the turns that deliver, for rotation and percentages.
    pub(crate) fn take_number(&self, group: &str, topic: &str) -> usize {
        let mut counts = self.counts.lock();
        if counts.len() >= COUNTS_MAX {
            counts.clear();
        }
        let count = counts.entry((hash(group), hash(topic))).or_default();
        std::mem::replace(count, count.wrapping_add(1))
    }

    /// Leaves the number of an empty turn to the next one, unless that has begun.
    pub(crate) fn return_number(&self, group: &str, topic: &str, number: usize) {
        if let Some(count) = self.counts.lock().get_mut(&(hash(group), hash(topic)))
            && *count == number.wrapping_add(1)
        {
            *count = number;
        }
    }
}
