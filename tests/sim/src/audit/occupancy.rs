//! Knows whether a consumer, a tenant or a group may have been full, which excuses a wait.
//!
//! The checks of limits count the leases that are certain. This counts all that are possible.

use waybill_protocol::remoting::Slots;

use super::client::ClientDelivery;
use super::outages::GRACE_MS;
use super::timeliness::PendingReceive;
use super::{Audit, MessageLocation};
use crate::plan::{CONSUME_TIMEOUT_MS, GROUPS, tenant_of};

/// The time within which a sidecar frees the slot of a lease whose end it did not see.
const RECOUNT_MS: i64 = 16_000;
/// The fewest slots that `auto` gives.
const AUTO_SLOTS_MIN: usize = 2;

/// The true times between which a lease may have been live.
#[derive(Debug)]
pub(super) struct LeaseSpan {
    location: MessageLocation,
    group: String,
    pop_time: i64,
    holder: Option<String>,
    began: i64,
    /// `i64::MAX` until the lease has certainly ended.
    ended: i64,
    /// The sidecar that confirmed its ack or nack, and so knows that the slot is free.
    settled_by: Option<String>,
}

impl Audit {
    pub(super) fn lease_began(
        &mut self,
        location: &MessageLocation,
        group: &str,
        pop_time: i64,
        holder: Option<&str>,
    ) {
        self.spans.push(LeaseSpan {
            location: location.clone(),
            group: group.to_owned(),
            pop_time,
            holder: holder.map(str::to_owned),
            began: self.now,
            ended: i64::MAX,
            settled_by: None,
        });
    }

    /// Records that a sidecar has confirmed an ack or a push consumer's nack.
    pub fn settled(&mut self, sidecar: &str, delivery: &ClientDelivery) {
        for span in &mut self.spans {
            if span.pop_time == delivery.handle.pop_time
                && span.location == delivery.location
                && span.group == delivery.group
            {
                span.ended = self.now;
                span.settled_by = Some(sidecar.to_owned());
            }
        }
    }

    /// Ends the spans of leases that are certainly over.
    pub(super) fn end_spans(&mut self) {
        let mut spans = std::mem::take(&mut self.spans);
        for span in &mut spans {
            if span.ended == i64::MAX && !self.may_be_live(span) {
                span.ended = self.now;
            }
        }
        self.spans = spans;
    }

    fn may_be_live(&self, span: &LeaseSpan) -> bool {
        let history = &self.histories[&(span.location.clone(), span.group.clone())];
        let Some(last) = &history.last else { return false };
        let broker = &span.location.broker;
        last.pop_time == span.pop_time
            && history.acked_at.is_none()
            && !self.is_dead(&span.location, &span.group)
            && self.latest_end(broker, last) >= self.lease_time(broker)
    }

    /// Whether a lease may be live that a failing broker stored and never reported.
    fn may_have_unseen_leases(&self, since: i64) -> bool {
        let since = since - CONSUME_TIMEOUT_MS - GRACE_MS;
        self.brokers.keys().any(|broker| self.excused(since, &[broker]))
            || self.repeats_time_until() > since
    }

    /// Returns the slots of a group's consumers: `auto` does not apply to simple ones.
    pub(super) fn slots_of(&self, group: &str) -> Slots {
        if self.plan.slots == Slots::Auto && group != GROUPS[0] {
            Slots::Unlimited
        } else {
            self.plan.slots
        }
    }

    /// Whether a waiting consumer may have had no free slot at some time from `since` on.
    pub(super) fn may_be_full(&self, client: &str, receive: &PendingReceive, since: i64) -> bool {
        let slots = match self.slots_of(receive.group) {
            Slots::Unlimited => return false,
            // Only the sidecar knows the number, and it pops only for a free slot.
            Slots::Auto if receive.first_pop_at.is_some_and(|at| at < since) => return false,
            _ if self.may_have_unseen_leases(since) => return true,
            Slots::Exact(slots) => slots,
            Slots::Auto => AUTO_SLOTS_MIN,
        };
        let occupied = self.spans.iter().filter(|span| {
            let is_known = span.settled_by.as_ref() == Some(&receive.sidecar);
            let late_ms = if is_known { 0 } else { RECOUNT_MS };
            span.holder.as_deref() == Some(client)
                && (span.ended >= since - late_ms || self.keeps_slot_after_timeout(span))
        });
        occupied.count() >= slots
    }

    /// A job that has timed out keeps its slot until a sidecar gets its outcome.
    fn keeps_slot_after_timeout(&self, span: &LeaseSpan) -> bool {
        let history = &self.histories[&(span.location.clone(), span.group.clone())];
        span.settled_by.is_none() && history.outlived.contains(&span.pop_time)
    }

    /// Returns the most leases that a group, or one of its tenants, had from `since` on.
    pub(super) fn most_leases(&self, group: &str, tenant: Option<&str>, since: i64) -> u64 {
        if self.may_have_unseen_leases(since) {
            return u64::from(u32::MAX);
        }
        let spans = self.spans.iter().filter(|span| {
            span.ended >= since
                && span.group == group
                && tenant.is_none_or(|tenant| tenant == tenant_of(&self.bodies[&span.location]))
        });
        spans.count() as u64
    }

    /// Whether a group has got a message from `since` on.
    pub(super) fn was_served(&self, group: &str, since: i64) -> bool {
        self.spans.iter().any(|span| span.began >= since && span.group == group)
    }

    /// Whether a group has got this message from `since` on.
    pub(super) fn was_delivered(
        &self,
        location: &MessageLocation,
        group: &str,
        since: i64,
    ) -> bool {
        self.spans
            .iter()
            .any(|span| span.began >= since && span.group == group && span.location == *location)
    }

    /// Whether a limit of the group may have kept a message back at some time from `since` on.
    pub(super) fn may_be_limited(
        &self,
        location: &MessageLocation,
        group: &str,
        since: i64,
    ) -> bool {
        let limits = self.plan.limits;
        let tenant = tenant_of(&self.bodies[location]);
        let reaches = |tenant, max: u32| self.most_leases(group, tenant, since) >= u64::from(max);
        limits.max_leases.is_some_and(|max| reaches(None, max))
            || limits.max_key_leases.is_some_and(|max| reaches(Some(tenant), max))
            || limits
                .max_rate
                .is_some_and(|per_s| self.was_served(group, since - 1_000 / i64::from(per_s)))
    }
}
