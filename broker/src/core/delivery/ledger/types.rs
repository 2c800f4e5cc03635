//! The words of the lease room. Times are milliseconds since 1970, durations milliseconds.

use std::ops::Range;

pub use crate::rows::lease::{Lease, MAX_COUNT, MAX_MS, Progress};
pub use waybill_protocol::remoting::ChangedBy;

/// Deaths beyond twice its attempts after which a message is dead that was never held alone.
const SHARED_DEATHS: u32 = 16;
/// The order group of messages that have no message group.
pub const NO_GROUP: u32 = 0;

impl Lease {
    /// The instant from which the message can be taken again.
    #[must_use]
    pub fn deadline_ms(&self) -> i64 {
        self.pop_time_ms.saturating_add(self.invisible_ms)
    }

    /// Whether somebody holds the message at `now_ms`.
    #[must_use]
    pub fn is_live(&self, now_ms: i64) -> bool {
        self.deadline_ms() > now_ms
    }

    /// Whether the end of the lease was set by whoever gave the message back, so that nobody works on it until then.
    #[must_use]
    pub fn is_released(&self) -> bool {
        matches!(self.changed_by, ChangedBy::Client | ChangedBy::Return | ChangedBy::Broker)
    }

    /// Whether the message waits for its predecessors and was not given out yet.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        self.attempts == 0
    }

    /// Deliveries that count against the limit of attempts.
    #[must_use]
    pub fn counted(&self) -> u32 {
        self.attempts.saturating_sub(u32::from(self.uncounted))
    }

    /// Whether the message is dead once this delivery is over: its attempts are used up, or so many holders died that it shall not go on
    /// although none of them held it alone.
    #[must_use]
    pub fn is_exhausted(&self, max_attempts: u32) -> bool {
        let max_attempts = max_attempts.max(1);
        self.counted() >= max_attempts
            || self.deaths >= max_attempts.saturating_mul(2).saturating_add(SHARED_DEATHS)
    }

    /// Whether an earlier delivery failed.
    pub(super) fn has_failed(&self) -> bool {
        self.counted() > 0 || self.deaths > 0
    }
}

/// One row to write; all of one call belong into one batch, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerChange {
    /// Write the row of queue and offset.
    Put(u32, u64, Lease),
    /// Remove the row of queue and offset: done.
    Delete(u32, u64),
    /// Write the progress of the queue.
    Progress(u32, Progress),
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

/// What an acknowledgement came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// Done now. `wake`: a message may have become takeable by it (a successor in its group, or room under the in-flight limit).
    Acked {
        /// Look at the waiting polls again.
        wake: bool,
    },
    /// It was done before; a repetition is harmless.
    AlreadyDone,
    /// The message was given out again since, or never in this form: the handle is invalid.
    Stale,
    /// The queue or the offset was never given out.
    Unknown,
}

/// What a change of the invisible duration came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// Changed; deadline = pop time + invisible duration.
    Changed {
        /// Unchanged pop time of the delivery.
        pop_time_ms: i64,
        /// New invisible duration, counted from the pop time.
        invisible_ms: i64,
    },
    /// The lease ran out before.
    Expired,
    /// The message was given out again since, or never in this form.
    Stale,
    /// The message is done.
    AlreadyDone,
    /// The queue or the offset was never given out.
    Unknown,
}

/// A change of one lease's invisible duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeArgs {
    /// Which delivery.
    pub lease: DeliveryRef,
    /// New duration from now, 0..=[`MAX_MS`]; outside counts as the nearer end. 0 = visible at once.
    pub invisible_ms: i64,
    /// `false`: the next delivery is to have the same attempt number as this one (`suspend`).
    pub count: bool,
    /// On whose behalf.
    pub by: ChangedBy,
    /// Whether the client itself named the duration; `None`: the request does not say.
    pub named: Option<bool>,
    /// The holder died, and held so many messages in all, this one included. Then `count` says nothing.
    pub died_with: Option<u32>,
}

/// What is to be done with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Give it out.
    Deliver,
    /// The subscription does not want it: done, never given out.
    Filtered,
    /// Its body is gone (retention): done.
    Gone,
    /// End this pop before this message and leave it as it is: the answer is full, or the store cannot tell now.
    Stop,
}

