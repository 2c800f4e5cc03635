//! What an outage leaves of a lease, and how the lease goes on. `core/workers/` decides when.

use std::fmt::Debug;

use super::Ledger;
use super::types::{ChangedBy, DeliveryRef, Lease, LeaseChange, LeaseEvent, LedgerChange};
use crate::rows::lease_state::LeaseState;

/// The jobs that a worker which is back from an outage leaves to the workers that had them.
pub trait SparedJobs: Debug + Send + Sync {
    /// Returns whether the job of this lease is one of them.
    fn contains(&self, lease: &Lease, now_ms: i64) -> bool;
}

impl LeaseChange {
    /// Creates the change that gives a lease extra time, even after its deadline.
    pub(in crate::core) fn outage(delivery: DeliveryRef, deadline_ms: i64, now_ms: i64) -> Self {
        Self::new(delivery, deadline_ms - now_ms, LeaseEvent::Outage)
    }
}

impl Lease {
    /// Returns whether nothing has ended the delivery but the lack of news from its holder.
    pub(in crate::core) fn may_be_running(&self) -> bool {
        match self.changed_by {
            ChangedBy::Broker => true,
            ChangedBy::Return if matches!(self.state, LeaseState::PresumedDead(_)) => true,
            ChangedBy::Operator => false,
            _ => !self.is_released() && self.may_still_succeed(),
        }
    }

    /// Returns whether the broker has presumed a death that no sidecar has seen.
    pub(in crate::core) fn has_lost_sidecar(&self) -> bool {
        self.is_released() && self.changed_by == ChangedBy::Broker
    }

    /// Returns whether nothing but an outage has happened to the lease since it was `before`.
    pub(in crate::core) fn is_stranded_since(&self, before: &Self) -> bool {
        self.pop_time_ms == before.pop_time_ms
            && self.may_be_running()
            && (self.is_released() || self.changes == before.changes)
    }
}

impl Ledger {
    /// Returns the time of the latest delivery.
    pub(in crate::core) fn last_pop_ms(&self) -> Option<i64> {
        self.queues.values().map(|queue| queue.last_pop_ms).max()
    }

    /// Returns whether a queue has delivered anything from this time on.
    pub(in crate::core) fn has_delivered_since(&self, queue: u32, since_ms: i64) -> bool {
        self.queues.get(&queue).is_some_and(|queue| queue.last_pop_ms >= since_ms)
    }

    /// Lets a delivery go on until `until_ms`, from the state that it had `before` an outage.
    ///
    /// The caller has made sure that no other delivery has followed.
    pub(in crate::core) fn reinstate(
        &mut self,
        now_ms: i64,
        (id, offset): (u32, u64),
        (before, until_ms): (Lease, i64),
    ) -> Option<LedgerChange> {
        let now_ms = self.tick(now_ms);
        let queue = self.queues.get_mut(&id)?;
        if before.pop_time_ms <= queue.progress.pop_floor_ms && queue.get(offset).is_none() {
            return None;
        }
        queue.advance(now_ms);
        let delivery = DeliveryRef { queue: id, offset, pop_time_ms: before.pop_time_ms };
        let outage = LeaseChange::outage(delivery, until_ms, now_ms);
        let order_group = queue.get(offset).and_then(|row| row.order_group);
        let lease = before.step(&outage, now_ms, u32::MAX)?.lease.with_order_group(order_group);
        if self.ordered && order_group.is_none() {
            self.groupless.push((id, offset));
        }
        queue.put(offset, lease);
        Some(LedgerChange::Put(id, offset, lease))
    }
}
