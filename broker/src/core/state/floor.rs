//! The retention floor, below which messages are condemned.
//!
//! Existing groups skip to the floor when it is raised. New and reset groups start at it; otherwise
//! they could lease a message after the truncation has chosen those to move. The floor is not
//! stored, since the first retention pass after a start recomputes it.

use std::collections::HashMap;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use waybill_store::{QueueKey, Store};

/// The lowest offset per queue for a first delivery. Other queues use the store's bounds.
#[derive(Debug, Default)]
pub(in crate::core) struct RetentionFloor {
    mins: ArcSwap<HashMap<QueueKey, u64>>,
    /// Serialises updates.
    writer: Mutex<()>,
}

impl RetentionFloor {
    /// Raises the floor. Any task that locks a ledger afterwards sees the new offsets.
    pub(in crate::core) fn raise(&self, mins: &HashMap<QueueKey, u64>, store: &Store) {
        let _writer = self.writer.lock();
        let mut all = HashMap::clone(&self.mins.load());
        for (key, min) in mins {
            let known = all.entry(*key).or_default();
            *known = (*known).max(*min);
        }
        // Drop entries that the store's bounds already cover, and those of deleted topics.
        all.retain(|key, min| {
            let (low, next) = store.bounds(*key);
            low < *min && *min <= next
        });
        self.mins.store(all.into());
    }

    /// Returns the range of a queue that is available for first deliveries.
    pub(in crate::core) fn bounds(&self, key: QueueKey, store: &Store) -> (u64, u64) {
        let (min, next) = store.bounds(key);
        (self.mins.load().get(&key).map_or(min, |left| min.max(*left)), next)
    }
}
