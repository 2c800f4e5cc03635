//! Arguments and outcomes of the ledger. Times and durations are in milliseconds of lease time.

use std::collections::BTreeMap;

use waybill_protocol::blocked::Blocked;
use waybill_schedule::Age;

pub use super::lease::{DeliveryRef, Ending, Lease, LeaseChange, LeaseEvent, Transition};
pub use crate::rows::lane::{Lane, LaneId, LaneRow, PropertyName};
pub use crate::rows::lease::{MAX_COUNT, MAX_MS, QueuePosition};
pub use crate::rows::lease_state::{Blame, LeaseState, ReleaseCause};
pub use waybill_protocol::remoting::ChangedBy;

/// The order group of messages that have no message group.
pub const NO_GROUP: u32 = 0;

/// One row to write. The changes of one call go into one batch, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerChange {
    /// Write the lease at (queue, offset).
    Put(u32, u64, Lease),
    /// Delete the lease at (queue, offset); the message is done.
    Delete(u32, u64),
    /// Write the progress of the queue.
    Progress(u32, QueuePosition),
    /// Write or delete a lane of the queue.
    Lane(u32, LaneId, Option<Lane>),
    /// Write or delete the property of the queue's lanes.
    LaneProperty(u32, Option<PropertyName>),
}

/// Names one message of the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageRef {
    /// Queue id.
    pub queue: u32,
    /// Offset in the queue.
    pub offset: u64,
}

/// The outcome of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// The message is now done.
    Acked {
        /// Whether to wake polls: a message group was unblocked, or in-flight capacity was freed.
        wake: bool,
    },
    /// The message was already done; repeating an ack is harmless.
    AlreadyDone,
    /// The handle does not match the message's current delivery.
    Stale,
    /// The message was never delivered.
    Unknown,
}

/// The outcome of changing an invisible duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// Changed; deadline = pop time + invisible duration.
    Changed {
        /// Unchanged pop time of the delivery.
        pop_time_ms: i64,
        /// New invisible duration, counted from the pop time.
        invisible_ms: i64,
    },
    /// The lease has already expired, or its state rules the event out.
    Expired,
    /// The handle does not match the message's current delivery.
    Stale,
    /// The message is done.
    AlreadyDone,
    /// The message was never delivered.
    Unknown,
}

/// A group's fair shares on one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fairness {
    /// The user property whose values share the slots.
    pub property: PropertyName,
    /// The weights other than 1, by the hash of the value.
    pub weights: BTreeMap<u64, u32>,
    /// The most leases of each value.
    pub max_leases: Option<u32>,
    /// Whether each queue is a level of priority.
    pub has_levels: bool,
}

/// The limit on a group's unacknowledged messages in one queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct InFlightLimit {
    pub(in crate::core) max: usize,
    /// Whether released rows count, as leases do.
    pub(in crate::core) counts_released: bool,
}

/// A client's number of leases, and the limit that suspects among them impose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderLoad {
    /// Number of leased messages.
    pub leased: usize,
    /// Limit on the client's total leases while it has these messages.
    pub max: usize,
}

/// A message of a [`LeasedBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeasedMessage {
    /// Queue id.
    pub queue: u32,
    /// Offset in the queue.
    pub offset: u64,
    /// The attempt number, from 1; for a dead letter, the total number of attempts.
    pub attempts: u32,
    /// Time of the first delivery.
    pub first_pop_ms: i64,
    /// For a dead letter, the holder deaths attributed to it; 0 if it failed for another reason.
    pub deaths: u32,
}

impl LeasedMessage {
    pub(super) fn new(queue: u32, offset: u64, lease: &Lease) -> Self {
        let (attempts, first_pop_ms) = (lease.attempts, lease.first_pop_ms);
        Self { queue, offset, attempts, first_pop_ms, deaths: 0 }
    }
}

/// The outcome of a pop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasedBatch {
    /// Pop time of all messages.
    pub pop_time_ms: i64,
    /// Invisible duration from the pop time. It may differ slightly from the requested duration,
    /// and is the value for responses and handles.
    pub invisible_ms: i64,
    /// The leased messages, in order within each message group.
    pub messages: Vec<LeasedMessage>,
    /// Exhausted messages. The batch that deletes their rows must also dead-letter them.
    pub dead: Vec<LeasedMessage>,
    /// Upper bound on the number of further messages available.
    pub rest: u64,
    /// Whether `scan_max` stopped the scan. If so, pop again even if nothing was found.
    pub more: bool,
    /// Whether the in-flight limit kept messages from being delivered.
    pub is_in_flight_limited: bool,
    /// Whether a limit of the group or of a key did, which any of the group's topics may lift.
    pub is_group_limited: bool,
    /// Whether a message was refused because of the client's failures.
    pub is_left_to_others: bool,
    /// The first of the reasons for which candidates were refused.
    pub blocked: Option<Blocked>,
    /// For a question, the level at which a pop would find a message.
    pub available_level: Option<u32>,
    /// For a question in a group without fair shares, the age of that message.
    pub oldest: Option<Age>,
    /// The fairness key of each new lease, if keys have a rate.
    pub keys: Vec<u64>,
    /// Limit on the holder's total leases while it has these messages.
    pub leases_max: Option<usize>,
}

impl LeasedBatch {
    pub(in crate::core) fn deliveries(&self) -> impl Iterator<Item = DeliveryRef> {
        let pop_time_ms = self.pop_time_ms;
        let messages = self.messages.iter();
        messages.map(move |&LeasedMessage { queue, offset, .. }| DeliveryRef {
            queue,
            offset,
            pop_time_ms,
        })
    }

    /// Records the refusal of a candidate.
    pub(super) fn note(&mut self, reason: Blocked) {
        match reason {
            Blocked::InFlight { .. } => self.is_in_flight_limited = true,
            Blocked::FailingWorker => self.is_left_to_others = true,
            // An ack or a deadline on this topic ends these waits.
            Blocked::MessageGroup
            | Blocked::StoreUnavailable
            | Blocked::Pulled
            | Blocked::Suspect => {}
            _ => self.is_group_limited = true,
        }
        if self.blocked.as_ref().is_none_or(|earlier| reason < *earlier) {
            self.blocked = Some(reason);
        }
    }
}

/// Messages whose last attempt has expired.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExhaustedBatch {
    /// Messages to dead-letter in the batch that deletes their rows.
    pub dead: Vec<LeasedMessage>,
    /// Time of the next scan.
    pub next_ms: Option<i64>,
}

/// Message counts by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Expired and available for redelivery, subject to ordering.
    pub ready: u64,
    /// Leased to a consumer.
    pub in_flight: u64,
    /// Released and waiting for their retry delay.
    pub waiting: u64,
    /// Deferred or expired, and waiting for a lease in their message group.
    pub blocked: u64,
    /// Available except for the in-flight limit.
    pub limited: u64,
    /// All unfinished messages, unread or open.
    pub lag: u64,
}

impl Counts {
    /// Returns the number of unread or ready messages that a pop could lease, subject to ordering.
    #[must_use]
    pub fn takeable(&self) -> u64 {
        let others = [self.in_flight, self.waiting, self.blocked, self.limited];
        others.into_iter().fold(self.lag, u64::saturating_sub)
    }
}
