//! The one description of a lease change, from the renewal schedule to the wire.

use waybill_protocol::{handle::ReceiptHandle, internal::FOR_BUFFER, remoting::ChangedBy};

/// A new deadline for one lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseChange {
    /// The newest handle known.
    pub handle: ReceiptHandle,
    /// The new invisible duration, counted from now; 0 makes the message visible at once.
    pub invisible_ms: i64,
    /// The reason, from which everything else in the request follows.
    pub cause: Cause,
}

/// The reason for changing a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The sidecar renews a lease that is due.
    Renewal,
    /// With renewal off, the sidecar extends a lease for its job's time in the client's buffer.
    BufferTime {
        /// The job may still be there. Its deadline stays, and the broker may spare an attempt.
        may_be_stuck: bool,
    },
    /// A simple consumer extends its lease.
    Extension {
        /// The client asked not to count this delivery as an attempt.
        suspend: bool,
    },
    /// The client gives the message up, or the sidecar cannot tell that from an extension.
    Nack {
        /// The client asked not to count this delivery as an attempt.
        suspend: bool,
    },
    /// The client is stopping, and gives up a job that it has interrupted.
    Interrupted,
    /// The work takes too long. The holder carries on, so its late ack still counts.
    WorkLimit,
    /// The client's connection ended, and the sidecar cannot tell why.
    Release,
    /// The client or the sidecar has stopped cleanly, which is not the message's fault.
    Stopped,
    /// The client died.
    HolderDied {
        /// The number of leases that it had.
        leases: u32,
    },
    /// The client lives, but its handler has died with several jobs.
    HandlerDied,
    /// The response to a receive could not be written.
    Undelivered,
    /// The client rejected the response to a receive, and would do so again.
    Rejected,
    /// The receive was cancelled before the message arrived.
    Unwanted,
}

impl Cause {
    /// A nack that counts as an attempt.
    pub const NACK: Self = Self::Nack { suspend: false };

    /// Returns whether the delivery does not count as an attempt.
    #[must_use]
    pub fn suspends(self) -> bool {
        match self {
            Self::Extension { suspend } | Self::Nack { suspend } => suspend,
            Self::BufferTime { may_be_stuck } => may_be_stuck,
            _ => matches!(
                self,
                Self::Interrupted | Self::Stopped | Self::Undelivered | Self::Unwanted
            ),
        }
    }

    /// Returns the number of leases with which the holder died, if it did.
    #[must_use]
    pub fn died_with(self) -> Option<u32> {
        match self {
            Self::HolderDied { leases } => Some(leases),
            // A broker only tells one lease from several.
            Self::HandlerDied => Some(2),
            _ => None,
        }
    }

    /// Returns whether the holder keeps working on a message that it loses, if that is known.
    #[must_use]
    pub fn works_on(self) -> Option<bool> {
        match self {
            Self::WorkLimit => Some(true),
            Self::Interrupted | Self::Stopped => Some(false),
            _ => None,
        }
    }

    /// Returns the value of the field `changedBy`.
    pub(crate) fn word(self) -> Option<&'static str> {
        match self {
            Self::BufferTime { .. } => Some(FOR_BUFFER),
            _ => self.names().0.word(),
        }
    }

    /// Returns what a Waybill broker records, and the metric label `caller`.
    pub(crate) fn names(self) -> (ChangedBy, &'static str) {
        match self {
            Self::Renewal => (ChangedBy::Renewal, "Renewal"),
            Self::BufferTime { .. } => (ChangedBy::Unknown, "Renewal"),
            Self::Extension { .. } => (ChangedBy::Extension, "Extension"),
            Self::Nack { .. } | Self::Interrupted => (ChangedBy::Client, "Client"),
            Self::WorkLimit => (ChangedBy::Return, "WorkLimit"),
            // The client has ended the delivery, so its return must not bring the job back.
            Self::HandlerDied => (ChangedBy::Client, "Disconnect"),
            Self::Release | Self::Stopped | Self::HolderDied { .. } => {
                (ChangedBy::Return, "Disconnect")
            }
            Self::Undelivered | Self::Rejected => (ChangedBy::Return, "Undelivered"),
            Self::Unwanted => (ChangedBy::Return, "Filter"),
        }
    }
}
