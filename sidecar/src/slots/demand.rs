//! What a poll asks of its consumer's slots, and what it gets.

use waybill_protocol::remoting::Slots;

/// What a client does with the jobs that it receives. It decides whether `auto` may guess high.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Intake {
    /// It runs them on a pool of threads, and buffers the rest.
    #[default]
    Pool,
    /// The same, but at shutdown it runs its buffer after it has disconnected. Those jobs are never
    /// acknowledged, and so run twice.
    PoolWithoutDrain,
    /// A pool whose client stops retrying an ack after some minutes without a sidecar.
    PoolWithLossyAcks,
    /// A pool whose client times its own leases, and drops the jobs that expire in its buffer.
    PoolWithDeadlines,
    /// It begins all of them at once, so only its slots keep it from overload.
    Unbounded,
    /// It asks only for jobs that it can begin, and its acks may reach any sidecar.
    OnDemand,
}

/// Identifies a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseKey {
    /// Hash of the broker's name.
    pub broker: u64,
    /// Hash of topic, queue, offset and pop time.
    pub delivery: u64,
}

/// The needs of one poll.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The group's setting.
    pub slots: Slots,
    /// The most messages that the poll asks for; at least 1.
    pub messages: usize,
    /// Hash of the topic and broker. Polls with the same source can get the same messages.
    pub source: u64,
    /// Hash of the attempt id. A repeated one means that the client missed that response.
    pub attempt: Option<u64>,
    /// The consumer may run the messages of one pop one after the other.
    pub is_serial: bool,
    /// What the client does with the messages.
    pub intake: Intake,
}

impl Demand {
    /// Asks for unordered messages, for a pool of threads with one source.
    #[must_use]
    pub fn new(slots: Slots, messages: usize) -> Self {
        Self { slots, messages, source: 0, attempt: None, is_serial: false, intake: Intake::Pool }
    }

    /// Returns whether a high guess could do harm, whatever the broker says about the group.
    pub(super) fn needs_caution(&self) -> bool {
        matches!(
            self.intake,
            Intake::PoolWithoutDrain | Intake::PoolWithDeadlines | Intake::Unbounded
        )
    }
}

/// The permission to pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The most messages to pop; at least 1.
    pub messages: usize,
    /// The consumer's [load](super::Member::load).
    pub leases: usize,
    /// The consumer's slots.
    pub slots: usize,
    /// The epoch of the count that the grant rests on, if the slots are a number.
    pub epoch: Option<u64>,
}
