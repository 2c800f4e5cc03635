//! The state machine of a lease, and the attempts and deaths that follow from its states.
//!
//! A test compares the diagram in `docs/internals.md` with [`Lease::step`].
//!
//! A message is *lethal* once a holder has died with no other lease. From then on all its deaths,
//! also the earlier ones, count as attempts.

use waybill_protocol::remoting::ChangedBy;

use super::event::{Ending, LeaseChange, LeaseEvent};
use super::{Lease, LeaseTerms};
use crate::rows::lease::{LeaseRecord, MAX_COUNT, MAX_MS};
use crate::rows::lease_state::{Blame, LeaseState, ReleaseCause};

/// Clean stops that cost a message no attempt. After so many, the message may be their cause.
const SPARED_STOPS: u8 = 8;
/// A message that is never leased alone is exhausted after twice its attempts plus this many
/// deaths.
const SHARED_DEATHS: u32 = 16;

/// The result of an event that a lease has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The new lease.
    pub lease: Lease,
    /// The end to count, if the event has taken the message from its holder.
    pub ending: Option<Ending>,
    /// Whether polls that wait for a lower number of leases should look again.
    pub may_free_slot: bool,
}

impl Lease {
    /// Begins the delivery that follows `before`.
    ///
    /// Its pop time runs ahead of the clock if that is needed to exceed the previous one and
    /// `pop_floor_ms`, so that no earlier handle matches. The deadline does not move with it.
    #[must_use]
    #[inline]
    pub fn next(before: &Self, terms: &LeaseTerms, now_ms: i64, pop_floor_ms: i64) -> Self {
        use {LeaseState::*, ReleaseCause::*};
        let pop_time_ms = now_ms.max(before.pop_time_ms.max(pop_floor_ms) + 1);
        // Only now is a stop final: until the deadline, another sidecar could renew the lease.
        let has_stopped = matches!(before.state, Released(Stopped { .. } | Interrupted { .. }));
        let (state, changed_by) = if terms.is_transfer {
            (Transferring, ChangedBy::Unknown)
        } else if terms.is_confirmed && !terms.client_chose_duration {
            (Running { counts: true }, ChangedBy::Renewal)
        } else {
            (Unconfirmed, ChangedBy::Unknown)
        };
        Self(LeaseRecord {
            state,
            pop_time_ms,
            invisible_ms: now_ms + terms.invisible_ms - pop_time_ms,
            first_pop_ms: if before.is_deferred() { now_ms } else { before.first_pop_ms },
            attempts: (before.counted() + 1).min(MAX_COUNT),
            changes: 0,
            renewals: 0,
            changed_by,
            holder: terms.holder,
            attempt_id_hash: terms.attempt,
            stops: before.stops.saturating_add(u8::from(has_stopped)),
            client_chose_duration: terms.client_chose_duration,
            is_unrenewed: terms.is_unrenewed,
            ..before.0
        })
    }

    /// Applies an event. Returns `None` if the event comes too late for this delivery.
    #[must_use]
    #[inline]
    pub fn step(&self, change: &LeaseChange, now_ms: i64, max_attempts: u32) -> Option<Transition> {
        use LeaseEvent::*;
        let (event, by) = match change.event {
            Nack if self.client_chose_duration => (Extend { counts: true }, ChangedBy::Extension),
            event => (event, change.by),
        };
        let state = self.state_after(event, now_ms)?;
        let mut lease = self.entering(state);
        let is_failure = matches!(event, Nack | Fail | Timeout | Abandon);
        // A message is not redelivered after its last failure, so the retry delay is skipped.
        let is_last = is_failure && lease.is_exhausted(max_attempts);
        let delay_ms = if is_last { 0 } else { change.invisible_ms.clamp(0, MAX_MS) };
        let invisible_ms = now_ms + delay_ms - self.pop_time_ms;
        match event {
            Crash => {}
            Confirm => lease.0.changed_by = by,
            Outage => lease.0.invisible_ms = invisible_ms,
            _ => {
                lease.0.invisible_ms = invisible_ms;
                lease.record_request(self.state, &LeaseChange { event, by, ..*change });
            }
        }
        let ending = match event {
            _ if self.is_released() => None,
            Nack | Fail | Abandon => Some(Ending::Failed),
            Snooze | Interrupt | Stop | Undelivered => Some(Ending::Released),
            Timeout => Some(Ending::TimedOut),
            HolderDeath { .. } => Some(Ending::Lost),
            Confirm | Renew | Extend { .. } | Heartbeat | Change { .. } => None,
            Reschedule | Refund | Outage | Crash => None,
        };
        let may_free_slot = lease.is_released() || matches!(event, Change { .. } | Reschedule);
        Some(Transition { lease, ending, may_free_slot })
    }

