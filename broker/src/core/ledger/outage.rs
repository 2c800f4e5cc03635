//! The rules for a client that returns from an outage.
//!
//! A broker cannot tell the loss of a sidecar from the death of its clients, so their jobs become
//! available as usual. A client that returns gets back those that nobody has begun. It also leaves
//! alone the jobs of the clients that were cut off with it, while those may still be reconnecting.
//! That wait binds no other client, and moves no deadline.
//!
//! A client has *departed* if its own sidecar has lost it. Most such clients are dead, so only
//! their own calls bring their jobs back, and only other departed clients wait for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::internal::sessions::is_session;

use super::Ledger;
use super::types::{ChangedBy, DeliveryRef, Lease, LeaseChange, LeaseEvent, LedgerChange};
use crate::rows::lease_state::LeaseState;

/// Time for a client that has reconnected to make a call, and for its sidecar to adopt its leases.
pub(crate) const RESUME_MS: i64 = 10_000;
/// gRPC's longest pause between two tries to connect, with its jitter.
pub(crate) const RECONNECT_PAUSE_MAX_MS: i64 = 144_000;
/// Clients that were cut off within this time of each other share one outage.
const SAME_OUTAGE_MS: i64 = 60_000;
/// After an outage of this length, a client may have stopped retrying its acks.
const LONG_OUTAGE_MS: i64 = 300_000;
/// The same from a departure, which takes a while to notice.
const LONG_DEPARTURE_MS: i64 = 240_000;
/// The time after which a client is taken to be gone for good.
const OUTAGE_MAX_MS: i64 = 24 * 3_600_000;
/// The most time that an HTTP worker's lease gets back. A new process may use a dead one's name.
const HTTP_LEFT_MAX_MS: i64 = 120_000;

/// The way in which a client finds its next sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reconnect {
    /// A published gRPC client pauses ever longer between its tries.
    Backoff,
    /// `waybill work` and sessions keep trying.
    Prompt,
    /// An HTTP worker connects when it has a call to make.
    PerCall,
}

impl Reconnect {
    /// Goes by the ids that `waybill work` and the sidecar's HTTP calls make.
    pub(crate) fn of(client: &str) -> Self {
        if client.split('@').nth(1) == Some("http") {
            Self::PerCall
        } else if is_session(client) || client.split('@').any(|part| part == "waybill-work") {
            Self::Prompt
        } else {
            Self::Backoff
        }
    }

    /// Returns the time in which the client is back after an outage of this length.
    pub(crate) fn delay_ms(self, outage_ms: i64) -> i64 {
        let pause_ms = match self {
            // Pauses grow by 1.6 with a jitter of a fifth, so each is below 3/4 of those before.
            Self::Backoff => (outage_ms / 4 * 3).min(RECONNECT_PAUSE_MAX_MS),
            Self::Prompt => 0,
            Self::PerCall => return 0,
        };
        (pause_ms + RESUME_MS).min(outage_ms.saturating_mul(2))
    }
}

/// A request that suggests that a delivery's holder lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignOfWork {
    /// A sidecar renews the lease.
    Renewal,
    /// The job reports on itself.
    Report,
    /// The holder checks or extends the lease.
    Call,
    /// The holder ends the delivery.
    End,
}

impl SignOfWork {
    /// Returns whether the sign outweighs a sidecar's report that this holder has departed.
    pub(crate) fn disproves_death_of(self, client: &str) -> bool {
        match self {
            Self::Renewal => false,
            // A program or a handler can outlive its `waybill work`.
            Self::Report => is_session(client),
            Self::Call | Self::End => true,
        }
    }
}

/// The sidecar through which a caller waits for a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SidecarLink {
    pub(crate) connection: u64,
    pub(crate) started_ms: i64,
}

/// The outage of one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absence {
    pub(crate) since_ms: i64,
    /// The time of the broker's start, if the outage includes it.
    pub(crate) restart_ms: Option<i64>,
    pub(crate) reconnect: Reconnect,
    pub(crate) has_departed: bool,
}

impl Absence {
    /// Returns whether it is too late for the client's jobs to go back.
    pub(crate) fn is_over(self, now_ms: i64) -> bool {
        match self.reconnect {
            // A job whose ack it has dropped would be renewed up to the job timeout.
            Reconnect::Backoff if self.has_departed => now_ms - self.since_ms >= LONG_DEPARTURE_MS,
            _ => now_ms - self.restart_ms.unwrap_or(self.since_ms) >= OUTAGE_MAX_MS,
        }
    }

