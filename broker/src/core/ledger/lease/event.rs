//! The events that change a lease, and the ways in which an attempt ends.

use waybill_protocol::remoting::ChangedBy;

/// Something that happens to a delivery without finishing its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The sidecar has written the message to its client. The deadline stays.
    Confirm,
    /// The sidecar renews the lease for a holder that is still connected.
    Renew,
    /// The holder asks for more time, also after a release.
    Extend {
        /// The request has no `suspend`.
        counts: bool,
    },
    /// The holder's report asks for more time, unless the delivery is over.
    Heartbeat,
    /// The holder moves the deadline and gives no reason, as Apache's programs do.
    Change {
        /// The request has no `suspend`.
        counts: bool,
    },
    /// A failure, or an extension if the client chose the duration: a sidecar without the client's
    /// settings cannot tell them apart.
    Nack,
    /// The holder reports a failure.
    Fail,
    /// The holder asks for a later delivery.
    Snooze,
    /// The holder interrupts the job in order to stop.
    Interrupt,
    /// The holder or its sidecar has stopped cleanly.
    Stop,
    /// The job timeout has passed, and the holder works on.
    Timeout,
    /// The holder has disconnected for an unknown reason, or has rejected the response.
    Abandon,
    /// No client has received the message.
    Undelivered,
    /// The holder seems to have died.
    HolderDeath {
        /// The holder's total number of leases, including this one.
        leases: u32,
    },
    /// An administrator moves the deadline.
    Reschedule,
    /// The attempt is given back, because its failure or expiry says nothing about the job.
    Refund,
    /// The holder gets more time because the broker or its sidecar was away, even after the deadline.
    Outage,
    /// The broker crashed soon after the delivery. The deadline stays.
    Crash,
}

impl LeaseEvent {
    /// Returns the party from which this event usually comes.
    #[must_use]
    pub fn initiator(self) -> ChangedBy {
        match self {
            Self::Confirm | Self::Renew => ChangedBy::Renewal,
            Self::Extend { .. } | Self::Heartbeat => ChangedBy::Extension,
            Self::Change { .. } => ChangedBy::Unknown,
            Self::Nack | Self::Fail | Self::Snooze | Self::Interrupt => ChangedBy::Client,
            Self::Timeout | Self::Abandon | Self::Undelivered | Self::Refund => ChangedBy::Return,
            Self::Stop | Self::HolderDeath { .. } | Self::Outage | Self::Crash => ChangedBy::Broker,
            Self::Reschedule => ChangedBy::Operator,
        }
    }
}

/// Names one delivery of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryRef {
    /// Queue id.
    pub queue: u32,
    /// Offset in the queue.
    pub offset: u64,
    /// Pop time of the delivery.
    pub pop_time_ms: i64,
}

/// An event for one lease, with its new deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseChange {
    /// The delivery to change.
    pub lease: DeliveryRef,
    /// New duration from now, clamped to 0..=[`MAX_MS`](crate::rows::lease::MAX_MS).
    pub invisible_ms: i64,
    /// The reason for the change.
    pub event: LeaseEvent,
    /// The initiator, as the row records it and lists show it.
    pub by: ChangedBy,
    /// Whether the client chose the duration itself; `None` if that follows from the event.
    pub client_chose_duration: Option<bool>,
}

impl LeaseChange {
    /// Creates a change that comes from the event's usual initiator.
    #[must_use]
    pub fn new(lease: DeliveryRef, invisible_ms: i64, event: LeaseEvent) -> Self {
        Self { lease, invisible_ms, event, by: event.initiator(), client_chose_duration: None }
    }

    /// Creates a sidecar's extension for time in a buffer. Unlike a renewal, nobody adopts it.
    #[must_use]
    pub fn for_buffer(lease: DeliveryRef, invisible_ms: i64) -> Self {
        Self { by: ChangedBy::Unknown, ..Self::new(lease, invisible_ms, LeaseEvent::Renew) }
    }

    /// Creates the immediate release of a message that nobody received.
    #[must_use]
    pub fn undelivered(lease: DeliveryRef) -> Self {
        Self::new(lease, 0, LeaseEvent::Undelivered)
    }
}

/// The end of an attempt or, from `Dead` on, of a job that has not succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The holder acknowledged the job.
    Succeeded,
    /// The holder reported a failure, or abandoned the job.
    Failed,
    /// The holder died.
    Lost,
    /// The lease expired, or the job timeout ended it.
    TimedOut,
    /// The job was snoozed or never received, or its holder stopped cleanly.
    Released,
    /// The job became a dead letter.
    Dead,
    /// The job was cancelled.
    Cancelled,
    /// The job's deadline passed before it could begin.
    Expired,
}
