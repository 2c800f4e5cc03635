//! Arguments and outcomes of the ledger. Times and durations are in milliseconds of lease time.

use std::collections::BTreeMap;
use std::ops::Range;

pub use crate::rows::lane::{Lane, LaneId, LaneRow, PropertyName};
pub use crate::rows::lease::{Lease, MAX_COUNT, MAX_MS, Progress};
pub use waybill_protocol::remoting::ChangedBy;

/// A message that is never leased alone is exhausted after twice its attempts plus this many
/// deaths.
const SHARED_DEATHS: u32 = 16;
/// The order group of messages that have no message group.
pub const NO_GROUP: u32 = 0;

impl Lease {
    /// The row of a message that was never delivered.
    pub(super) const DEFERRED: Self = Self {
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

/// One row to write. The changes of one call go into one batch, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerChange {
    /// Write the lease at (queue, offset).
    Put(u32, u64, Lease),
    /// Delete the lease at (queue, offset); the message is done.
    Delete(u32, u64),
    /// Write the progress of the queue.
    Progress(u32, Progress),
    /// Write or delete a lane of the queue.
    Lane(u32, LaneId, Option<Lane>),
    /// Write or delete the property of the queue's lanes.
    LaneProperty(u32, Option<PropertyName>),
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
    /// The lease has already expired.
    Expired,
    /// The handle does not match the message's current delivery.
    Stale,
    /// The message is done.
    AlreadyDone,
    /// The message was never delivered.
    Unknown,
}

/// A new deadline for one lease, from the wire to the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseChange {
    /// The delivery to change.
    pub lease: DeliveryRef,
    /// New duration from now, clamped to 0..=[`MAX_MS`]. 0 releases the message immediately.
    pub invisible_ms: i64,
    /// If `false`, the next delivery repeats this attempt number (`suspend`).
    pub count: bool,
    /// The initiator of the change.
    pub by: ChangedBy,
    /// Whether the client chose the duration itself; `None` if the request does not say.
    pub client_chose_duration: Option<bool>,
    /// If the holder died, its total number of leases including this one. Overrides `count`.
    pub died_with: Option<u32>,
    /// Whether the limit on work ends the lease while its holder keeps working.
    pub works_on: bool,
    /// Whether the holder has stopped cleanly, which counts as an attempt only if it keeps happening.
    pub has_stopped: bool,
}

impl LeaseChange {
    /// Creates a change that counts the attempt and says nothing about the holder.
    #[must_use]
    pub fn new(lease: DeliveryRef, invisible_ms: i64, by: ChangedBy) -> Self {
        Self {
            lease,
            invisible_ms,
            count: true,
            by,
            client_chose_duration: None,
            died_with: None,
            works_on: false,
            has_stopped: false,
        }
    }

    /// Creates the immediate release of a message that nobody received.
    #[must_use]
    pub fn undelivered(lease: DeliveryRef) -> Self {
        Self { count: false, ..Self::new(lease, 0, ChangedBy::Return) }
    }
}

/// The action to take on a candidate message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Deliver the message.
    Deliver,
    /// The filter rejects the message, which is done without a delivery.
    Filtered,
    /// Retention has dropped the message, which is therefore done.
    Gone,
    /// End the pop before this message: the response is full, or the store is unreadable.
    Stop,
}

