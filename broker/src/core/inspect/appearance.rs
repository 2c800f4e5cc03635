//! Shows stored messages to RocketMQ's own clients and tools as Apache's broker would.
//!
//! Apache writes a message again when it is due, committed or redelivered, and changes it each
//! time. Waybill writes it once, so the same changes are made on the way out. They cost a send
//! nothing, and apply to the messages of earlier versions too.

use bytes::{Bytes, BytesMut};
use waybill_protocol::message::properties::{get, remove, set};
use waybill_protocol::message::{
    StoredMessage, offset_of_msg_id, peek_properties, peek_reconsume_times, peek_sys_flag,
    properties, sys_flag,
};
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX};

use super::Inspector;
use super::query::NO_OFFSET;
use crate::config::BrokerConfig;
use crate::core::append::delay::{has_timer, note_timer};
use crate::core::append::transactions::GIVEN_UP_TOPIC;

impl Inspector {
    /// Returns the encoded messages of `topic` in `body`, in the form that Apache delivers.
    ///
    /// `popping` is the group that has just leased them. A message stays as it is if it cannot be
    /// decoded, or if the added properties do not fit.
    pub(crate) fn as_at_apache(&self, topic: &str, popping: Option<&str>, body: Bytes) -> Bytes {
        if body.is_empty() {
            return body;
        }
        let has_multi_tags = self
            .state
            .catalog
            .topic(topic)
            .is_some_and(|it| it.config.topic_filter_type == "MULTI_TAG");
        let changes_all = has_multi_tags || topic.starts_with(DLQ_PREFIX);
        let (mut shown, mut copied, mut start) = (BytesMut::new(), 0, 0);
        while let Some(encoded) = body.get(start..).and_then(first_message) {
            let end = start + encoded.len();
            let is_redelivery =
                popping.is_some() && peek_reconsume_times(encoded).is_ok_and(|times| times > 0);
            if (changes_all || is_redelivery || may_differ(encoded))
                && let Ok(mut message) = StoredMessage::decode(&mut body.slice(start..end))
            {
                if has_multi_tags {
                    message.sys_flag |= sys_flag::MULTI_TAGS;
                }
                self.show(topic, popping, &mut message);
                shown.extend_from_slice(body.get(copied..start).unwrap_or_default());
                copied = if message.encode(&mut shown).is_ok() { end } else { start };
            }
            start = end;
        }
        if copied == 0 {
            return body;
        }
        shown.extend_from_slice(body.get(copied..).unwrap_or_default());
        shown.freeze()
    }

    fn show(&self, topic: &str, popping: Option<&str>, message: &mut StoredMessage) {
        if is_from_grpc(&message.properties) {
            show_grpc_send(message, &self.state.config.load());
        }
        show_delay(message);
        // Apache's proxy pops, and passes these to gRPC consumers.
        if popping.is_none() {
            remove(&mut message.properties, properties::DLQ_ORIGIN_TOPIC);
            remove(&mut message.properties, properties::DLQ_ORIGIN_MESSAGE_ID);
        }
        if message.sys_flag & sys_flag::TRANSACTION == sys_flag::TRANSACTION_COMMIT {
            let origin = get(&message.properties, properties::ORIGIN_MESSAGE_ID);
            let origin = origin.filter(|_| is_copy(message)).and_then(offset_of_msg_id);
            let half = origin.unwrap_or(message.physical_offset).cast_unsigned();
            let checks = self.append.transactions.lock().checks_before_decision(half);
            show_transaction(message, topic, checks);
        }
        if let Some(group) = popping.filter(|_| message.reconsume_times > 0)
            && let Some(first_ms) = self.first_pop_ms(group, topic, message)
        {
            set(&mut message.properties, properties::FIRST_POP_TIME, &first_ms.to_string());
            set(&mut message.properties, properties::ORIGIN_GROUP, group);
        }
    }

    /// Returns the time of the first delivery of a message that is leased again.
    fn first_pop_ms(&self, group: &str, topic: &str, message: &StoredMessage) -> Option<i64> {
        let group_topic = self.state.group_topic_by_name(group, topic).ok()??;
        let (queue, offset) =
            (message.queue_id.cast_unsigned(), message.queue_offset.cast_unsigned());
        let lease = group_topic.open_ledger()?.get(queue, offset).copied()?;
        (lease.attempts > 1).then_some(lease.first_pop_ms)
    }
}

