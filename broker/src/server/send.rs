//! SEND_MESSAGE, SEND_MESSAGE_V2, SEND_BATCH_MESSAGE, SEND_ONCE and CONSUMER_SEND_MSG_BACK.

use waybill_ops::access::remoting::UNVERIFIED_ORIGIN;
use waybill_protocol::deduplication::Deduplication;
use waybill_protocol::internal::repeats::MAY_BE_ABANDONED;
use waybill_protocol::message::{decode_batch, offset_msg_id, properties};
use waybill_protocol::remoting::codes::{canonical, own, request};
use waybill_protocol::remoting::{
    Command, ConsumerSendMsgBackRequestHeader, SendMessageRequestHeader, SendMessageResponseHeader,
};

use super::ack::{handle_ref, read_handle};
use super::conventions::{self, delayed_by, is_half};
use super::{HandlerResult, Peer, is_from_rocketmq, ok, send_once};
use crate::Broker;
use crate::core::settle::origin;
use crate::core::{Forward, OutgoingMessage, Send, SendBack, SendOutcome};
use crate::error::BrokerError;

/// The first client version that sends a meaningful retry limit.
const V3_4_9: i32 = 121;

/// The encoding of a send request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendFormat {
    /// Header fields have their full names.
    LongNames,
    /// Header fields are single letters.
    SingleLetters,
    /// Header fields are single letters, and the body contains several messages.
    Batch,
    /// Like `SingleLetters`. A message whose id a broker knows is not stored.
    Once,
}

pub(super) async fn send(
    broker: &Broker,
    peer: &Peer,
    command: &Command,
    form: SendFormat,
) -> HandlerResult {
    let header = match form {
        SendFormat::LongNames => SendMessageRequestHeader::decode_v1(&command.ext)?,
        SendFormat::SingleLetters | SendFormat::Batch | SendFormat::Once => {
            SendMessageRequestHeader::decode_v2(&command.ext)?
        }
    };
    if command.ext.get(MAY_BE_ABANDONED).is_some() && broker.core().state.has_just_stood_still() {
        let mut answer =
            BrokerError::Busy("the broker has stood still; retry".into()).to_response();
        answer.ext.set(MAY_BE_ABANDONED, "true");
        return Ok(answer);
    }
    let _permits = match command.body.len() {
        0..=waybill_ops::budget::SMALL_BYTES => None,
        bytes => Some(Box::pin(broker.large_sends.admit(&header.topic, bytes)).await?),
    };
    let is_batch = form == SendFormat::Batch || header.batch == Some(true);
    // Apache reports the id of the batch itself, which only newer clients give it.
    let batch_id = (is_batch && is_from_rocketmq(command)).then(|| {
        let id = header.properties.as_deref().map(unique_key);
        id.filter(|id| !id.is_empty()).map(str::to_owned)
    });
    let messages = if is_batch {
        decode_batch(command.body.clone())
            .map_err(|error| BrokerError::Illegal(error.to_string()))?
            .into_iter()
            .map(|item| OutgoingMessage {
                flag: item.flag,
                body: item.body,
                properties: item.properties,
            })
            .collect()
    } else {
        let properties = header.properties.unwrap_or_default();
        vec![OutgoingMessage { flag: header.flag, body: command.body.clone(), properties }]
    };
    let ids: Vec<&str> = messages.iter().map(|message| unique_key(&message.properties)).collect();
    let first_id = ids.first().filter(|id| !id.is_empty()).map(|id| (*id).to_owned());
    // With this field, Java clients would report one id for the whole batch.
    let batch_uniq_id = (ids.len() > 1 && !is_from_rocketmq(command)).then(|| ids.join(","));
    let topic = header.topic.clone();
    let mut send = Send {
        topic: header.topic,
        queue_id: header.queue_id,
        default_queues: header.default_topic_queue_nums,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        born_host: peer.address,
        reconsume_times: header.reconsume_times.unwrap_or(0),
        messages,
    };
    if topic.starts_with('%') {
        broker.core().append.admit_direct_send(&send)?;
        if command.ext.get(UNVERIFIED_ORIGIN).is_some() {
            send.messages.iter_mut().for_each(|one| origin::mark_unverified(&mut one.properties));
            // A redrive returns such a message to the retry topic, even if it goes past it now.
            Box::pin(broker.core().state.create_future_topic(&topic)).await?;
        }
    }
    if is_from_rocketmq(command) {
        let retries = header.max_reconsume_times.filter(|_| command.version >= V3_4_9);
        Box::pin(conventions::adapt(broker, &mut send, is_batch, retries)).await?;
    }
    let half_of = is_half(&send).then_some(header.producer_group.as_str());
    if half_of.is_some()
        && let Some(name) = send.messages.iter().find_map(|one| delayed_by(&one.properties))
    {
        return Err(BrokerError::Illegal(format!(
            "the message of a transaction cannot be delayed ({name} is set)"
        )));
    }
    if form == SendFormat::Once {
        return Box::pin(send_once::send_by_id(broker, command, send, half_of)).await;
    }
    let core = broker.core();
    let mut claim = None;
    if let Some(info) = core.append.deduplicated_topic(&send.topic)
        && let Some(policy) = Deduplication::of(&info.config.attributes)
    {
        let window = (&*info, policy);
        match send_once::claim_new(broker, &core, command, window, &mut send) {
            Ok(new) => claim = new,
            Err(keys) => {
                let once = send_once::send(broker, command, &info, (send, keys), None, half_of);
                return Box::pin(once).await;
            }
        }
    }
    let sent = match half_of {
        Some(group) => core.append.send_half(send, group).await,
        None => core.append.send(send).await,
    };
    if let Some(claim) = claim {
        claim.end();
    }
    let sent = sent?;
    let host = core.state.store_host();
    let offset_ids: Vec<String> =
        sent.positions.iter().map(|position| offset_msg_id(host, position.cast_signed())).collect();
    Ok(conventions::sent(
        broker,
        &SendMessageResponseHeader {
            msg_id: offset_ids.join(","),
            queue_id: sent.queue_id.cast_signed(),
            queue_offset: sent.first_offset.cast_signed(),
            recall_handle: first_id
                .as_deref()
                .and_then(|id| recall_handle(broker, &topic, &sent, id)),
            transaction_id: batch_id.unwrap_or(first_id),
            batch_uniq_id,
        },
    ))
}

