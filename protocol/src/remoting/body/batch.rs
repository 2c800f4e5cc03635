use serde::{Deserialize, Deserializer, Serialize};

use super::bodies::bodies;
use super::{BitSet, JsonBody};
use crate::handle::TopicType;

/// The body of BATCH_CHANGE_MESSAGE_INVISIBLETIME. A `null` entry is read as an empty one, whose
/// handle does not parse.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchChangeInvisibleBody {
    /// At most 1024 unless the broker is configured otherwise.
    #[serde(deserialize_with = "null_is_empty")]
    pub entries: Vec<BatchChangeInvisibleEntry>,
}

impl JsonBody for BatchChangeInvisibleBody {}

fn null_is_empty<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Vec<BatchChangeInvisibleEntry>, D::Error> {
    let entries: Option<Vec<Option<BatchChangeInvisibleEntry>>> = Deserialize::deserialize(from)?;
    Ok(entries.unwrap_or_default().into_iter().map(Option::unwrap_or_default).collect())
}

bodies! {
    /// The body of BATCH_ACK_MESSAGE.
    BatchAckBody {
        /// The target broker.
        broker_name: String,
        /// The acks, which are processed in order and not atomically.
        acks: Vec<BatchAck>,
    }

    /// Acknowledges messages that one pop received from one queue.
    ///
    /// Encoding uses short keys; decoding accepts short and long ones.
    BatchAck {
        /// The consumer group.
        #[serde(rename = "c", alias = "consumerGroup")]
        consumer_group: String,
        /// The subscribed topic. With `retry` and the group, it determines the real topic.
        #[serde(rename = "t", alias = "topic")]
        topic: String,
        /// The kind of the real topic.
        #[serde(rename = "r", alias = "retry")]
        retry: TopicType,
        /// First field of the receipt handles.
        #[serde(rename = "so", alias = "startOffset")]
        start_offset: i64,
        /// The queue.
        #[serde(rename = "q", alias = "queueId")]
        queue_id: i32,
        /// Fourth field of the receipt handles.
        #[serde(rename = "rq", alias = "reviveQueueId")]
        revive_queue_id: i32,
        /// The start of the leases, in Unix milliseconds.
        #[serde(rename = "pt", alias = "popTime")]
        pop_time: i64,
        /// The invisible duration in milliseconds.
        #[serde(rename = "it", alias = "invisibleTime")]
        invisible_time: i64,
        /// Bit i stands for the offset `start_offset` + i.
        #[serde(rename = "b", alias = "bitSet")]
        bit_set: BitSet,
    }

    /// The optional response body of BATCH_ACK_MESSAGE: one result per message, in the order of
    /// acks and bits. A Waybill extension, which other implementations ignore.
    EntryCodes {
        /// One per message.
        entries: Vec<EntryCode>,
    }

    /// The result for one message.
    EntryCode {
        /// A code from [`crate::remoting::codes::response`].
        code: i32,
    }

    /// Moves the deadline of one lease.
    BatchChangeInvisibleEntry {
        /// The consumer group. If empty, the request header's value applies.
        consumer_group: String,
        /// The real topic. If empty, the request header's value applies.
        topic: String,
        /// The queue of the message.
        queue_id: i32,
        /// The receipt handle.
        extra_info: String,
        /// The queue offset of the message.
        offset: i64,
        /// The new invisible duration, in milliseconds from now.
        invisible_time: i64,
        /// The lite topic, if any.
        #[serde(skip_serializing_if = "Option::is_none")]
        lite_topic: Option<String>,
        /// The next delivery is not counted as another attempt.
        suspend: bool,
        /// The wire name of a [`crate::remoting::ChangedBy`]. A Waybill extension.
        #[serde(skip_serializing_if = "Option::is_none")]
        changed_by: Option<String>,
        /// See [`crate::remoting::NAMED_BY_CLIENT`]. A Waybill extension.
        #[serde(skip_serializing_if = "Option::is_none")]
        named_by_client: Option<bool>,
        /// See [`crate::remoting::HOLDER_DIED_WITH`]. A Waybill extension.
        #[serde(skip_serializing_if = "Option::is_none")]
        holder_died_with: Option<u32>,
    }

    /// The response to BATCH_CHANGE_MESSAGE_INVISIBLETIME.
    BatchChangeInvisibleResult {
        /// One per entry of the request, in its order.
        entries: Vec<BatchChangeInvisibleResultEntry>,
    }

    /// The result for one lease.
    BatchChangeInvisibleResultEntry {
        /// A code from [`crate::remoting::codes::response`].
        code: i32,
        /// The start of the lease in Unix milliseconds; 0 on failure.
        pop_time: i64,
        /// The invisible duration in milliseconds from `pop_time`; 0 on failure.
        invisible_time: i64,
        /// The fourth field of the receipt handle.
        revive_qid: i32,
    }
}

impl BatchAck {
    /// Returns the acknowledged offsets in ascending order, skipping any that overflow.
    pub fn offsets(&self) -> impl Iterator<Item = i64> {
        self.bit_set.iter().filter_map(|bit| self.start_offset.checked_add(bit as i64))
    }
}