/// Returns the first of several encoded messages, each of which begins with its size.
fn first_message(encoded: &[u8]) -> Option<&[u8]> {
    let size = u32::from_be_bytes(*encoded.first_chunk()?) as usize;
    encoded.get(..size).filter(|_| size > 0)
}

/// Rules out most messages without decoding them.
fn may_differ(encoded: &[u8]) -> bool {
    peek_sys_flag(encoded) & sys_flag::TRANSACTION != 0
        || peek_properties(encoded).is_ok_and(|raw| raw.contains("TIMER_") || is_from_grpc(raw))
}

fn is_from_grpc(raw: &str) -> bool {
    // A substring search is faster than parsing.
    raw.contains(properties::BORN_HOST)
        && get(raw, properties::BORN_HOST).is_some()
        && get(raw, properties::CLUSTER).is_none()
}

/// Returns whether the message is a retry or a dead letter.
fn is_copy(message: &StoredMessage) -> bool {
    message.topic.starts_with(RETRY_PREFIX) || message.topic.starts_with(DLQ_PREFIX)
}

/// Adds what Apache's proxy and broker store with the message of a gRPC producer.
fn show_grpc_send(message: &mut StoredMessage, config: &BrokerConfig) {
    let raw = &message.properties;
    let sent_to = get(raw, properties::RETRY_TOPIC).unwrap_or(&message.topic).to_owned();
    let is_timed = get(raw, properties::TIMER_OUT_MS).is_some();
    let id = get(raw, properties::TRAN_MSG).and(get(raw, properties::UNIQ_KEY)).map(str::to_owned);
    let mut add = |name: &str, value: &str| {
        if get(&message.properties, name).is_none() {
            properties::add(&mut message.properties, name, value);
        }
    };
    add(properties::CLUSTER, &config.broker_cluster_name);
    add(properties::MSG_REGION, &config.region_id);
    add(properties::TRACE_ON, if config.trace_on { "true" } else { "false" });
    add(properties::PGROUP, &sent_to);
    add(properties::RECONSUME_TIME, "0");
    add(properties::BORN_TIMESTAMP, &message.born_timestamp.to_string());
    if is_timed || id.is_some() {
        add(properties::REAL_TOPIC, &message.topic);
        add(properties::REAL_QID, &message.queue_id.to_string());
    }
    if let Some(id) = id {
        add(properties::TRANSACTION_ID, &id);
    }
}

/// Leaves the traces of Apache's timer or of its delay levels, and hides those of Waybill's.
fn show_delay(message: &mut StoredMessage) {
    let is_dead = message.topic.starts_with(DLQ_PREFIX);
    let queued_ms = (!is_copy(message)).then_some(message.store_timestamp);
    let raw = &mut message.properties;
    let has = |raw: &str, name: &str| get(raw, name).is_some();
    if !has(raw, properties::TIMER_OUT_MS) {
        // It was never parked. A dead letter has these for its redrive.
        if is_dead || has_timer(raw) {
            hide_destination(raw);
        }
    } else if has(raw, properties::TIMER_DELAY_LEVEL) && has(raw, properties::DELAY) {
        remove(raw, properties::TIMER_DELAY_LEVEL);
        // The due time of a retry has replaced that of an earlier timer.
        match get(raw, properties::TIMER_DEQUEUE_MS).map(str::to_owned) {
            Some(due) => set(raw, properties::TIMER_OUT_MS, &due),
            None => remove(raw, properties::TIMER_OUT_MS),
        }
    } else if message.queue_offset.cast_unsigned() != NO_OFFSET {
        note_timer(raw, message.born_timestamp, queued_ms);
    }
    if is_dead && has(raw, properties::ORIGIN_MESSAGE_ID) && !has(raw, properties::DELAY) {
        properties::add(raw, properties::DELAY, "0");
    }
}

/// Shows the message of a transaction that was decided after `checks`, as found in `topic`.
fn show_transaction(message: &mut StoredMessage, topic: &str, checks: u32) {
    if checks > 0 {
        set(&mut message.properties, properties::TRANSACTION_CHECK_TIMES, &checks.to_string());
    }
    if topic == GIVEN_UP_TOPIC {
        topic.clone_into(&mut message.topic);
        message.sys_flag &= !sys_flag::TRANSACTION;
    } else if !is_copy(message) {
        hide_destination(&mut message.properties);
        // The half message and the committed one are the same record.
        message.prepared_transaction_offset = message.physical_offset;
    }
}

fn hide_destination(raw: &mut String) {
    remove(raw, properties::REAL_TOPIC);
    remove(raw, properties::REAL_QID);
}
