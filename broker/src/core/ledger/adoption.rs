//! The facts that a sidecar needs to adopt leases: which were received, and when work began.

use std::collections::HashMap;

use super::types::{ChangedBy, DeliveryRef, Lease, LedgerChange};
use super::{Ledger, Lookup, find};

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

impl Lease {
    /// Returns whether a sidecar has confirmed or renewed the lease, and nothing changed it since.
    #[must_use]
    pub fn is_adoptable(&self) -> bool {
        self.changed_by == ChangedBy::Renewal
    }
}

impl Ledger {
    /// Makes an unchanged lease adoptable, as a renewal would, but keeps its deadline and counts.
    pub fn confirm(&mut self, delivery: DeliveryRef, changes: &mut Vec<LedgerChange>) {
        if let Some(queue) = self.queues.get_mut(&delivery.queue)
            && let Lookup::Open(mut lease) = find(queue, delivery)
            && lease.changes == 0
            && !lease.client_chose_duration
        {
            lease.changed_by = ChangedBy::Renewal;
            queue.put(delivery.offset, lease);
            changes.push(LedgerChange::Put(delivery.queue, delivery.offset, lease));
        }
    }

    /// Replaces the leases that were live at `since_ms`, where `amended` returns a new one.
    ///
    /// Unlike a change, this revives expired leases, skips released ones and counts nothing.
    pub fn amend_leased(
        &mut self,
        since_ms: i64,
        amended: impl Fn(&Lease) -> Option<Lease>,
    ) -> Vec<LedgerChange> {
        let changes = self.expiring(since_ms, i64::MAX).filter_map(|(delivery, lease)| {
            Some(LedgerChange::Put(delivery.queue, delivery.offset, amended(lease)?))
        });
        let changes: Vec<_> = changes.collect();
        for change in &changes {
            if let LedgerChange::Put(id, offset, lease) = *change
                && let Some(queue) = self.queues.get_mut(&id)
            {
                queue.put(offset, lease);
            }
        }
        changes
    }

    /// Returns the latest time at which a holder can have acked or nacked an adoptable lease.
    #[must_use]
    pub fn last_completion_ms(&self, holder: u32) -> i64 {
        self.completions.by_holder.get(&holder).copied().unwrap_or(self.completions.others_ms)
    }
}
