//! The times from which a sidecar that adopts leases can tell when work on them began.

use std::collections::HashMap;

use super::Ledger;

/// Holders whose last completion is remembered individually.
const HOLDERS_MAX: usize = 4_096;

/// The times at which holders last finished an adoptable lease. Kept in memory only.
#[derive(Clone, Debug, Default)]
pub(super) struct Completions {
    by_holder: HashMap<u32, i64>,
    /// An upper bound for all other holders.
    others_ms: i64,
}

impl Completions {
    pub(super) fn record(&mut self, holder: u32, now_ms: i64) {
        if self.by_holder.len() >= HOLDERS_MAX {
            self.by_holder.clear();
            self.others_ms = now_ms;
        }
        self.by_holder.insert(holder, now_ms);
    }
}

impl Ledger {
    /// Returns the latest time at which a holder can have acked or nacked an adoptable lease.
    #[must_use]
    pub fn last_completion_ms(&self, holder: u32) -> i64 {
        self.completions.by_holder.get(&holder).copied().unwrap_or(self.completions.others_ms)
    }
}