/// What the ledger has to know about messages.
pub trait Source {
    /// (smallest, one past the largest) readable offset of the queue.
    fn bounds(&self, queue: u32) -> (u64, u64);
    /// Where a group begins that never read this queue.
    fn start(&mut self, queue: u32) -> u64;
    /// Asked in a pop for each message that could be given out; twice if it is passed over first and its turn comes in the same pop.
    fn examine(&mut self, queue: u32, offset: u64) -> Verdict;
    /// Hash of the message group; asked only if consumption is ordered. `None` = no group.
    fn message_group(&mut self, _queue: u32, _offset: u64) -> Option<u32> {
        None
    }
}

/// What a client holds, and may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderLoad {
    /// Messages that it holds.
    pub leased: usize,
    /// The most that it may hold in all as long as it holds these.
    pub max: usize,
}

/// A request for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopArgs {
    /// The time.
    pub now_ms: i64,
    /// Queue ids to look at.
    pub queues: Range<u32>,
    /// Most messages to give out and dead letters to report, together.
    pub max: usize,
    /// Duration of the leases from now, 1..=[`MAX_MS`]; outside counts as the nearer end.
    pub invisible_ms: i64,
    /// Number of the client that takes them, 0 = unknown.
    pub holder: u32,
    /// Names this receive, 0 = it has no name. The same name again by the same client: the answer was lost, and is given again.
    pub attempt: u32,
    /// Deliveries a message gets (at least 1); then it is a dead letter.
    pub max_attempts: u32,
    /// Most live leases per queue; also the most open rows per queue up to which new offsets are considered.
    pub in_flight_max: usize,
    /// Most messages to examine in this pop.
    pub scan_max: usize,
    /// `false`: leave messages without attempts left where they are, because there is no room for dead letters now.
    pub dead_letter: bool,
    /// The client itself named `invisible_ms`.
    pub named: bool,
    /// What the holder has that this ledger does not know.
    pub elsewhere: HolderLoad,
}

/// A message of a [`LeasedBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeasedMessage {
    /// Queue id.
    pub queue: u32,
    /// Offset in the queue.
    pub offset: u64,
    /// Which delivery this is, from 1; for a dead letter how many there were.
    pub attempts: u32,
    /// When the message was first given out.
    pub first_pop_ms: i64,
    /// Of a dead letter: holders that died of it. 0 if it failed in other ways.
    pub deaths: u32,
}

impl LeasedMessage {
    pub(super) fn new(queue: u32, offset: u64, lease: &Lease) -> Self {
        let Lease { attempts, first_pop_ms, .. } = *lease;
        Self { queue, offset, attempts, first_pop_ms, deaths: 0 }
    }
}

/// The answer to a pop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasedBatch {
    /// Pop time of all messages.
    pub pop_time_ms: i64,
    /// Invisible duration of all messages, counted from the pop time.
    pub invisible_ms: i64,
    /// What is given out, messages of one group in order.
    pub messages: Vec<LeasedMessage>,
    /// Messages without attempts left; their rows are among the deletions, so they go to the dead-letter topic in the same batch.
    pub dead: Vec<LeasedMessage>,
    /// How much could still be taken now, at most.
    pub rest: u64,
    /// `scan_max` ended the search: pop again, even if nothing was found.
    pub more: bool,
    /// The in-flight limit held messages back.
    pub limited: bool,
    /// The most messages that the holder may hold in all while it holds these.
    pub held_max: Option<usize>,
}

/// Messages that have no attempts left, and whose last delivery is over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExhaustedBatch {
    /// They go to the dead-letter topic in the batch that deletes their rows.
    pub dead: Vec<LeasedMessage>,
    /// When to look again.
    pub next_ms: Option<i64>,
}

/// How many messages are in which state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Given out, and the lease ran out (or was given back): can be taken again, if ordered consumption does not hold it back.
    pub ready: u64,
    /// Held by somebody.
    pub in_flight: u64,
    /// Given back, to be delivered again later: nobody works on them.
    pub waiting: u64,
    /// Passed by the scan or expired, and somebody holds a message of their group.
    pub blocked: u64,
    /// Could be taken, but the in-flight limit is full.
    pub limited: u64,
    /// Not done: never considered, or open.
    pub lag: u64,
}

impl Counts {
    /// Messages that a pop could take now, if ordered consumption does not hold them back: never given out, or ready again.
    #[must_use]
    pub fn takeable(&self) -> u64 {
        let others = [self.in_flight, self.waiting, self.blocked, self.limited];
        others.into_iter().fold(self.lag, u64::saturating_sub)
    }
}
