//! Request and result types of [`MessageService`](super::MessageService).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use waybill_protocol::internal::repeats::TaggedReceipt;
use waybill_protocol::internal::turns::EndedLeases;
use waybill_protocol::remoting::Opening;
use waybill_protocol::remoting::turns::BrokerLeases;
use waybill_protocol::{handle::ReceiptHandle, message::StoredMessage};
use waybill_schedule::Shortfall;

use crate::receipts::Holder;
use crate::slots::Grant;

/// One message to be stored.
#[derive(Clone, Debug)]
pub struct OutgoingMessage {
    /// The body as it is to be stored (compressed or not, see [`SendRequest::sys_flag`]).
    pub body: Bytes,
    /// All properties in their raw stored form, user and system ones (UNIQ_KEY, TAGS, KEYS …).
    pub properties: String,
}

/// Messages for one queue of one topic. Two or more are stored as a batch: in one queue, one after
/// the other.
#[derive(Clone, Debug)]
pub struct SendRequest {
    /// The topic.
    pub topic: String,
    /// At least one message.
    pub messages: Vec<OutgoingMessage>,
    /// Flags of all these messages (`waybill_protocol::message::sys_flag`).
    pub sys_flag: i32,
    /// The creation time in milliseconds since the epoch.
    pub born_timestamp: i64,
    /// The shared message group, if any, which selects the queue.
    pub message_group: Option<String>,
    /// The access key of the user who sends, if authentication is on.
    pub sender: Option<String>,
    /// The timeout of the broker request.
    pub timeout: Duration,
}

/// The durability of a sent message. Every variant means that it was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendStatus {
    /// As durable as the broker is configured to make it.
    Ok,
    /// Stored, but not known to be on disk.
    FlushDiskTimeout,
    /// Stored, but the replica did not answer in time.
    FlushSlaveTimeout,
    /// Stored, but there is no replica.
    SlaveNotAvailable,
}

/// The location of the messages of one [`SendRequest`].
#[derive(Clone, Debug)]
pub struct SendResult {
    /// Their durability.
    pub status: SendStatus,
    /// The broker that has them.
    pub broker_name: String,
    /// Their queue.
    pub queue_id: i32,
    /// Offset of the first; the others follow without gaps.
    pub queue_offset: i64,
    /// The broker's own message ids, one per message.
    pub offset_msg_ids: Vec<String>,
    /// The transaction id, meaningful only for half messages.
    pub transaction_id: Option<String>,
    /// The handle that recalls a delayed message, if the broker issued one.
    pub recall_handle: Option<String>,
    /// One per message if any was a repeat, whose answer is that of its first send. Else empty.
    pub receipts: Vec<SendReceipt>,
    /// Whether a broker could not be asked for repeats.
    pub is_unchecked: bool,
}

/// The answer for one message of a send that had a repeat.
#[derive(Clone, Debug)]
pub struct SendReceipt {
    /// The answer to the first send of the message, which may be this one.
    pub first: TaggedReceipt,
    /// Whether the broker reported that it did not store the message again.
    pub is_repeat: bool,
}

/// Selects messages of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The kind of the expression.
    pub kind: FilterKind,
    /// The expression; `*` matches everything.
    pub expression: String,
}

/// Kinds of filter expressions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterKind {
    /// Tags joined by `||`.
    Tag,
    /// An SQL92 condition over properties.
    Sql92,
}

impl FilterKind {
    /// The name on the wire.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tag => "TAG",
            Self::Sql92 => "SQL92",
        }
    }
}

