//! Decodes a pop response into messages and their receipt handles.

use std::collections::BTreeMap;

use waybill_protocol::{
    blocked::Blocked,
    handle::{ReceiptHandle, TopicType},
    internal::turns::{EndedLeases, GAVE_WAY},
    message::{StoredMessage, offset_msg_id, properties},
    remoting::{
        Command, ENDS_TURN, HELD_MAX, JsonBody, Opening, PopMessageResponseHeader, USAGE_AFTER_POP,
        codes::response,
        pop_info::{PopInfoError, decode_msg_offsets, decode_order_counts, decode_start_offsets},
        turns::BrokerLeases,
    },
};
use waybill_schedule::Shortfall;

use crate::backend::error::{BackendError, unreadable};
use crate::backend::metrics::BackendMetrics;
use crate::backend::service::MessageService;
use crate::backend::types::{PopResult, PopStatus, PoppedMessage, UsageAfterPop};

/// A queue of the topic or of one of its retry topics.
type Queue = (TopicType, i32);

/// The delivery details from the response header.
struct Deliveries {
    pop_time: i64,
    invisible_time: i64,
    revive_qid: i32,
    /// The start offset per queue. If empty, each queue starts at its first message in the
    /// response.
    starts: BTreeMap<Queue, i64>,
    /// The offset to put into the handle, for each message of a queue in ascending order.
    offsets: BTreeMap<Queue, Vec<i64>>,
    /// Earlier deliveries of individual messages.
    counts: BTreeMap<(Queue, i64), i32>,
    /// Earlier deliveries of a queue's remaining messages.
    queue_counts: BTreeMap<Queue, i32>,
}

impl MessageService {
    /// Returns the messages in the response to a remoting client's own pop.
    pub(crate) fn relayed_messages(
        &self,
        answer: Command,
        broker: &str,
        topic: &str,
    ) -> Vec<PoppedMessage> {
        let result = read_answer(answer, broker, topic, &self.inner.metrics).and_then(Result::ok);
        result.map(|result| result.messages).unwrap_or_default()
    }
}

/// Decodes a response. Returns `None` if it has an error code.
pub(crate) fn read_answer(
    answer: Command,
    broker: &str,
    topic: &str,
    metrics: &BackendMetrics,
) -> Option<Result<PopResult, BackendError>> {
    match answer.code {
        response::SUCCESS => Some(read_messages(answer, broker, topic, metrics)),
        response::POLLING_FULL => Some(Ok(PopResult::empty(PopStatus::PollingFull))),
        response::POLLING_TIMEOUT | response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY => {
            if Blocked::of(&answer) == Some(Blocked::NotReceiving) {
                return Some(Ok(PopResult::empty(PopStatus::Draining)));
            }
            let shortfall = shortfall(&answer);
            Some(Ok(PopResult { shortfall, ..PopResult::empty(PopStatus::NoNewMessage) }))
        }
        _ => None,
    }
}

/// Returns the reason for which a pop is empty.
pub(crate) fn shortfall(answer: &Command) -> Shortfall {
    // Brokers up to 0.3.0 do not always set the field.
    let is_of_group = |why: Blocked| matches!(why.label(), "group_leases" | "group_rate");
    match answer.ext.get(ENDS_TURN) {
        Some(GAVE_WAY) => Shortfall::GaveWay,
        None if !Blocked::of(answer).is_some_and(is_of_group) => Shortfall::Nothing,
        _ => Shortfall::AtLimit,
    }
}

fn read_messages(
    answer: Command,
    broker: &str,
    topic: &str,
    metrics: &BackendMetrics,
) -> Result<PopResult, BackendError> {
    if answer.body.is_empty() {
        return Ok(PopResult::empty(PopStatus::NoNewMessage));
    }
    let header: PopMessageResponseHeader = answer.header().map_err(unreadable)?;
    let mut deliveries = Deliveries::read(&header).map_err(unreadable)?;
    let opening = Opening::of(&answer);
    let leases_max = answer.ext.get(HELD_MAX).and_then(|max| max.parse().ok());
    let usage = usage_after_pop(&answer);
    let mut encoded = answer.body;
    let mut stored = Vec::with_capacity(deliveries.offsets.values().map(Vec::len).sum());
    while !encoded.is_empty() {
        stored.push(StoredMessage::decode_with_crc(&mut encoded).map_err(unreadable)?);
    }
    let queue_offsets = queue_offsets(&stored, &mut deliveries.starts);
    let mut messages = Vec::with_capacity(stored.len());
    for (message, body_crc) in stored {
        let (queue_id, offset) = (message.queue_id, message.queue_offset);
        match deliveries.deliver(message, body_crc, &queue_offsets, broker, topic) {
            Some(message) => messages.push(message),
            None => {
                metrics.lost_handle();
                tracing::warn!(
                    broker,
                    topic,
                    queue_id,
                    offset,
                    "broker delivered a message without a receipt handle, skipping it"
                );
            }
        }
    }
    let status = if messages.is_empty() { PopStatus::NoNewMessage } else { PopStatus::Found };
    Ok(PopResult {
        status,
        messages,
        rest: u64::try_from(header.rest_num).unwrap_or(0),
        leases_max,
        opening,
        shortfall: Shortfall::Nothing,
        usage,
    })
}

