//! Writes stored messages in their gRPC form.
//!
//! The generated types would copy every text into a string of its own and measure each message
//! three times. The numbers here are those of the fields in `definition.proto`.

use std::net::SocketAddr;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use prost::Message as _;
use waybill_protocol::grpc::v2::{DigestType, Encoding, Message, MessageType, Resource};
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::job::TRACEPARENT;
use waybill_protocol::message::{StoredMessage, host_text, properties, sys_flag};
use waybill_protocol::names::without_namespace;

use super::fields::{nested, nested_before, number, pair, sized, text, time};
use super::timestamp;
use crate::backend::PoppedMessage;
use crate::grpc::decompress;
use crate::messaging::new_message::is_reserved;

/// The field of a `ReceiveMessageResponse` that has a message.
const RESPONSE_MESSAGE: u8 = 2;

/// The digest of a transmitted body. One client requires it, and most drop a message that fails it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::grpc) enum BodyDigest {
    /// What Apache sends.
    #[default]
    Md5,
    /// A tenth of the work.
    Crc32,
}

impl BodyDigest {
    /// Chooses by `x-mq-language`.
    ///
    /// Clients disagree on a CRC's case and leading zeros. Java's has upper case and none, and the
    /// Rust client checks no digest.
    pub(in crate::grpc) fn for_language(language: &str) -> Self {
        match ["java", "rust"].iter().any(|known| language.eq_ignore_ascii_case(known)) {
            true => Self::Crc32,
            false => Self::Md5,
        }
    }

    /// Appends the fields of a `Digest`.
    fn write(self, out: &mut Vec<u8>, body: &[u8], known_crc: Option<u32>) {
        let mut write = |kind: DigestType, digits: u32, value: u128| {
            number(out, 1, kind as i32);
            sized(out, 2, digits as usize);
            let digit = |at: u32| b"0123456789ABCDEF"[(value >> (4 * at)) as usize % 16];
            out.extend((0..digits).rev().map(digit));
        };
        match self {
            Self::Md5 => write(DigestType::Md5, 32, u128::from_be_bytes(Md5::digest(body).into())),
            Self::Crc32 => {
                let crc = known_crc.unwrap_or_else(|| crc32fast::hash(body));
                write(DigestType::Crc32, crc.checked_ilog(16).unwrap_or(0) + 1, crc.into());
            }
        }
    }
}

/// Writes the messages of one topic for one client.
#[derive(Default)]
pub(in crate::grpc) struct MessageWriter {
    /// The topic under the client's name for it.
    topic: Resource,
    digest: BodyDigest,
    /// Formats that clients cannot read are decompressed, up to this many bytes.
    body_max: usize,
    /// The last store host with its text. The messages of a pop share it.
    store_host: Option<(SocketAddr, String)>,
}

/// A message with the body that is transmitted.
struct WireMessage<'a> {
    stored: &'a StoredMessage,
    message_id: &'a str,
    handle: Option<&'a ReceiptHandle>,
    body: Bytes,
    /// The CRC-32 of `body`, if it is known already.
    body_crc: Option<u32>,
    encoding: Encoding,
}

impl MessageWriter {
    pub(in crate::grpc) fn new(topic: Resource, digest: BodyDigest, body_max: usize) -> Self {
        Self { topic, digest, body_max, store_host: None }
    }

    /// Appends a `ReceiveMessageResponse` with a leased message, and returns the body that ends it.
    pub(in crate::grpc) fn response(&mut self, out: &mut Vec<u8>, popped: &PoppedMessage) -> Bytes {
        let mut parts = self.parts(&popped.message, &popped.message_id, Some(&popped.handle));
        if popped.message.sys_flag & sys_flag::COMPRESSED == 0 {
            parts.body_crc = Some(popped.body_crc);
        }
        nested_before(out, RESPONSE_MESSAGE, parts.body.len(), |out| self.head(out, &parts));
        parts.body
    }

    /// Returns a message without a receipt handle.
    pub(in crate::grpc) fn message(&mut self, stored: &StoredMessage, message_id: &str) -> Message {
        let (parts, mut out) = (self.parts(stored, message_id, None), Vec::new());
        self.head(&mut out, &parts);
        out.extend_from_slice(&parts.body);
        Message::decode(Bytes::from(out)).unwrap_or_default()
    }

