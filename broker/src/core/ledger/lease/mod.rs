//! A lease and the questions about it. Only this folder can write its fields.

mod event;
mod machine;

use std::ops::Deref;

use serde::{Deserialize, Serialize};
use waybill_protocol::remoting::ChangedBy;

pub use self::event::{DeliveryRef, Ending, LeaseChange, LeaseEvent};
pub use self::machine::Transition;
use crate::rows::lease::{LeaseRecord, MAX_COUNT, MAX_MS};
use crate::rows::lease_state::{LeaseState, ReleaseCause};

/// What a copy keeps of a released row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(in crate::core) struct Rest {
    left_ms: i64,
    attempts: u32,
    own_attempts: u32,
    /// Whether the last of the attempts does not count.
    is_snoozed: bool,
}

impl Rest {
    pub(in crate::core) fn of(lease: &Lease, now_ms: i64) -> Self {
        Self {
            left_ms: lease.deadline_ms() - now_ms,
            attempts: lease.attempts,
            own_attempts: lease.own_attempts,
            is_snoozed: lease.state.spares_attempt(),
        }
    }
}

/// The terms of a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTerms {
    /// Duration from now. A pick clamps it to 1..=[`MAX_MS`](crate::rows::lease::MAX_MS).
    pub invisible_ms: i64,
    /// The receiving client's number; 0 if unknown.
    pub holder: u32,
    /// Hash of the attempt id, or 0. A holder that repeats it gets the same attempts again.
    pub attempt: u32,
    /// Whether the client chose `invisible_ms` itself.
    pub client_chose_duration: bool,
    /// Whether a sidecar chose `invisible_ms`, and does not renew the lease.
    pub is_unrenewed: bool,
    /// Whether the message goes to another broker instead of a consumer.
    pub is_transfer: bool,
    /// Whether the lease begins as [`LeaseEvent::Confirm`] would leave it, which saves a row.
    pub is_confirmed: bool,
}

/// An open row whose fields are read-only: [`Lease::next`] and [`Lease::step`] change its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease(LeaseRecord);

impl Deref for Lease {
    type Target = LeaseRecord;

    #[inline]
    fn deref(&self) -> &LeaseRecord {
        &self.0
    }
}

impl Lease {
    /// The row of a message that was never delivered.
    pub const DEFERRED: Self = Self(LeaseRecord::DEFERRED);

    /// Returns the lease of a stored row.
    #[must_use]
    pub fn restore(record: LeaseRecord) -> Self {
        Self(record)
    }

    /// Assigns the row to a message group.
    pub(super) fn with_order_group(self, order_group: Option<u32>) -> Self {
        Self(LeaseRecord { order_group, ..self.0 })
    }

    /// Gives the job its own limit on attempts.
    pub(super) fn with_own_attempts(self, own_attempts: u32) -> Self {
        Self(LeaseRecord { own_attempts, ..self.0 })
    }

    /// Moves the deadline, and counts that as no change.
    pub(super) fn with_deadline(self, deadline_ms: i64) -> Self {
        Self(LeaseRecord { invisible_ms: deadline_ms - self.pop_time_ms, ..self.0 })
    }

    /// Gives a new delivery another number.
    pub(super) fn with_attempts(self, attempts: u32) -> Self {
        Self(LeaseRecord { attempts: attempts.min(MAX_COUNT), ..self.0 })
    }

    /// Returns the row of a job that another broker has released, and whose delay goes on here.
    pub(in crate::core) fn resting(rest: &Rest, now_ms: i64) -> Self {
        let cause = if rest.is_snoozed { ReleaseCause::Snoozed } else { ReleaseCause::Failed };
        Self(LeaseRecord {
            state: LeaseState::Released(cause),
            pop_time_ms: now_ms,
            invisible_ms: rest.left_ms.clamp(0, MAX_MS),
            first_pop_ms: now_ms,
            attempts: rest.attempts.clamp(1, MAX_COUNT),
            changes: 1,
            changed_by: ChangedBy::Client,
            own_attempts: rest.own_attempts,
            ..LeaseRecord::DEFERRED
        })
    }

    /// Gives a new delivery the pop time of its batch. The deadline stays.
    pub(super) fn set_pop_time(&mut self, pop_time_ms: i64) {
        self.0.invisible_ms = self.deadline_ms() - pop_time_ms;
        self.0.pop_time_ms = pop_time_ms;
    }

    /// Returns the time from which the message can be redelivered.
    #[must_use]
    pub fn deadline_ms(&self) -> i64 {
        self.pop_time_ms.saturating_add(self.invisible_ms)
    }

    /// Returns whether the lease has not yet expired at `now_ms`.
    #[must_use]
    pub fn is_live(&self, now_ms: i64) -> bool {
        self.deadline_ms() > now_ms
    }

    /// Returns whether the message was released, so that its deadline is only a retry delay.
    #[must_use]
    pub fn is_released(&self) -> bool {
        matches!(self.state, LeaseState::PresumedDead(_) | LeaseState::Released(_))
    }

    /// Returns whether the message still waits for its predecessors and was never delivered.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        self.attempts == 0
    }

    /// Returns whether a client has the message and has not released it.
    pub(in crate::core) fn is_leased(&self, now_ms: i64) -> bool {
        self.is_live(now_ms) && !self.is_released() && !self.is_deferred()
    }

    /// Returns whether a sidecar has confirmed or renewed the lease, and nothing changed it since.
    #[must_use]
    pub fn is_adoptable(&self) -> bool {
        self.changed_by == ChangedBy::Renewal
    }

    /// Returns whether a sidecar has chosen the lease's duration, and extends it as needed.
    pub(in crate::core) fn is_managed(&self) -> bool {
        let is_as_delivered = self.holder != 0 && self.changes == 0;
        let is_extended_for_buffer = self.renewals > 0 && self.changed_by == ChangedBy::Unknown;
        !self.client_chose_duration
            && (self.is_adoptable() || is_as_delivered || is_extended_for_buffer)
    }

    /// Returns whether a worker may have the job, and has not said what became of it.
    pub(in crate::core) fn may_still_succeed(&self) -> bool {
        use {LeaseState::*, ReleaseCause::*};
        !matches!(
            self.state,
            Deferred | Transferring | Released(Failed | Snoozed | Interrupted { .. } | Undelivered)
        )
    }

    /// Returns whether a stop or an outage has cut the delivery short, at no cost of an attempt.
    pub(in crate::core) fn is_interrupted(&self) -> bool {
        use {LeaseState::*, ReleaseCause::*};
        self.state.spares_attempt()
            && !matches!(
                self.state,
                Transferring | Running { .. } | Released(Snoozed | Undelivered)
            )
    }

    /// Returns whether an earlier delivery failed.
    pub(super) fn has_failed(&self) -> bool {
        self.counted() > 0 || self.deaths > 0
    }
}
