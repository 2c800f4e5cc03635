//! Decides on a lease that is not renewed, and whose job may be stuck in its worker's buffer.

use super::Settler;
use crate::core::ledger::{DeliveryRef, LeaseChange, LeaseEvent};

impl Settler {
    /// Returns the change for a job that is about to expire behind an unfinished one.
    ///
    /// The deadline stays, since the worker may hang in both jobs. But the job may also never have
    /// begun, so its first expiry uses no attempt. Later ones do, or two jobs that hang would
    /// excuse each other for ever.
    pub(crate) fn change_for_stuck_job(
        &self,
        (group, topic): (&str, &str),
        delivery: DeliveryRef,
        invisible_ms: i64,
    ) -> LeaseChange {
        let state = &self.state;
        let of = state.group_topic_by_name(group, topic).ok().flatten();
        let row = of.and_then(|of| of.open_ledger()?.get(delivery.queue, delivery.offset).copied());
        let now_ms = state.now();
        let Some(lease) = row.filter(|lease| lease.is_leased(now_ms)) else {
            // Like any renewal, it must not undo a nack.
            return LeaseChange::for_buffer(delivery, invisible_ms);
        };
        let left_ms = lease.deadline_ms() - now_ms;
        // The pop time of a first delivery may run a few milliseconds ahead of the clock.
        let is_redelivery = lease.pop_time_ms - lease.first_pop_ms >= lease.invisible_ms / 2;
        if is_redelivery {
            return LeaseChange::for_buffer(delivery, left_ms);
        }
        LeaseChange::new(delivery, left_ms, LeaseEvent::Change { counts: false })
    }
}
