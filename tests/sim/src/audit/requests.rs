//! Decodes the remoting requests that the auditor follows.

use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::message::{decode_batch, properties};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    AckMessageRequestHeader, BatchAckBody, BatchChangeInvisibleBody, BatchChangeInvisibleEntry,
    BatchChangeInvisibleTimeRequestHeader, CHANGED_BY, ChangeInvisibleTimeRequestHeader, Command,
    ConsumerSendMsgBackRequestHeader, HOLDER_DIED_WITH, HOLDER_WORKS_ON, JsonBody,
    PopMessageRequestHeader, SendMessageRequestHeader,
};

use super::{MessageLocation, message_name};
use crate::plan::PARKED_TOPIC;

/// One delivery that a request is about.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) location: MessageLocation,
    pub(super) group: String,
    pub(super) pop_time: i64,
}

#[derive(Debug)]
pub(super) enum RequestKind {
    Send { topic: String, bodies: Vec<String>, message_group: Option<String> },
    Pop { group: String, topic: String, client: Option<String>, wanted_ms: i64 },
    Ack { targets: Vec<Target>, batch: bool },
    Change { targets: Vec<Target>, batch: bool },
    Forward(Option<Target>),
    Other,
}

pub(super) fn location(broker: &str, topic: &str, queue: i32, offset: i64) -> MessageLocation {
    MessageLocation { broker: broker.to_owned(), topic: topic.to_owned(), queue, offset }
}

fn target(broker: &str, group: &str, topic: &str, handle: &str) -> Option<Target> {
    let handle: ReceiptHandle = handle.parse().ok()?;
    let location = location(broker, topic, handle.queue_id, handle.offset);
    Some(Target { location, group: group.to_owned(), pop_time: handle.pop_time })
}

pub(super) fn read(broker: &str, command: &Command) -> Option<RequestKind> {
    // These jobs have a judge of their own.
    if command.ext.get("consumerGroup") == Some(crate::job_life::WORKERS) {
        return None;
    }
    Some(match command.code {
        request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            let header = SendMessageRequestHeader::decode_v2(&command.ext).ok()?;
            // Delayed and half messages are in no queue yet.
            if header.topic == PARKED_TOPIC {
                return None;
            }
            let message_group = header
                .properties
                .as_deref()
                .and_then(|raw| properties::get(raw, properties::SHARDING_KEY));
            let bodies = if command.code == request::SEND_BATCH_MESSAGE {
                let items = decode_batch(command.body.clone()).ok()?;
                items.iter().map(|item| message_name(&item.body)).collect()
            } else {
                vec![message_name(&command.body)]
            };
            RequestKind::Send {
                message_group: message_group.map(str::to_owned),
                topic: header.topic,
                bodies,
            }
        }
        request::POP_MESSAGE => {
            let header: PopMessageRequestHeader = command.header().ok()?;
            RequestKind::Pop {
                group: header.consumer_group,
                topic: header.topic,
                client: header.client_id,
                wanted_ms: header.invisible_time,
            }
        }
        request::ACK_MESSAGE => {
            let header: AckMessageRequestHeader = command.header().ok()?;
            let target = target(broker, &header.consumer_group, &header.topic, &header.extra_info)?;
            RequestKind::Ack { targets: vec![target], batch: false }
        }
        request::BATCH_ACK_MESSAGE => {
            let body = BatchAckBody::from_json(&command.body).ok()?;
            let mut targets = Vec::new();
            for ack in &body.acks {
                targets.extend(ack.offsets().map(|offset| Target {
                    location: location(broker, &ack.topic, ack.queue_id, offset),
                    group: ack.consumer_group.clone(),
                    pop_time: ack.pop_time,
                }));
            }
            RequestKind::Ack { targets, batch: true }
        }
        request::CHANGE_MESSAGE_INVISIBLETIME => {
            let header: ChangeInvisibleTimeRequestHeader = command.header().ok()?;
            let target = target(broker, &header.consumer_group, &header.topic, &header.extra_info)?;
            RequestKind::Change { targets: vec![target], batch: false }
        }
        request::BATCH_CHANGE_MESSAGE_INVISIBLETIME => {
            let header: BatchChangeInvisibleTimeRequestHeader = command.header().ok()?;
            let body = BatchChangeInvisibleBody::from_json(&command.body).ok()?;
            let entry = |entry: &BatchChangeInvisibleEntry| {
                target(broker, &header.consumer_group, &header.topic, &entry.extra_info)
            };
            RequestKind::Change {
                targets: body.entries.iter().map(entry).collect::<Option<_>>()?,
                batch: true,
            }
        }
        request::CONSUMER_SEND_MSG_BACK => {
            let header: ConsumerSendMsgBackRequestHeader = command.header().ok()?;
            let topic = header.origin_topic.unwrap_or_default();
            RequestKind::Forward(
                header.extra_info.and_then(|handle| target(broker, &header.group, &topic, &handle)),
            )
        }
        _ => return None,
    })
}

/// Returns the entries of a change, treating a single change as a batch of one.
pub(crate) fn changes(command: &Command) -> Vec<BatchChangeInvisibleEntry> {
    if command.code != request::CHANGE_MESSAGE_INVISIBLETIME {
        return BatchChangeInvisibleBody::from_json(&command.body).unwrap_or_default().entries;
    }
    let header: ChangeInvisibleTimeRequestHeader = command.header().unwrap_or_default();
    vec![BatchChangeInvisibleEntry {
        extra_info: header.extra_info,
        invisible_time: header.invisible_time,
        suspend: header.suspend == Some(true),
        changed_by: command.ext.get(CHANGED_BY).map(str::to_owned),
        holder_died_with: command.ext.get(HOLDER_DIED_WITH).and_then(|text| text.parse().ok()),
        holder_works_on: command.ext.get(HOLDER_WORKS_ON).and_then(|text| text.parse().ok()),
        ..Default::default()
    }]
}