    /// Returns the time by which a living holder is heard of, if a sidecar is back at `back_ms`.
    pub(crate) fn overdue_ms(self, left_ms: i64, back_ms: i64) -> i64 {
        Comeback { absence: self, sidecar_ms: Some(back_ms), back_ms }.expected_ms(left_ms)
    }
}

/// The end of an [`Absence`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comeback {
    pub(crate) absence: Absence,
    /// The time at which the client's sidecar started, unless that is too old a version to say.
    pub(crate) sidecar_ms: Option<i64>,
    pub(crate) back_ms: i64,
}

impl Comeback {
    /// Returns whether the client was without a sidecar for so long that it may have dropped acks.
    pub(crate) fn is_long(&self) -> bool {
        self.sidecar_ms.is_some_and(|ms| ms - self.absence.since_ms >= LONG_OUTAGE_MS)
    }

    /// Returns the deadline of an own lease that nobody renews, and that had `left_ms` left.
    pub(crate) fn deadline_ms(&self, left_ms: i64) -> i64 {
        let is_http = self.absence.reconnect == Reconnect::PerCall;
        let left_ms = if is_http { left_ms.min(HTTP_LEFT_MAX_MS) } else { left_ms };
        self.outage_end_ms().min(self.back_ms) + left_ms
    }

    /// Returns the time from which a call of the client was sure to reach the broker.
    fn outage_end_ms(&self) -> i64 {
        let Absence { since_ms, restart_ms, reconnect, .. } = self.absence;
        let new_sidecar_ms = self.sidecar_ms.filter(|ms| *ms > since_ms);
        let connected_ms = new_sidecar_ms.map(|ms| ms + reconnect.delay_ms(ms - since_ms));
        connected_ms.max(restart_ms).unwrap_or(self.back_ms)
    }

    /// Returns the time until which this client leaves alone a lease of another.
    fn spares_until_ms(&self, other: Absence, left_ms: i64) -> Option<i64> {
        let own = self.absence;
        let is_same_outage = (own.since_ms - other.since_ms).abs() <= SAME_OUTAGE_MS;
        if own.has_departed || other.has_departed {
            return (own.has_departed && other.has_departed && is_same_outage)
                .then(|| self.back_ms + Reconnect::Prompt.delay_ms(self.back_ms - own.since_ms));
        }
        let since_ms = match own.restart_ms.and(other.restart_ms) {
            // Only the start of a holder's outage is stored.
            Some(_) => own.since_ms.min(other.since_ms),
            None if is_same_outage => own.since_ms,
            None => return None,
        };
        Some(Self { absence: Absence { since_ms, ..other }, ..*self }.expected_ms(left_ms))
    }

    /// Returns the time by which a client that could return at `back_ms` has been heard of.
    fn expected_ms(&self, left_ms: i64) -> i64 {
        if self.absence.reconnect == Reconnect::PerCall {
            return self.deadline_ms(left_ms);
        }
        let outage_ms = self.back_ms - self.absence.since_ms;
        self.outage_end_ms().max(self.back_ms + Reconnect::Prompt.delay_ms(outage_ms))
    }
}

/// The leases of absent clients by holder and pop time, each with the time that it had left.
pub(crate) type AbsentLeases = BTreeMap<(u32, i64), (Absence, i64)>;

/// The jobs that a client which is back from an outage leaves to their holders.
#[derive(Clone, Debug)]
pub struct SparedJobs {
    pub(crate) comeback: Comeback,
    pub(crate) absent: Arc<AbsentLeases>,
}

impl SparedJobs {
    #[cold]
    pub(in crate::core) fn contains(&self, lease: &Lease, now_ms: i64) -> bool {
        let absent = self.absent.get(&(lease.holder, lease.pop_time_ms));
        let until_ms = absent.and_then(|&(it, left_ms)| self.comeback.spares_until_ms(it, left_ms));
        lease.may_be_running() && until_ms.is_some_and(|until_ms| now_ms < until_ms)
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
        let outage = LeaseChange::new(delivery, until_ms - now_ms, LeaseEvent::Outage);
        let order_group = queue.get(offset).and_then(|row| row.order_group);
        let lease = before.step(&outage, now_ms, u32::MAX)?.lease.with_order_group(order_group);
        if self.ordered && order_group.is_none() {
            self.groupless.push((id, offset));
        }
        queue.put(offset, lease);
        Some(LedgerChange::Put(id, offset, lease))
    }
}
