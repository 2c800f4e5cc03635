//! The workers' streaks of failures, behind their lock.
//!
//! While no worker has a streak of failures, a pop and an ack each pay one atomic load.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::core::ledger::health::Streaks;
use crate::core::ledger::{DeliveryRef, Lease};

/// The failing workers of one group on one topic.
#[derive(Debug, Default)]
pub(in crate::core) struct WorkerHealth {
    has_streaks: AtomicBool,
    /// It may be locked under the ledger. Members, drains and holders are locked under it.
    pub(super) table: Mutex<HealthTable>,
    /// Locked from a verdict to the end of its pick, or concurrent receives would each get a trial.
    pub(super) trial: Mutex<()>,
}

#[derive(Debug, Default)]
pub(super) struct HealthTable {
    pub(super) streaks: Streaks,
    pub(super) reviewed_ms: i64,
    /// `None` until a failing worker asks.
    pub(super) has_sound_member: Option<bool>,
    /// The member with the shortest streak; `None` until a worker with a streak meets a retry.
    pub(super) soundest_holder: Option<u32>,
}

impl WorkerHealth {
    #[inline]
    pub(in crate::core) fn has_streaks(&self) -> bool {
        self.has_streaks.load(Ordering::Relaxed)
    }

    #[cold]
    pub(in crate::core) fn record_failure(&self, now_ms: i64, lease: &Lease) {
        self.update(|table| table.streaks.record_failure(now_ms, lease));
    }

    #[cold]
    pub(in crate::core) fn record_success(&self, holder: u32) {
        self.update(|table| table.streaks.record_success(holder));
    }

    pub(in crate::core) fn record_named_delay(&self, holder: u32, delivery: DeliveryRef) {
        if self.has_streaks() {
            self.table.lock().streaks.record_named_delay(holder, delivery);
        }
    }

    pub(super) fn update<R>(&self, change: impl FnOnce(&mut HealthTable) -> R) -> R {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.has_streaks.store(!table.streaks.is_empty(), Ordering::Relaxed);
        result
    }
}