    /// The table of transitions. The first arm that matches decides.
    #[inline]
    fn state_after(&self, event: LeaseEvent, now_ms: i64) -> Option<LeaseState> {
        use {LeaseEvent as E, LeaseState::*, ReleaseCause::*};
        let state = self.state;
        let stop_counts = self.stops >= SPARED_STOPS;
        Some(match (state, event) {
            (Deferred, _) => return None,

            // These events speak of the past, so the deadline does not matter to them.
            (Unconfirmed | InDoubt | Running { .. }, E::Confirm)
                if self.changes == 0 && !self.client_chose_duration =>
            {
                Running { counts: !state.spares_attempt() }
            }
            (Unconfirmed, E::Crash) if self.is_managed() => InDoubt,
            (Unconfirmed | InDoubt | Transferring | Running { .. }, E::Outage) => state,
            (Released(Failed), E::Refund) if self.is_live(now_ms) => Released(Undelivered),
            (Unconfirmed | Running { .. }, E::Refund) if !self.is_live(now_ms) => {
                Released(Undelivered)
            }
            (_, E::Confirm | E::Crash | E::Outage | E::Refund) => return None,
            _ if !self.is_live(now_ms) => return None,

            // The sidecar that renews a lease does not see a nack that goes through another one.
            (Released(Failed | Snoozed | Interrupted { .. }), E::Renew) => return None,
            (Released(_), E::Heartbeat) => return None,
            (_, E::Renew | E::Heartbeat) => Running { counts: true },
            (_, E::Extend { counts } | E::Change { counts }) => Running { counts },

            // The holder knows best, so its word replaces what others have said.
            (_, E::Nack | E::Fail) => Released(Failed),
            (_, E::Snooze) => Released(Snoozed),
            (Released(Failed | Snoozed), E::Interrupt) => state,
            (_, E::Interrupt) => Released(Interrupted { counts: stop_counts }),

            // Among reports about the holder the first stands, so a repeat changes nothing. A death
            // gives way to a report that the holder lives, or that it never had the message.
            (Released(_) | PresumedDead(_), E::HolderDeath { .. } | E::Abandon)
            | (Released(_), E::Stop | E::Timeout) => state,
            (_, E::Stop) => Released(Stopped { counts: stop_counts }),
            (_, E::Timeout) => Released(TimedOut),
            (_, E::Abandon) => Released(Abandoned),
            (_, E::Undelivered) => Released(Undelivered),
            // A message that may never have run is not blamed.
            (InDoubt | Transferring, E::HolderDeath { .. }) => Released(Undelivered),
            (_, E::HolderDeath { .. }) if self.lethal => PresumedDead(Blame::Repeated),
            (_, E::HolderDeath { leases: 0 | 1 }) => PresumedDead(Blame::Sole),
            (_, E::HolderDeath { .. }) => PresumedDead(Blame::Shared),

            (Released(_) | PresumedDead(_), E::Reschedule) => state,
            // After a restart, a snooze that an administrator has moved looks like a running job.
            (Running { .. }, E::Reschedule) if self.changed_by == ChangedBy::Operator => state,
            (_, E::Reschedule) => Running { counts: true },
        })
    }

