//! Keeps the slow write of a pop from using up its leases.
//!
//! A sidecar or worker can renew a lease only after the response, and counts its duration from
//! then.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use waybill_store::Admit;

use super::Settler;
use crate::core::ledger::{DeliveryRef, LeaseChange, LeasedBatch};
use crate::core::state::group_topic::GroupTopic;
use crate::core::workers::{Interruption, deadline};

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
        let now_ms = self.state.now();
        let interruption = Interruption::SlowDelivery { invisible_ms };
        let mut events = Vec::new();
        for message in &popped.messages {
            let delivery =
                DeliveryRef { queue: message.queue, offset: message.offset, pop_time_ms };
            let row = ledger.get(message.queue, message.offset);
            if let Some(deadline_ms) = deadline(interruption, row, now_ms) {
                events.push(LeaseChange::outage(delivery, deadline_ms, now_ms));
            }
        }
        // No need to wait: after a crash, the start prolongs the same leases.
        drop(self.release(of, ledger, now_ms, &events));
    }
}