/// A request to lease messages, making them invisible to the rest of the group.
#[derive(Clone, Debug)]
pub struct PopRequest {
    /// The client id: the holder of the leases.
    pub client_id: String,
    /// The consumer group.
    pub group: String,
    /// The topic; its retry topics are included by the broker.
    pub topic: String,
    /// The broker to pop from. If absent or unknown, readable brokers are used round-robin.
    pub broker_name: Option<String>,
    /// At most this many messages, from 1. Only Waybill's brokers deliver more than 32.
    pub max_messages: i32,
    /// The invisible duration.
    pub invisible_ms: i64,
    /// The client chose the invisible duration, so its end must not end the lease.
    pub named: bool,
    /// This sidecar chose the duration and does not renew, so its end must not end the lease.
    pub is_unrenewed: bool,
    /// The longest time the broker may wait for a message; 0 returns at once.
    pub poll_ms: i64,
    /// The subscription's filter.
    pub filter: Filter,
    /// The encoded permissions of a user from whom the filter must hide parts of results.
    pub reader: Option<Arc<str>>,
    /// The group consumes in order.
    pub fifo: bool,
    /// The client reads lite topics of the topic.
    pub is_lite: bool,
    /// A repeated id means that the response to the previous attempt was lost (FIFO only).
    pub attempt_id: Option<String>,
    /// All topics that the client subscribes to, sorted and joined by commas, if that is known.
    pub subscribed_topics: Option<Arc<str>>,
    /// The client's load, if its group has slots.
    pub grant: Option<Grant>,
}

impl PopRequest {
    /// Returns the holder of the leases.
    pub(crate) fn holder(&self) -> Holder<'_> {
        Holder { client: &self.client_id, group: &self.group, topic: &self.topic }
    }
}

/// The outcome of a pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopStatus {
    /// There are messages.
    Found,
    /// No message arrived before the poll ended.
    NoNewMessage,
    /// The broker has too many waiting polls.
    PollingFull,
    /// The client gets no new job, because its pod or node is about to go.
    Draining,
}

/// A leased message.
#[derive(Clone, Debug)]
pub struct PoppedMessage {
    /// The message. Its topic is the requested one, its `reconsume_times` the number of earlier
    /// deliveries.
    pub message: StoredMessage,
    /// The CRC-32 of its stored body.
    pub body_crc: u32,
    /// The lease.
    pub handle: ReceiptHandle,
    /// UNIQ_KEY, or the broker's own id for messages without one.
    pub message_id: String,
}

/// A broker's count of a group's leases, with those that may go back after an outage.
pub type UsageAfterPop = (BrokerLeases, EndedLeases);

/// The answer to a [`PopRequest`].
#[derive(Clone, Debug)]
pub struct PopResult {
    /// The outcome.
    pub status: PopStatus,
    /// The messages, in the broker's order. Empty unless `Found`.
    pub messages: Vec<PoppedMessage>,
    /// The broker's estimate of its remaining messages.
    pub rest: u64,
    /// The broker's limit on the client's total leases while it has these messages.
    pub leases_max: Option<usize>,
    /// How far the client's slots may open under `auto`.
    pub opening: Opening,
    /// The reason for which the pop is empty.
    pub shortfall: Shortfall,
    /// What the group uses of its limits on this broker now, if the pop had a turn.
    pub usage: Option<Box<UsageAfterPop>>,
}

impl PopResult {
    pub(super) fn empty(status: PopStatus) -> Self {
        Self {
            status,
            messages: Vec::new(),
            rest: 0,
            leases_max: None,
            opening: Opening::Cautious,
            shortfall: Shortfall::Nothing,
            usage: None,
        }
    }
}

/// Identifies a lease.
#[derive(Clone, Debug)]
pub struct LeaseRef {
    /// The consumer group.
    pub group: Arc<str>,
    /// The topic the client requested. Only the handle indicates a retry topic.
    pub topic: Arc<str>,
    /// The newest handle known.
    pub handle: ReceiptHandle,
}

/// A request to dead-letter a message and end its lease.
#[derive(Clone, Debug)]
pub struct ForwardRequest {
    /// The lease to end.
    pub lease: LeaseRef,
    /// The message's id (UNIQ_KEY), kept in the dead letter.
    pub message_id: String,
    /// The timeout of the broker request.
    pub timeout: Duration,
}
