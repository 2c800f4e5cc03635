//! The core's plain counters, which the metrics read.

use crate::receipts::changer::ChangeError;

/// The reason a handle is no longer tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// Acked, or forwarded to the dead-letter topic; for a session also ended or renewed elsewhere.
    Done,
    /// The broker reported the handle as invalid.
    Gone,
    /// The lease was released.
    Released,
    /// The backoff after a nack, or after exceeding `renewMaxTimeMillis`, has passed.
    Relinquished,
    /// A lease without renewal expired.
    Expired,
    /// The lease expired before its renewal, so another consumer probably has the message.
    Late,
    /// Renewal was rejected or failed too often, and the lease expired.
    RenewalFailed,
    /// The lease expired before it could be released.
    ReleaseExpired,
    /// The broker rejected the release.
    ReleaseRefused,
    /// A limit was reached.
    Shed,
    /// The message was redelivered.
    Replaced,
}

impl DropReason {
    /// All variants in discriminant order.
    pub const ALL: [Self; 11] = [
        Self::Done,
        Self::Gone,
        Self::Released,
        Self::Relinquished,
        Self::Expired,
        Self::Late,
        Self::RenewalFailed,
        Self::ReleaseExpired,
        Self::ReleaseRefused,
        Self::Shed,
        Self::Replaced,
    ];

    /// Returns the metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Gone => "gone",
            Self::Released => "returned",
            Self::Relinquished => "let_go",
            Self::Expired => "expired",
            Self::Late => "late",
            Self::RenewalFailed => "gave_up",
            Self::ReleaseExpired => "return_expired",
            Self::ReleaseRefused => "return_refused",
            Self::Shed => "shed",
            Self::Replaced => "replaced",
        }
    }
}

/// Totals since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Handles registered.
    pub registered: u64,
    /// Handles rejected because a limit was reached.
    pub refused: u64,
    /// Leases renewed.
    pub renewed: u64,
    /// Leases ended because processing exceeded `renewMaxTimeMillis`.
    pub outlived: u64,
    /// Results that arrived too late to apply.
    pub stale: u64,
    pub(super) failed: [u64; ChangeError::ALL.len()],
    pub(super) dropped: [u64; DropReason::ALL.len()],
}

impl Counters {
    /// Returns the number of lease changes that failed with this error.
    #[must_use]
    pub fn failed(&self, error: ChangeError) -> u64 {
        self.failed.get(error as usize).copied().unwrap_or(0)
    }

    /// Returns the number of handles dropped for this reason.
    #[must_use]
    pub fn dropped(&self, why: DropReason) -> u64 {
        self.dropped.get(why as usize).copied().unwrap_or(0)
    }

    pub(super) fn count_failed(&mut self, error: ChangeError) {
        if let Some(count) = self.failed.get_mut(error as usize) {
            *count += 1;
        }
    }

    pub(super) fn count_dropped(&mut self, why: DropReason) {
        if let Some(count) = self.dropped.get_mut(why as usize) {
            *count += 1;
        }
    }
}
