//! The delay of a retry: the job's own backoff or its group's, and jitter.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use waybill_protocol::remoting::RetrySchedule;

use super::Settler;
use super::apply::Edit;
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent};
use crate::core::state::group_topic::GroupTopic;

impl Settler {
    /// Returns the delay after a delivery whose worker has chosen none.
    pub(super) fn retry_delay_ms(
        &self,
        of: &GroupTopic,
        delivery: DeliveryRef,
        lease: &Lease,
    ) -> i64 {
        let Some(group) = self.state.catalog.group(&of.group_name) else { return 0 };
        let own = of.notes.get(&self.state.store, (delivery.queue, delivery.offset)).own;
        own.delay_ms(&group.config, lease.delivered_attempt(), chance(delivery))
    }
}

impl Edit<'_> {
    /// Corrects the delay of a failure, which a client or a sidecar has taken from the group.
    ///
    /// RocketMQ's nack does not say whether its delay is a choice. One that differs from the
    /// group's stands, unless the job has its own backoff.
    #[cold]
    pub(super) fn with_backoff(&self, change: LeaseChange) -> LeaseChange {
        let Self { settler, group_topic: of, .. } = *self;
        let DeliveryRef { queue, offset, .. } = change.lease;
        let Some(lease) = self.ledger.get(queue, offset) else { return change };
        if change.event == LeaseEvent::Nack && lease.client_chose_duration {
            return change;
        }
        let Some(group) = settler.state.catalog.group(&of.group_name) else { return change };
        let own = of.notes.get(&settler.state.store, (queue, offset)).own;
        let attempt = lease.delivered_attempt();
        let usual_ms = RetrySchedule::of(&group.config).delay_ms(attempt);
        if !own.has_backoff() && change.invisible_ms != usual_ms {
            return change;
        }
        let invisible_ms = own.delay_ms(&group.config, attempt, chance(change.lease));
        LeaseChange { invisible_ms, ..change }
    }

    /// Keeps refunds from a failure whose delay differs from the one that the settings give.
    #[cold]
    pub(super) fn note_named_delay(&self, change: &LeaseChange) {
        let Self { settler, group_topic: of, .. } = *self;
        if matches!(change.event, LeaseEvent::Nack | LeaseEvent::Fail)
            && let Some(lease) = self.ledger.get(change.lease.queue, change.lease.offset)
            && change.invisible_ms != settler.retry_delay_ms(of, change.lease, lease)
        {
            of.health.record_named_delay(lease.holder, change.lease);
        }
    }
}

/// Returns a random number that is the same for each repeat of a request.
pub(super) fn chance(delivery: DeliveryRef) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write_u32(delivery.queue);
    hasher.write_u64(delivery.offset);
    hasher.write_i64(delivery.pop_time_ms);
    hasher.finish()
}
