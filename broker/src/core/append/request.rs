//! A send, and its result.

use std::net::SocketAddr;

use bytes::Bytes;

/// One message to store.
#[derive(Debug, Clone)]
pub struct OutgoingMessage {
    /// The sender's flag, passed through unchanged.
    pub flag: i32,
    /// The body, as sent (possibly compressed).
    pub body: Bytes,
    /// Properties in their raw wire form.
    pub properties: String,
}

/// Messages for one queue of one topic. They are stored together or not at all.
#[derive(Debug, Clone)]
pub struct Send {
    /// The topic.
    pub topic: String,
    /// The queue, or a negative number for any.
    pub queue_id: i32,
    /// Queue count if this send creates the topic, capped by the broker's default; 0 for the
    /// default.
    pub default_queues: i32,
    /// The `sysFlag` bits.
    pub sys_flag: i32,
    /// Creation time at the sender, in milliseconds since 1970.
    pub born_timestamp: i64,
    /// The sender's address.
    pub born_host: SocketAddr,
    /// Number of earlier delivery attempts.
    pub reconsume_times: i32,
    /// One or more messages.
    pub messages: Vec<OutgoingMessage>,
}

/// The location of stored messages.
#[derive(Debug, Clone)]
pub struct SendOutcome {
    /// Queue id.
    pub queue_id: u32,
    /// First of the messages' consecutive offsets, or the log position of a parked message.
    pub first_offset: u64,
    /// Due time of the first message if it is delayed, in milliseconds since 1970.
    pub due_ms: Option<u64>,
    /// Log position of each message.
    pub positions: Vec<u64>,
}