    fn parts<'a>(
        &self,
        stored: &'a StoredMessage,
        message_id: &'a str,
        handle: Option<&'a ReceiptHandle>,
    ) -> WireMessage<'a> {
        let (body, encoding) = readable(stored, message_id, self.body_max);
        WireMessage { stored, message_id, handle, body, body_crc: None, encoding }
    }

    /// Appends a `Message` up to the first byte of its body.
    fn head(&mut self, out: &mut Vec<u8>, parts: &WireMessage<'_>) {
        pair(out, 1, (&self.topic.resource_namespace, &self.topic.name));
        let known = SystemFields::read(parts.stored, |property| pair(out, 2, property));
        nested(out, 3, |out| {
            self.assigned(out, parts);
            known.write(out, parts.stored, &self.topic.resource_namespace);
        });
        sized(out, 4, parts.body.len());
    }

    /// Appends the `SystemProperties` that do not depend on stored properties.
    fn assigned(&mut self, out: &mut Vec<u8>, parts: &WireMessage<'_>) {
        let stored = parts.stored;
        text(out, 3, parts.message_id);
        nested(out, 4, |out| self.digest.write(out, &parts.body, parts.body_crc));
        number(out, 5, parts.encoding as i32);
        time(out, 7, timestamp(stored.born_timestamp));
        time(out, 9, timestamp(stored.store_timestamp));
        let host = stored.store_host;
        self.store_host.take_if(|(last, _)| *last != host);
        text(out, 10, &self.store_host.get_or_insert_with(|| (host, host_text(host))).1);
        if let Some(handle) = parts.handle {
            text(out, 12, &handle.to_string());
        }
        number(out, 13, stored.queue_id);
        number(out, 16, stored.reconsume_times.saturating_add(1));
    }
}

/// The stored properties that become `SystemProperties`.
#[derive(Default)]
struct SystemFields<'a> {
    tag: Option<&'a str>,
    keys: &'a str,
    born_host: &'a str,
    message_group: Option<&'a str>,
    trace_context: Option<&'a str>,
    lite_topic: Option<&'a str>,
    lite_offset: Option<i64>,
    priority: Option<i32>,
    due_ms: Option<i64>,
    is_delayed: bool,
    is_prepared: bool,
    /// The topic and the id of a dead letter's original.
    origin: (&'a str, &'a str),
}

impl<'a> SystemFields<'a> {
    /// Reads the properties, and passes on those of the user.
    fn read(stored: &'a StoredMessage, mut of_user: impl FnMut((&str, &str))) -> Self {
        let mut known = Self::default();
        for (name, value) in properties::iter(&stored.properties) {
            match name {
                properties::TAGS => known.tag = Some(value),
                properties::KEYS => known.keys = value,
                properties::SHARDING_KEY => known.message_group = Some(value),
                properties::TRACE_CONTEXT => {
                    known.trace_context = Some(value);
                    // The published clients show their applications only the user properties.
                    let is_w3c = value.split('-').map(str::len).eq([2, 32, 16, 2]);
                    if is_w3c && properties::get(&stored.properties, TRACEPARENT).is_none() {
                        of_user((TRACEPARENT, value));
                    }
                }
                properties::LITE_TOPIC => known.lite_topic = Some(value),
                properties::PRIORITY => known.priority = value.parse().ok(),
                properties::INNER_MULTI_QUEUE_OFFSET => known.lite_offset = value.parse().ok(),
                properties::BORN_HOST => known.born_host = value,
                properties::TRAN_MSG => known.is_prepared = value == "true",
                // Set by this sidecar, not by the user.
                properties::CHECK_IMMUNITY_TIME_IN_SECONDS
                    if stored.sys_flag & sys_flag::TRANSACTION != 0 => {}
                properties::TIMER_DELIVER_MS => {
                    known.is_delayed = true;
                    known.due_ms = value.parse().ok().or(known.due_ms);
                }
                // The due time computed by the broker. The producer's own value takes precedence.
                properties::TIMER_OUT_MS => {
                    known.is_delayed = true;
                    known.due_ms = known.due_ms.or(value.parse().ok());
                }
                properties::DELAY | properties::TIMER_DELAY_SEC | properties::TIMER_DELAY_MS => {
                    known.is_delayed = true
                }
                properties::DLQ_ORIGIN_TOPIC => known.origin.0 = value,
                properties::DLQ_ORIGIN_MESSAGE_ID => known.origin.1 = value,
                _ if is_reserved(name) => {}
                _ => of_user((name, value)),
            }
        }
        known
    }

