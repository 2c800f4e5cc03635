//! Whether a worker is present, away or just back, and for how long others wait for it.
//!
//! A broker cannot tell the loss of a sidecar from the death of its workers, so their jobs become
//! available as usual. A worker that returns gets back those that nobody has begun. It also leaves
//! alone the jobs of the workers that were away with it, while those may still be reconnecting.
//! That wait binds no other worker, and moves no deadline.
//!
//! A test compares the diagram in `docs/internals.md` with [`Contact::after`].

use super::kind::{DAY_MS, RECONNECT_PAUSE_MAX_MS, RESUME_MS, WorkerKind};

/// Workers that went away within this time of each other share one outage.
const SAME_OUTAGE_MS: i64 = 60_000;
/// After an outage of this length, a worker may have stopped retrying its acks.
const LONG_OUTAGE_MS: i64 = 300_000;
/// Longer than any worker spares the jobs of others.
const COMEBACK_MS: i64 = RECONNECT_PAUSE_MAX_MS + 2 * RESUME_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// The broker expects no return, because the worker is there or is gone for good.
    Present,
    Away(Absence),
    Returned(Comeback),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ContactEvent {
    Absence(Absence),
    Return(Comeback),
    /// The worker has stopped, has moved, or no longer matters to any lease.
    Dismissal,
    Tick {
        now_ms: i64,
    },
}

impl Contact {
    pub(super) fn after(self, event: ContactEvent) -> Self {
        match (self, event) {
            // An outage keeps its first start, unless a sidecar now knows more than its silence.
            (Self::Away(old), ContactEvent::Absence(new)) if old.is_lost || !new.is_lost => self,
            (_, ContactEvent::Absence(absence)) => Self::Away(absence),
            (Self::Away(_), ContactEvent::Return(comeback)) => Self::Returned(comeback),
            (Self::Away(_), ContactEvent::Dismissal) => Self::Present,
            (Self::Returned(comeback), ContactEvent::Tick { now_ms })
                if now_ms - comeback.back_ms >= COMEBACK_MS =>
            {
                Self::Present
            }
            _ => self,
        }
    }

    pub(super) fn absence(self) -> Option<Absence> {
        match self {
            Self::Away(absence) => Some(absence),
            Self::Present | Self::Returned(_) => None,
        }
    }
}

/// A time in which the broker cannot hear a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Absence {
    pub(super) kind: WorkerKind,
    pub(super) since_ms: i64,
    /// The time of the broker's start, if the absence includes it.
    pub(super) restart_ms: Option<i64>,
    /// The worker's own sidecar has lost it. Otherwise it is only *unreachable*, with its sidecar.
    ///
    /// Most lost workers are dead. So only their own calls bring their jobs back, and only other
    /// lost workers wait for them.
    pub(super) is_lost: bool,
}

impl Absence {
    /// Returns whether it is too late for the worker's jobs to go back.
    pub(super) fn is_over(self, now_ms: i64) -> bool {
        let after_loss_ms = self.kind.times().return_after_loss_ms;
        if self.is_lost && after_loss_ms < DAY_MS {
            return now_ms - self.since_ms >= after_loss_ms;
        }
        now_ms - self.restart_ms.unwrap_or(self.since_ms) >= DAY_MS
    }

    /// Returns the time by which a living worker is heard of, if a sidecar is back at `back_ms`.
    pub(super) fn overdue_ms(self, left_ms: i64, back_ms: i64) -> i64 {
        Comeback { absence: self, sidecar_ms: Some(back_ms), back_ms }.expected_ms(left_ms)
    }
}

/// The end of an [`Absence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) struct Comeback {
    pub(super) absence: Absence,
    /// The time at which the worker's sidecar started, unless that is too old a version to say.
    pub(super) sidecar_ms: Option<i64>,
    pub(super) back_ms: i64,
}

impl Comeback {
    /// Returns whether the worker was without a sidecar for so long that it may have dropped acks.
    pub(super) fn is_long(&self) -> bool {
        self.sidecar_ms.is_some_and(|ms| ms - self.absence.since_ms >= LONG_OUTAGE_MS)
    }

    /// Returns the end of a lease that had `left_ms` left, and that only its worker extends.
    pub(super) fn resumed_until_ms(&self, left_ms: i64) -> i64 {
        self.outage_end_ms().min(self.back_ms) + left_ms.min(self.absence.kind.times().left_max_ms)
    }

    /// Returns the time from which a call of the worker was sure to reach the broker.
    fn outage_end_ms(&self) -> i64 {
        let Absence { kind, since_ms, restart_ms, .. } = self.absence;
        let new_sidecar_ms = self.sidecar_ms.filter(|ms| *ms > since_ms);
        let connected_ms = new_sidecar_ms.map(|ms| ms + kind.reconnect_ms(ms - since_ms));
        connected_ms.max(restart_ms).unwrap_or(self.back_ms)
    }

    /// Returns the time until which this worker leaves alone a lease of another.
    pub(super) fn spares_until_ms(&self, other: Absence, left_ms: i64) -> Option<i64> {
        let own = self.absence;
        // After a restart, an idle worker's absence seems to begin with the broker's own outage,
        // because only the rows of leases store an earlier start. So all share one outage.
        let spans_restart = own.restart_ms.is_some() && other.restart_ms.is_some();
        let is_same_outage = (own.since_ms - other.since_ms).abs() <= SAME_OUTAGE_MS;
        let since_ms = match (own.is_lost, other.is_lost) {
            (true, true) if is_same_outage => return Some(self.prompt_return_ms()),
            (false, false) if spans_restart => own.since_ms.min(other.since_ms),
            (false, false) if is_same_outage => own.since_ms,
            _ => return None,
        };
        Some(Self { absence: Absence { since_ms, ..other }, ..*self }.expected_ms(left_ms))
    }

    /// Returns the time by which a worker that could return at `back_ms` has been heard of.
    fn expected_ms(&self, left_ms: i64) -> i64 {
        if self.absence.kind == WorkerKind::Polling {
            return self.resumed_until_ms(left_ms);
        }
        self.outage_end_ms().max(self.prompt_return_ms())
    }

    /// The same for a worker that keeps trying.
    fn prompt_return_ms(&self) -> i64 {
        self.back_ms + WorkerKind::Session.reconnect_ms(self.back_ms - self.absence.since_ms)
    }
}
