//! Turns leased messages into the answer to a pop.

use bytes::{Bytes, BytesMut};
use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_protocol::job::DeliveryToken;
use waybill_protocol::message::{Delivery, StoredMessage, patch_delivery, properties};
use waybill_protocol::names::RETRY_PREFIX;
use waybill_store::Entry;

use crate::core::ledger::LeasedBatch;
use crate::core::receive::Receiver;
use crate::core::receive::pick::{Checkpoints, Pick};
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::job_message::with_facts;
use crate::error::BrokerError;

/// The location of a delivered message.
#[derive(Debug, Clone)]
pub struct DeliveredMessage {
    /// Queue id.
    pub queue: u32,
    /// Offset in that queue.
    pub offset: u64,
}

/// The result of a pop. Its leases are durable.
#[derive(Debug, Clone)]
pub struct PopAnswer {
    /// Pop time of all messages, in lease time.
    pub pop_time_ms: i64,
    /// Invisible duration of all messages, from the pop time.
    pub invisible_ms: i64,
    /// Upper bound on the number of further messages available.
    pub rest: u64,
    /// The messages, by queue and offset in the order of `body`.
    pub messages: Vec<DeliveredMessage>,
    /// The encoded messages, concatenated.
    pub body: Bytes,
    /// Limit on the client's total leases while it has these messages.
    pub leases_max: Option<usize>,
}

impl Receiver {
    /// Counts a pick's messages as delivered, and encodes them.
    pub(super) fn answer(
        &self,
        resolved: &ResolvedPop,
        pick: Pick,
    ) -> Result<PopAnswer, BrokerError> {
        let mut payloads = pick.payloads;
        for (offset, (_, payload)) in pick.lite_offsets.into_iter().zip(&mut payloads) {
            *payload = with_lite_offset(std::mem::take(payload), offset);
        }
        let topic = &resolved.topic.config.topic_name;
        // Deletion closes the ledger before it removes metrics, so this cannot recreate a series.
        if let Ok(_open) = resolved.open_ledger() {
            self.state.metrics.messages_out(topic, &resolved.group.config.group_name, &payloads);
        }
        if !pick.checkpoints.is_empty() {
            self.add_facts(resolved, &pick.batch, pick.checkpoints, &mut payloads)?;
        }
        let date_ms = self.state.date();
        let stats = &resolved.group_topic.stats;
        for (message, (entry, payload)) in pick.batch.messages.iter().zip(&payloads) {
            if message.first_pop_ms == pick.now_ms {
                let wait_ms = date_ms - entry.store_time_ms;
                stats.all.waits.observe(wait_ms);
                if let Some(functions) = &stats.functions {
                    self.state.count_function_wait(functions, (entry, payload), wait_ms);
                }
            }
        }
        encode(topic, pick.batch, payloads)
    }

    /// Adds checkpoints and tokens as properties, which every sidecar and client passes on.
    #[cold]
    fn add_facts(
        &self,
        resolved: &ResolvedPop,
        batch: &LeasedBatch,
        checkpoints: Checkpoints,
        payloads: &mut [(Entry, Bytes)],
    ) -> Result<(), BrokerError> {
        let of = &resolved.group_topic;
        for ((leased, checkpoint), (entry, payload)) in
            batch.messages.iter().zip(checkpoints).zip(payloads)
        {
            let token = of.notes.has_tokens().then(|| {
                let handle = ReceiptHandle {
                    start_offset: leased.offset.cast_signed(),
                    pop_time: batch.pop_time_ms,
                    invisible_time: batch.invisible_ms,
                    revive_queue_id: 0,
                    topic_type: TopicType::Normal,
                    broker_name: self.state.config.load().broker_name.clone(),
                    queue_id: leased.queue.cast_signed(),
                    offset: leased.offset.cast_signed(),
                    commit_log_offset: Some(entry.position.cast_signed()),
                };
                let topic = resolved.topic.config.topic_name.clone();
                DeliveryToken { group: of.group_name.clone(), topic, handle }.to_string()
            });
            *payload = with_facts(payload.clone(), checkpoint?.as_deref(), token.as_deref());
        }
        Ok(())
    }
}

/// Concatenates the messages, patching each with its location and attempt count.
fn encode(
    topic: &str,
    popped: LeasedBatch,
    payloads: Vec<(Entry, Bytes)>,
) -> Result<PopAnswer, BrokerError> {
    // A copy in a retry topic continues the attempt count of its original.
    let are_copies = topic.starts_with(RETRY_PREFIX);
    let size = payloads.iter().map(|(_, payload)| payload.len()).sum();
    let mut body = BytesMut::with_capacity(size);
    let mut messages = Vec::with_capacity(payloads.len());
    for (taken, (entry, payload)) in popped.messages.iter().zip(&payloads) {
        let start = body.len();
        body.extend_from_slice(payload);
        let earlier = match are_copies {
            true => StoredMessage::decode(&mut payload.clone())
                .map_or(0, |message| message.reconsume_times),
            false => 0,
        };
        let here = i32::try_from(taken.attempts.saturating_sub(1)).unwrap_or(i32::MAX);
        let reconsume_times = here.saturating_add(earlier);
        let delivery = Delivery {
            queue_id: taken.queue.cast_signed(),
            queue_offset: taken.offset.cast_signed(),
            physical_offset: entry.position.cast_signed(),
            store_timestamp: entry.store_time_ms,
            reconsume_times,
        };
        patch_delivery(body.get_mut(start..).unwrap_or_default(), &delivery)
            .map_err(|error| BrokerError::Internal(error.to_string()))?;
        messages.push(DeliveredMessage { queue: taken.queue, offset: taken.offset });
    }
    Ok(PopAnswer {
        pop_time_ms: popped.pop_time_ms,
        invisible_ms: popped.invisible_ms,
        rest: popped.rest,
        messages,
        body: body.freeze(),
        leases_max: popped.leases_max,
    })
}

/// Adds a message's offset in its lite topic, unless its properties are full.
fn with_lite_offset(payload: Bytes, offset: u64) -> Bytes {
    let Ok(mut message) = StoredMessage::decode(&mut payload.clone()) else { return payload };
    let text = offset.to_string();
    properties::set(&mut message.properties, properties::INNER_MULTI_QUEUE_OFFSET, &text);
    let mut numbered = BytesMut::with_capacity(payload.len() + 64);
    match message.encode(&mut numbered) {
        Ok(()) => numbered.freeze(),
        Err(_) => payload,
    }
}