    fn message_type(&self) -> MessageType {
        match self {
            Self { is_prepared: true, .. } => MessageType::Transaction,
            Self { is_delayed: true, .. } => MessageType::Delay,
            Self { message_group: Some(_), .. } => MessageType::Fifo,
            Self { priority: Some(_), .. } => MessageType::Priority,
            Self { lite_topic: Some(_), .. } => MessageType::Lite,
            _ => MessageType::Normal,
        }
    }

    fn write(&self, out: &mut Vec<u8>, stored: &StoredMessage, namespace: &str) {
        let texts = [
            (1, self.tag),
            (17, self.message_group),
            (18, self.trace_context),
            (21, self.lite_topic),
        ];
        for (tag, value) in texts {
            value.inspect(|value| text(out, tag, value));
        }
        self.keys.split(' ').filter(|key| !key.is_empty()).for_each(|key| text(out, 2, key));
        number(out, 6, self.message_type() as i32);
        match self.born_host {
            "" => text(out, 8, &stored.born_host.ip().to_string()),
            host => text(out, 8, host),
        }
        self.due_ms.inspect(|ms| time(out, 11, timestamp(*ms)));
        number(out, 14, self.lite_topic.and(self.lite_offset).unwrap_or(stored.queue_offset));
        let (topic, message_id) = self.origin;
        if !topic.is_empty() && !message_id.is_empty() {
            pair(out, 20, (&without_namespace(namespace, topic), message_id));
        }
        self.priority.inspect(|level| number(out, 22, *level));
    }
}

