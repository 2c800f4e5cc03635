//! Spares the messages of an ordered batch that their consumer has not reached.
//!
//! A simple consumer that fails a message must stop there to keep the order, and lets the rest of
//! its batch expire. Those *followers* would otherwise use up their attempts with the first one's.

use super::queue::Queue;
use super::types::{DeliveryRef, LeaseChange, LeaseEvent, LedgerChange};

impl Queue {
    /// Refunds the expired followers in a row's message group. Returns their number.
    ///
    /// Call it before the row gets another delivery or ends, while it shows who came with it.
    #[cold]
    pub(super) fn refund_followers(
        &mut self,
        id: u32,
        offset: u64,
        now_ms: i64,
        changes: &mut Vec<LedgerChange>,
    ) -> usize {
        let group = self.get(offset).and_then(|lease| lease.order_group);
        let Some((order, group)) = self.order().zip(group) else { return 0 };
        let mut refunded = Vec::new();
        let mut previous_pop_ms = None;
        for offset in order.offsets(group) {
            let Some(lease) = self.get(offset).filter(|lease| !lease.is_deferred()) else { break };
            let pop_time_ms = lease.pop_time_ms;
            if previous_pop_ms.replace(pop_time_ms) == Some(pop_time_ms)
                && lease.client_chose_duration
                && !lease.is_released()
            {
                let delivery = DeliveryRef { queue: id, offset, pop_time_ms };
                let refund = LeaseChange::new(delivery, 0, LeaseEvent::Refund);
                let transition = lease.step(&refund, now_ms, u32::MAX);
                refunded.extend(transition.map(|transition| (offset, transition.lease)));
            }
        }
        for &(offset, lease) in &refunded {
            self.put(offset, lease);
            changes.push(LedgerChange::Put(id, offset, lease));
        }
        refunded.len()
    }
}
