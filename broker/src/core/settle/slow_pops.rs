//! Keeps the slow write of a pop from using up its leases.
//!
//! A sidecar or worker can renew a lease only after the response, and counts its duration from
//! then.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use waybill_store::Admit;

use super::Settler;
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent, LeasedBatch};
use crate::core::state::group_topic::GroupTopic;

/// A short lease is renewed after half of its time, and a worker may rely on all of a long one.
fn tolerated_ms(popped: &LeasedBatch) -> i64 {
    (popped.invisible_ms / 3).clamp(300, 1_000)
}

impl Settler {
    /// Waits for the write of a pop, and keeps its leases from expiring meanwhile.
    pub(in crate::core) async fn keep_leases_during<T>(
        &self,
        of: &GroupTopic,
        popped: LeasedBatch,
        write: impl Future<Output = T>,
    ) -> T {
        let interval = Duration::from_millis(tolerated_ms(&popped).unsigned_abs());
        let mut write = pin!(write);
        loop {
            match timeout(interval, &mut write).await {
                Ok(result) => return result,
                Err(_elapsed) => self.make_up_for_slow_pop(of, &popped),
            }
        }
    }

    /// Lets the leases of a pop begin now, if its write is slow.
    #[inline]
    pub(in crate::core) fn make_up_for_slow_pop(&self, of: &GroupTopic, popped: &LeasedBatch) {
        let LeasedBatch { pop_time_ms, invisible_ms, .. } = *popped;
        if self.state.now() - pop_time_ms < tolerated_ms(popped)
            || self.state.store.admit(Admit::State).is_err()
        {
            return;
        }
        let Some(ledger) = of.open_ledger() else { return };
        let (now_ms, mut events) = (self.state.now(), Vec::new());
        let is_short = |it: &Lease| {
            (it.is_managed() || it.client_chose_duration) && !it.is_live(now_ms + invisible_ms)
        };
        for message in &popped.messages {
            let (queue, offset) = (message.queue, message.offset);
            if ledger.get(queue, offset).is_some_and(is_short) {
                let delivery = DeliveryRef { queue, offset, pop_time_ms };
                events.push(LeaseChange::new(delivery, invisible_ms, LeaseEvent::Outage));
            }
        }
        // No need to wait: after a crash, the start prolongs the same leases.
        drop(self.release(of, ledger, now_ms, &events));
    }
}