/// Returns the body and encoding to send to a client.
///
/// A body that cannot be decompressed is labelled gzip, the only label available. The client then
/// reports it as corrupt, so it is dead-lettered rather than lost.
fn readable(stored: &StoredMessage, message_id: &str, body_max: usize) -> (Bytes, Encoding) {
    if stored.sys_flag & sys_flag::COMPRESSED == 0 {
        return (stored.body.clone(), Encoding::Identity);
    }
    match decompress::decompressed(&stored.body, body_max) {
        Ok(Some(body)) => (body, Encoding::Identity),
        Ok(None) => (stored.body.clone(), Encoding::Gzip),
        Err(error) => {
            tracing::warn!(
                topic = stored.topic,
                message_id,
                %error,
                "cannot decompress a message body, delivering it unchanged"
            );
            (stored.body.clone(), Encoding::Gzip)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;
    use waybill_protocol::grpc::v2::{
        DeadLetterQueue, Digest, ReceiveMessageResponse, SystemProperties,
        receive_message_response::Content,
    };

    use super::*;
    use crate::grpc::convert::tests::stored;

    fn digest(language: &str, body: &[u8]) -> Digest {
        let mut out = Vec::new();
        BodyDigest::for_language(language).write(&mut out, body, None);
        Digest::decode(&out[..]).expect("a digest")
    }

    proptest! {
        #[test]
        fn digests_have_the_form_that_each_client_computes(body in any::<Vec<u8>>()) {
            let checksum = format!("{:X}", crc32fast::hash(&body));
            let crc = Digest { r#type: DigestType::Crc32.into(), checksum };
            prop_assert_eq!(digest("JAVA", &body), crc);
            let checksum = hex::encode_upper(Md5::digest(&body));
            let md5 = Digest { r#type: DigestType::Md5.into(), checksum };
            for language in ["PYTHON", "GOLANG", "CPP", "DOT_NET", "HTTP", ""] {
                prop_assert_eq!(&digest(language, &body), &md5);
            }
        }

        #[test]
        fn the_generated_decoder_reads_every_field(
            texts in prop::array::uniform7("[a-zé]{1,200}"),
            user in prop::collection::hash_map("[a-z]{1,9}", "[ -~]{0,200}", 0..4),
            (due_ms, offset, priority, queue_id) in any::<(i64, i64, i32, i32)>(),
            size in prop_oneof![0..300_usize, 15_000..17_000_usize],
        ) {
            let [tag, key, host, group, trace, lite, origin] = texts;
            let numbers = [due_ms, offset, priority.into()].map(|number| number.to_string());
            let origin_topic = format!("space%{origin}");
            let own = [
                (properties::TAGS, &tag),
                (properties::KEYS, &key),
                (properties::BORN_HOST, &host),
                (properties::SHARDING_KEY, &group),
                (properties::TRACE_CONTEXT, &trace),
                (properties::LITE_TOPIC, &lite),
                (properties::DLQ_ORIGIN_TOPIC, &origin_topic),
                (properties::DLQ_ORIGIN_MESSAGE_ID, &key),
                (properties::TIMER_DELIVER_MS, &numbers[0]),
                (properties::INNER_MULTI_QUEUE_OFFSET, &numbers[1]),
                (properties::PRIORITY, &numbers[2]),
            ];
            let all = own.into_iter().chain(user.iter().map(|(name, it)| (name.as_str(), it)));
            let mut popped = stored(&all.map(|(name, it)| (name, it.as_str())).collect::<Vec<_>>());
            (popped.message.queue_id, popped.message.body) = (queue_id, vec![7; size].into());
            popped.body_crc = crc32fast::hash(&popped.message.body);
            let topic = Resource { resource_namespace: "space".into(), name: "t".into() };
            let mut out = Vec::new();
            let mut writer = MessageWriter::new(topic.clone(), BodyDigest::Crc32, 0);
            let body = writer.response(&mut out, &popped);
            out.extend(body);

            let system = SystemProperties {
                tag: Some(tag),
                keys: vec![key.clone()],
                message_id: popped.message_id,
                body_digest: Some(digest("JAVA", &popped.message.body)),
                body_encoding: Encoding::Identity.into(),
                message_type: MessageType::Delay.into(),
                born_timestamp: Some(timestamp(popped.message.born_timestamp)),
                born_host: host,
                store_timestamp: Some(timestamp(popped.message.store_timestamp)),
                store_host: popped.message.store_host.to_string(),
                delivery_timestamp: Some(timestamp(due_ms)),
                receipt_handle: Some(popped.handle.to_string()),
                queue_id,
                queue_offset: Some(offset),
                delivery_attempt: Some(popped.message.reconsume_times + 1),
                message_group: Some(group),
                trace_context: Some(trace),
                dead_letter_queue: Some(DeadLetterQueue { topic: origin, message_id: key }),
                lite_topic: Some(lite),
                priority: Some(priority),
                ..SystemProperties::default()
            };
            let message = Message {
                topic: Some(topic),
                user_properties: user,
                system_properties: Some(system),
                body: popped.message.body,
            };
            let wanted = ReceiveMessageResponse { content: Some(Content::Message(message)) };
            prop_assert_eq!(ReceiveMessageResponse::decode(&out[..]), Ok(wanted));
        }

        #[test]
        fn garbled_properties_give_a_readable_message(
            raw in "(TAGS|KEYS|PRIORITY|TIMER_OUT_MS|\\x01|\\x02|.){0,40}",
        ) {
            let mut popped = stored(&[]);
            popped.message.properties = raw;
            let message = MessageWriter::default().message(&popped.message, "ID");
            prop_assert_eq!(message.body, popped.message.body);
        }
    }

    #[test]
    fn the_crc_of_nothing_is_one_digit() {
        assert_eq!(digest("JAVA", b"").checksum, "0");
    }

    #[test]
    fn the_last_of_repeated_properties_counts() {
        let popped = stored(&[("KEYS", "a"), ("u", "1"), ("KEYS", "b"), ("u", "2")]);
        let message = MessageWriter::default().message(&popped.message, "ID");
        assert_eq!(message.user_properties, HashMap::from([("u".into(), "2".into())]));
        assert_eq!(message.system_properties.expect("system properties").keys, ["b"]);
    }
}
