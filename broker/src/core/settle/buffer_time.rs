//! Decides on a lease that is not renewed, and whose job may be stuck in its worker's buffer.

use super::Settler;
use crate::core::ledger::{DeliveryRef, LeaseChange, LeaseEvent};

impl Settler {
    /// Returns the change for a job that is about to expire behind an unfinished one.
    ///
    /// The job may never have begun, so an expiry uses no attempt. The worker may also hang, so the
    /// lease is extended only if no other member could take the job. A lone worker would just get a
    /// second copy of it.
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
        let client = state.holders.name(lease.holder).unwrap_or_default();
        let has_other = state.members.lock().has_other(now_ms, group, &client);
        let invisible_ms = if has_other { lease.deadline_ms() - now_ms } else { invisible_ms };
        LeaseChange::new(delivery, invisible_ms, LeaseEvent::Change { counts: false })
    }
}