/// The ledger's view of the stored messages.
pub trait Source {
    /// Returns the queue's first readable offset and one past its last.
    fn bounds(&self, queue: u32) -> (u64, u64);
    /// Returns the starting offset for a group that has never read this queue.
    fn start(&mut self, queue: u32) -> u64;
    /// Examines a candidate. A pop may call this twice for a message that it defers at first.
    fn examine(&mut self, queue: u32, offset: u64) -> Verdict;
    /// Observes an unacknowledged delivery as its message is redelivered or dead-lettered.
    fn failed(&mut self, _now_ms: i64, _queue: u32, _offset: u64, _lease: &Lease) {}
    /// Returns the hash of the message group, if any. Called only for ordered consumption.
    fn message_group(&mut self, _queue: u32, _offset: u64) -> Option<u32> {
        None
    }
    /// Forgets a message that was examined but will not be delivered.
    fn discard(&mut self, _queue: u32, _offset: u64) {}
    /// Returns the hash of a property's value, or `None` if the message cannot be read now.
    ///
    /// A message that lacks the property, or is gone, has the hash of the empty value.
    fn key(&mut self, _queue: u32, _offset: u64, _property: &str) -> Option<u64> {
        None
    }
    /// Has the queue's new messages indexed by a property as they arrive.
    fn index(&mut self, _queue: u32, _property: &str) {}
    /// Searches the first `max` messages among `offsets` whose property has this hash.
    fn next_of_key(
        &mut self,
        _queue: u32,
        _property: &str,
        _key: u64,
        offsets: Range<u64>,
        _max: usize,
    ) -> NextOfKey {
        NextOfKey::NotBefore(offsets.start)
    }
    /// Divides a prefix of `offsets` by key without reading messages, and returns its end too.
    ///
    /// Returns `None` if there are more than `max` keys, or the index cannot tell.
    fn count_keys(
        &mut self,
        _queue: u32,
        _property: &str,
        _offsets: Range<u64>,
        _max: usize,
    ) -> Option<(Vec<(u64, Lane)>, u64)> {
        None
    }
    /// Returns whether a message must be fetched first. From then on, `message_group` is
    /// meaningless and `examine` returns [`Verdict::Stop`].
    fn is_waiting(&self) -> bool {
        false
    }
}

/// The result of a search by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextOfKey {
    /// The offsets of the first message and of some that follow it, with none left out.
    At(u64, Vec<u64>),
    /// The search has come this far without a match, and may go on from there.
    NotBefore(u64),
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

/// Narrows and orders the messages of a pop.
#[derive(Clone, Copy, Debug)]
pub struct Choice<'a> {
    /// The most new leases. A repeated receive gets its earlier messages regardless.
    pub max: usize,
    /// If queues are levels, the percentage of pops that begin with the highest.
    pub priority_factor: Option<u32>,
    /// The lowest level for such a pop; another broker has messages of that level.
    pub level_min: u32,
    /// Whether the ledger's fair shares apply.
    pub is_fair: bool,
    /// Whether to deliver nothing while messages have yet to be assigned to their keys.
    pub is_patient: bool,
    /// The leases of each key outside this ledger.
    pub key_leases: &'a BTreeMap<u64, u32>,
    /// The leases that pops in progress elsewhere may add to any key.
    pub claimed: u32,
    /// Level and share of another broker's next key. A worse message can only be the first.
    pub rival: Option<(u32, u64)>,
}

impl Choice<'static> {
    /// No limit, no levels and no shares.
    pub const PLAIN: Self = Self {
        max: usize::MAX,
        priority_factor: None,
        level_min: 0,
        is_fair: false,
        is_patient: true,
        key_leases: &NO_LEASES,
        claimed: 0,
        rival: None,
    };
}

static NO_LEASES: BTreeMap<u64, u32> = BTreeMap::new();

/// A client's number of leases, and the limit that suspects among them impose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderLoad {
    /// Number of leased messages.
    pub leased: usize,
    /// Limit on the client's total leases while it has these messages.
    pub max: usize,
}

/// A request for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopArgs {
    /// The current time.
    pub now_ms: i64,
    /// The queues to scan.
    pub queues: Range<u32>,
    /// Maximum number of deliveries and dead letters combined.
    pub max: usize,
    /// Lease duration from now, clamped to 1..=[`MAX_MS`].
    pub invisible_ms: i64,
    /// The receiving client's number; 0 if unknown.
    pub holder: u32,
    /// Hash of the attempt id, or 0. A holder that repeats it gets the same messages, uncounted.
    pub attempt: u32,
    /// Attempts before a message is dead-lettered; at least 1.
    pub max_attempts: u32,
    /// Limit on live leases per queue. New offsets are read only below this many delivered
    /// open rows, and below a multiple of it in deferred ones.
    pub in_flight_max: usize,
    /// Maximum number of messages to examine.
    pub scan_max: usize,
    /// If `false`, exhausted messages stay, because the store cannot accept dead letters now.
    pub dead_letter: bool,
    /// Whether the client chose `invisible_ms` itself.
    pub named: bool,
    /// The holder's load outside this ledger.
    pub elsewhere: HolderLoad,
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
        let Lease { attempts, first_pop_ms, .. } = *lease;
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
    pub limited: bool,
    /// Whether messages wait because their keys are at their limit.
    pub key_limited: bool,
    /// Limit on the holder's total leases while it has these messages.
    pub leases_max: Option<usize>,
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
