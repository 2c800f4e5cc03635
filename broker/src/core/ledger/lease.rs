//! The states of a lease, and the one way to begin a delivery.

use waybill_protocol::remoting::ChangedBy;

use crate::rows::lease::{Lease, MAX_COUNT};

/// A message that is never leased alone is exhausted after twice its attempts plus this many
/// deaths.
const SHARED_DEATHS: u32 = 16;

/// The terms of a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTerms {
    /// Duration from now. A pick clamps it to 1..=[`MAX_MS`](crate::rows::lease::MAX_MS).
    pub invisible_ms: i64,
    /// The receiving client's number; 0 if unknown.
    pub holder: u32,
    /// Hash of the attempt id, or 0. A holder that repeats it gets the same messages, uncounted.
    pub attempt: u32,
    /// Whether the client chose `invisible_ms` itself.
    pub client_chose_duration: bool,
    /// Whether the delivery counts as no attempt, as in a transfer.
    pub uncounted: bool,
}

impl Lease {
    /// The row of a message that was never delivered.
    pub(in crate::core) const DEFERRED: Self = Self {
        pop_time_ms: 0,
        invisible_ms: 0,
        first_pop_ms: 0,
        attempts: 0,
        changes: 0,
        renewals: 0,
        changed_by: ChangedBy::Unknown,
        holder: 0,
        order_group: None,
        uncounted: false,
        attempt_id_hash: 0,
        deaths: 0,
        lethal: false,
        client_chose_duration: false,
    };

    /// Begins the delivery that follows `before`.
    ///
    /// Its pop time runs ahead of the clock if that is needed to exceed the previous one and
    /// `pop_floor_ms`, so that no earlier handle matches. The deadline does not move with it.
    pub(super) fn next(before: &Self, terms: &LeaseTerms, now_ms: i64, pop_floor_ms: i64) -> Self {
        let pop_time_ms = now_ms.max(before.pop_time_ms.max(pop_floor_ms) + 1);
        Self {
            pop_time_ms,
            invisible_ms: now_ms + terms.invisible_ms - pop_time_ms,
            first_pop_ms: if before.is_deferred() { now_ms } else { before.first_pop_ms },
            attempts: (before.counted() + 1).min(MAX_COUNT),
            changes: 0,
            renewals: 0,
            changed_by: ChangedBy::Unknown,
            holder: terms.holder,
            order_group: before.order_group,
            uncounted: terms.uncounted,
            attempt_id_hash: terms.attempt,
            deaths: before.deaths,
            lethal: before.lethal,
            client_chose_duration: terms.client_chose_duration,
        }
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
        matches!(self.changed_by, ChangedBy::Client | ChangedBy::Return | ChangedBy::Broker)
    }

    /// Returns whether the message still waits for its predecessors and was never delivered.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        self.attempts == 0
    }

    /// Returns the number of deliveries that count against the attempt limit.
    #[must_use]
    pub fn counted(&self) -> u32 {
        self.attempts.saturating_sub(u32::from(self.uncounted))
    }

    /// Returns whether this is the last delivery, because of too many attempts or holder deaths.
    #[must_use]
    pub fn is_exhausted(&self, max_attempts: u32) -> bool {
        let max_attempts = max_attempts.max(1);
        self.counted() >= max_attempts
            || self.deaths >= max_attempts.saturating_mul(2).saturating_add(SHARED_DEATHS)
    }

    /// Returns whether an earlier delivery failed.
    pub(super) fn has_failed(&self) -> bool {
        self.counted() > 0 || self.deaths > 0
    }
}