/// Counts a refused request, if it is a send.
pub(super) fn count_refusal(broker: &Broker, command: &Command, error: &BrokerError) {
    let field = match canonical(command.code) {
        request::SEND_MESSAGE => "topic",
        request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE | own::SEND_ONCE => "b",
        _ => return,
    };
    // Unknown names share one label, or a producer could create series without limit.
    let exists = |name: &&str| broker.core().state.catalog().topic(name).is_some();
    broker.metrics.send_refused(command.ext.get(field).filter(exists).unwrap_or_default(), error);
}

/// Returns a recall handle for a delayed message that has an id and was sent alone.
pub(super) fn recall_handle(
    broker: &Broker,
    topic: &str,
    sent: &SendOutcome,
    id: &str,
) -> Option<String> {
    let [position] = sent.positions.as_slice() else { return None };
    let time_ms = i64::try_from(sent.due_ms?).ok()?;
    Some(broker.core().append.recall_key.text(topic, broker.name(), time_ms, id, *position))
}

/// Schedules a redelivery or dead-letters the message.
pub(super) async fn send_back(broker: &Broker, command: &Command) -> HandlerResult {
    let header: ConsumerSendMsgBackRequestHeader = command.header()?;
    let position = u64::try_from(header.offset).map_err(|_| {
        BrokerError::InvalidParameter(format!("offset {} is below 0", header.offset))
    })?;
    let handle = match &header.extra_info {
        None => None,
        Some(text) => {
            let handle = read_handle(text)?;
            Some(handle_ref(broker, &handle, handle.queue_id, handle.offset)?)
        }
    };
    let topic = header.origin_topic.unwrap_or_default();
    let forward = Forward { group: header.group, topic, handle, position };
    // Older clients send a meaningless value.
    let retries = header.max_reconsume_times.filter(|_| command.version >= V3_4_9);
    let back = SendBack { forward, delay_level: header.delay_level, retries };
    broker.core().settle.send_back(&back).await?;
    broker.metrics.sent_back(&back.forward.topic, &back.forward.group);
    Ok(ok())
}

fn unique_key(raw: &str) -> &str {
    properties::get(raw, properties::UNIQ_KEY).unwrap_or_default()
}