/// Reads what a broker says of the group's limits after a pop in a turn.
pub(crate) fn usage_after_pop(answer: &Command) -> Option<Box<UsageAfterPop>> {
    let count = BrokerLeases::from_json(answer.ext.get(USAGE_AFTER_POP)?.as_bytes()).ok()?;
    Some(Box::new((count, EndedLeases::of(answer, ""))))
}

fn queue_of(message: &StoredMessage) -> Queue {
    (TopicType::of(&message.topic), message.queue_id)
}

/// Returns each queue's message offsets in ascending order, and fills in missing start offsets.
fn queue_offsets(
    stored: &[(StoredMessage, u32)],
    starts: &mut BTreeMap<Queue, i64>,
) -> BTreeMap<Queue, Vec<i64>> {
    let without_starts = starts.is_empty();
    let mut queue_offsets: BTreeMap<Queue, Vec<i64>> = BTreeMap::new();
    for (message, _) in stored {
        let queue = queue_of(message);
        if without_starts {
            starts.entry(queue).or_insert(message.queue_offset);
        }
        queue_offsets.entry(queue).or_default().push(message.queue_offset);
    }
    for offsets in queue_offsets.values_mut() {
        offsets.sort_unstable();
    }
    queue_offsets
}

impl Deliveries {
    fn read(header: &PopMessageResponseHeader) -> Result<Self, PopInfoError> {
        let text = |list: &Option<String>| list.clone().unwrap_or_default();
        let mut counts = BTreeMap::new();
        let mut queue_counts = BTreeMap::new();
        for entry in decode_order_counts(&text(&header.order_count_info))? {
            let queue = (entry.kind, entry.queue_id);
            match entry.offset {
                Some(offset) => counts.insert((queue, offset), entry.count),
                None => queue_counts.insert(queue, entry.count),
            };
        }
        Ok(Self {
            pop_time: header.pop_time,
            invisible_time: header.invisible_time,
            revive_qid: header.revive_qid,
            starts: decode_start_offsets(&text(&header.start_offset_info))?
                .into_iter()
                .map(|start| ((start.kind, start.queue_id), start.offset))
                .collect(),
            offsets: decode_msg_offsets(&text(&header.msg_offset_info))?
                .into_iter()
                .map(|queue| ((queue.kind, queue.queue_id), queue.offsets))
                .collect(),
            counts,
            queue_counts,
        })
    }

    /// Returns the message as clients see it, or `None` if its handle cannot be determined.
    fn deliver(
        &self,
        mut message: StoredMessage,
        body_crc: u32,
        queue_offsets: &BTreeMap<Queue, Vec<i64>>,
        broker: &str,
        topic: &str,
    ) -> Option<PoppedMessage> {
        let mut handle = match properties::get(&message.properties, properties::POP_CK) {
            // Apache supplies the handle of a retried message, whose topic it has already restored.
            Some(handle) => handle.parse().ok()?,
            None => self.handle(&message, queue_offsets, broker)?,
        };
        handle.commit_log_offset = Some(message.physical_offset);
        if let Some(count) = self.earlier_deliveries(queue_of(&message), handle.offset) {
            message.reconsume_times = count;
        }
        let message_id = match properties::get(&message.properties, properties::UNIQ_KEY) {
            Some(id) if !id.is_empty() => id.to_owned(),
            _ => offset_msg_id(message.store_host, message.physical_offset),
        };
        topic.clone_into(&mut message.topic);
        Some(PoppedMessage { message, body_crc, handle, message_id })
    }

    /// Builds the handle from the message's index in its queue, because the message's own offset is
    /// wrong if the queue has moved between brokers.
    fn handle(
        &self,
        message: &StoredMessage,
        queue_offsets: &BTreeMap<Queue, Vec<i64>>,
        broker: &str,
    ) -> Option<ReceiptHandle> {
        let queue = queue_of(message);
        let index = queue_offsets.get(&queue)?.binary_search(&message.queue_offset).ok()?;
        Some(ReceiptHandle {
            start_offset: *self.starts.get(&queue)?,
            pop_time: self.pop_time,
            invisible_time: self.invisible_time,
            revive_queue_id: self.revive_qid,
            topic_type: queue.0,
            broker_name: broker.to_owned(),
            queue_id: message.queue_id,
            offset: *self.offsets.get(&queue)?.get(index)?,
            commit_log_offset: None,
        })
    }

    /// FIFO groups are redelivered from the same queue, so the message itself does not know its
    /// count.
    fn earlier_deliveries(&self, queue: Queue, offset: i64) -> Option<i32> {
        self.counts
            .get(&(queue, offset))
            .or_else(|| self.queue_counts.get(&queue))
            .copied()
            .filter(|count| *count > 0)
    }
}