    /// Changes the state. Entering `PresumedDead` records a death, and leaving withdraws it.
    #[inline]
    fn entering(&self, state: LeaseState) -> Self {
        let mut lease = LeaseRecord { state, ..self.0 };
        match (self.state, state) {
            (LeaseState::PresumedDead(_), LeaseState::PresumedDead(_)) => {}
            (_, LeaseState::PresumedDead(blame)) => {
                if blame == Blame::Sole {
                    lease.lethal = true;
                    lease.attempts = lease.attempts.saturating_add(lease.deaths).min(MAX_COUNT);
                }
                lease.deaths = (lease.deaths + 1).min(MAX_COUNT);
            }
            (LeaseState::PresumedDead(blame), _) => {
                lease.deaths = lease.deaths.saturating_sub(1);
                if blame == Blame::Sole {
                    lease.lethal = false;
                    lease.attempts = lease.attempts.saturating_sub(lease.deaths).max(1);
                }
            }
            _ => {}
        }
        Self(lease)
    }

    /// Records who has moved the deadline of a lease whose state was `before`.
    #[inline]
    fn record_request(&mut self, before: LeaseState, change: &LeaseChange) {
        use LeaseEvent::*;
        let lease = &mut self.0;
        lease.changes = (lease.changes + 1).min(MAX_COUNT);
        lease.renewals = lease.renewals.saturating_add(u8::from(change.event == Renew));
        lease.client_chose_duration = change.client_chose_duration.unwrap_or(match change.event {
            Extend { .. } | Heartbeat => true,
            Change { .. } | Reschedule | HolderDeath { .. } => lease.client_chose_duration,
            _ => false,
        });
        // An end that stands keeps its initiator, from which a restart infers the state.
        let keeps_initiator = match before {
            LeaseState::PresumedDead(_) => lease.state == before,
            LeaseState::Released(_) => lease.state == before && change.event != Reschedule,
            _ => false,
        };
        if keeps_initiator {
            return;
        }
        lease.changed_by = match (change.by, lease.state) {
            (by, _) if !lease.may_have_earlier_deaths() => by,
            // Only the initiator tells a restart whether the last death is this holder's.
            (_, LeaseState::PresumedDead(_)) => ChangedBy::Broker,
            (ChangedBy::Broker, _) => ChangedBy::Return,
            (by, _) => by,
        };
    }

    /// Ends a delivery whose holder repeats the receive, and so lives and has no message.
    #[must_use]
    pub fn unreceived(&self) -> Self {
        self.entering(LeaseState::Released(ReleaseCause::Undelivered))
    }

    /// Returns the attempt number that the holder was told. A presumed death does not raise it.
    #[must_use]
    pub fn delivered_attempt(&self) -> u32 {
        self.entering(LeaseState::Unconfirmed).attempts
    }

    /// Returns the number of deliveries that count against the attempt limit.
    #[must_use]
    #[inline]
    pub fn counted(&self) -> u32 {
        self.attempts.saturating_sub(u32::from(self.state.spares_attempt()))
    }

    /// Returns the deaths that become attempts if a holder dies with only this message.
    #[must_use]
    pub fn uncharged_deaths(&self) -> u32 {
        if self.lethal { 0 } else { self.deaths }
    }

    /// Returns the job's limit on attempts, in a group whose own limit is `of_group`.
    #[must_use]
    #[inline]
    pub fn max_attempts(&self, of_group: u32) -> u32 {
        if self.own_attempts > 0 { self.own_attempts } else { of_group.max(1) }
    }

    /// Returns whether this is the last delivery, because of too many attempts or holder deaths.
    #[must_use]
    #[inline]
    pub fn is_exhausted(&self, max_attempts: u32) -> bool {
        let max_attempts = self.max_attempts(max_attempts);
        // Every written row is asked, and the first comparison spares most a look at their state.
        (self.attempts >= max_attempts && self.counted() >= max_attempts)
            || self.deaths >= max_attempts.saturating_mul(2).saturating_add(SHARED_DEATHS)
    }

    /// Returns the deaths of an exhausted message, or 0 if they are not the reason for its end.
    pub(in crate::core) fn fatal_deaths(&self, max_attempts: u32) -> u32 {
        let has_attempts = self.counted() < self.max_attempts(max_attempts);
        if self.lethal || has_attempts { self.deaths } else { 0 }
    }
}
