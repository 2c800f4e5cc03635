//! Converts messages between their gRPC and stored forms.

mod delivered;
mod fields;

use prost_types::Timestamp;
use waybill_protocol::grpc::v2::{Encoding, Message, MessageType};

pub(super) use self::delivered::{BodyDigest, MessageWriter};
use super::validate::duration_ms;
use crate::messaging::{NewMessage, Problem};

/// The digest is ignored, as in Apache's proxy: consumers get one computed from the stored body.
/// The declared type matters only for transactions, and for a priority beside a delay.
impl From<Message> for NewMessage {
    fn from(message: Message) -> Self {
        let topic = message.topic.map(|topic| topic.name).unwrap_or_default();
        let Some(system) = message.system_properties else {
            let malformed = Some(Box::new(Problem::NoSystemProperties));
            return Self { topic, body: message.body, malformed, ..Self::default() };
        };
        let encoding = Encoding::try_from(system.body_encoding);
        Self {
            topic,
            body: message.body,
            user_properties: message.user_properties,
            is_compressed: encoding == Ok(Encoding::Gzip),
            is_half: system.message_type() == MessageType::Transaction,
            message_id: system.message_id,
            tag: system.tag.unwrap_or_default(),
            keys: system.keys,
            message_group: system.message_group.unwrap_or_default(),
            lite_topic: system.lite_topic.unwrap_or_default(),
            priority: system.priority,
            may_ignore_priority: system.message_type != i32::from(MessageType::Priority),
            due_ms: system.delivery_timestamp.map(epoch_ms),
            may_wait_long: false,
            is_once: false,
            needs_key_check: false,
            is_repeatable: false,
            recovery_ms: system.orphaned_transaction_recovery_duration.map(recovery_ms),
            delivery_attempt: system.delivery_attempt.unwrap_or_default(),
            born_ms: system.born_timestamp.map_or(0, epoch_ms),
            born_host: system.born_host,
            trace_context: system.trace_context.unwrap_or_default(),
            malformed: encoding.err().map(|_| Problem::BodyEncoding(system.body_encoding).into()),
        }
    }
}

/// Keeps even the smallest fraction of a second, because the stored form rounds up.
fn recovery_ms(duration: prost_types::Duration) -> i64 {
    duration_ms(&duration).saturating_add((1..1_000_000).contains(&duration.nanos).into())
}

fn epoch_ms(at: Timestamp) -> i64 {
    at.seconds.saturating_mul(1_000).saturating_add(i64::from(at.nanos / 1_000_000))
}

/// Converts milliseconds since the epoch to a timestamp.
#[must_use]
pub(super) fn timestamp(ms: i64) -> Timestamp {
    let nanos = i32::try_from(ms.rem_euclid(1_000)).unwrap_or_default() * 1_000_000;
    Timestamp { seconds: ms.div_euclid(1_000), nanos }
}

#[cfg(test)]
mod tests {
    use md5::{Digest as _, Md5};
    use prost::Message as _;
    use waybill_protocol::grpc::v2::{
        DeadLetterQueue, DigestType, ReceiveMessageResponse, Resource, SystemProperties,
        receive_message_response::Content,
    };
    use waybill_protocol::message::{StoredMessage, properties, sys_flag};

    use super::*;
    use crate::backend::{OutgoingMessage, PoppedMessage};

    fn outgoing(
        message: Message,
        peer: Option<std::net::IpAddr>,
    ) -> Result<OutgoingMessage, Problem> {
        NewMessage::from(message).take_outgoing(peer.map(|peer| peer.to_string()).as_deref())
    }

    fn new_message(system: &SystemProperties) -> NewMessage {
        Message { system_properties: Some(system.clone()), ..Message::default() }.into()
    }

    fn born_ms(system: &SystemProperties, now_ms: i64) -> i64 {
        new_message(system).born_ms_or(now_ms)
    }

    fn incoming(popped: PoppedMessage, body_max: usize) -> Message {
        let (topic, mut out) = (Resource { name: "t".into(), ..Resource::default() }, Vec::new());
        let body = MessageWriter::new(topic, BodyDigest::Md5, body_max).response(&mut out, &popped);
        out.extend(body);
        match ReceiveMessageResponse::decode(&out[..]).expect("a response").content {
            Some(Content::Message(message)) => message,
            other => panic!("no message: {other:?}"),
        }
    }

    pub(super) fn stored(pairs: &[(&str, &str)]) -> PoppedMessage {
        let message = StoredMessage {
            topic: "t".into(),
            queue_id: 2,
            flag: 0,
            queue_offset: 7,
            physical_offset: 42,
            sys_flag: 0,
            born_timestamp: 1_700_000_000_123,
            born_host: "10.0.0.1:5000".parse().expect("an address"),
            store_timestamp: 1_700_000_000_456,
            store_host: "10.0.0.2:10911".parse().expect("an address"),
            reconsume_times: 2,
            prepared_transaction_offset: 0,
            body: "hello".into(),
            properties: properties::encode(pairs.iter().copied()).expect("properties"),
        };
        let handle = "7 1700000000000 60000 0 0 broker-a 2 7 42".parse().expect("a handle");
        let body_crc = crc32fast::hash(&message.body);
        PoppedMessage { message, body_crc, handle, message_id: "ID".into() }
    }

    fn system(pairs: &[(&str, &str)]) -> SystemProperties {
        incoming(stored(pairs), 5).system_properties.expect("system properties")
    }

    #[test]
    fn a_message_comes_back_as_it_was_sent() {
        let system = SystemProperties {
            tag: Some("T".into()),
            keys: vec!["k1".into(), String::new(), "k 2".into()],
            message_id: "ID".into(),
            born_host: "host-1".into(),
            message_group: Some("g".into()),
            trace_context: Some("00-abc".into()),
            ..Default::default()
        };
        let user_properties = [("größe", "中=1"), ("a/b", "")];
        let sent = Message {
            topic: Some(Resource { resource_namespace: String::new(), name: "t".into() }),
            user_properties: user_properties
                .iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect(),
            system_properties: Some(system),
            body: "hello".into(),
        };
        let out = outgoing(sent, Some([10, 0, 0, 9].into())).expect("the message is valid");
        let mut popped = stored(&[]);
        popped.message.properties = out.properties;
        let got = incoming(popped, 5);
        assert_eq!(got.topic.map(|topic| topic.name), Some("t".into()));
        assert_eq!(
            got.user_properties,
            [("größe", "中=1"), ("a/b", "")].map(|(k, v)| (k.into(), v.into())).into()
        );
        let system = got.system_properties.expect("system properties");
        assert_eq!(system.tag(), "T");
        assert_eq!(system.keys, ["k1", "k", "2"], "keys are stored joined by spaces");
        assert_eq!(system.message_id, "ID");
        assert_eq!(system.born_host, "host-1");
        assert_eq!(system.message_group(), "g");
        assert_eq!(system.trace_context(), "00-abc");
        assert_eq!(system.message_type(), MessageType::Fifo);
    }

    #[test]
    fn broker_assigned_fields_are_converted() {
        let system = system(&[]);
        assert_eq!(system.message_id, "ID");
        let digest = system.body_digest.clone().expect("a digest");
        assert_eq!(
            (digest.r#type(), digest.checksum.as_str()),
            (DigestType::Md5, "5D41402ABC4B2A76B9719D911017C592")
        );
        assert_eq!(system.body_encoding(), Encoding::Identity);
        assert_eq!(system.message_type(), MessageType::Normal);
        assert_eq!(
            system.born_timestamp,
            Some(Timestamp { seconds: 1_700_000_000, nanos: 123_000_000 })
        );
        assert_eq!(
            system.store_timestamp,
            Some(Timestamp { seconds: 1_700_000_000, nanos: 456_000_000 })
        );
        assert_eq!(system.born_host, "10.0.0.1");
        assert_eq!(system.store_host, "10.0.0.2:10911");
        assert_eq!(system.receipt_handle(), "7 1700000000000 60000 0 0 broker-a 2 7 42");
        assert_eq!((system.queue_id, system.queue_offset()), (2, 7));
        assert_eq!(system.delivery_attempt(), 3);
        assert_eq!(system.invisible_duration, None);
    }

    #[test]
    fn types_and_times() {
        let delay = system(&[("TIMER_DELIVER_MS", "1700000000000")]);
        assert_eq!(delay.message_type(), MessageType::Delay);
        assert_eq!(delay.delivery_timestamp, Some(Timestamp { seconds: 1_700_000_000, nanos: 0 }));
        let odd = system(&[("TIMER_DELIVER_MS", "soon")]);
        assert_eq!((odd.message_type(), odd.delivery_timestamp), (MessageType::Delay, None));
        assert_eq!(system(&[("DELAY", "3")]).message_type(), MessageType::Delay);
        for order in [[0, 1], [1, 0]] {
            let both = [("TIMER_OUT_MS", "1700000001000"), ("TIMER_DELIVER_MS", "1700000000500")];
            let declared = system(&order.map(|at| both[at])).delivery_timestamp;
            assert_eq!(
                declared,
                Some(Timestamp { seconds: 1_700_000_000, nanos: 500_000_000 }),
                "as the producer set it"
            );
        }
        let relative = system(&[("TIMER_DELAY_SEC", "5"), ("TIMER_OUT_MS", "1700000001000")]);
        assert_eq!(relative.message_type(), MessageType::Delay);
        assert_eq!(
            relative.delivery_timestamp,
            Some(Timestamp { seconds: 1_700_000_001, nanos: 0 })
        );
        assert_eq!(
            system(&[("TRAN_MSG", "true"), ("DELAY", "3")]).message_type(),
            MessageType::Transaction
        );
        assert_eq!(system(&[("TRAN_MSG", "false")]).message_type(), MessageType::Normal);
    }

    #[test]
    fn dead_letters_report_where_they_come_from() {
        let dead =
            system(&[("DLQ_ORIGIN_TOPIC", "t"), ("DLQ_ORIGIN_MESSAGE_ID", "M")]).dead_letter_queue;
        assert_eq!(dead, Some(DeadLetterQueue { topic: "t".into(), message_id: "M".into() }));
        assert_eq!(system(&[("DLQ_ORIGIN_TOPIC", "t")]).dead_letter_queue, None);
    }

    #[test]
    fn gzip_is_labelled_and_left_alone_and_what_clients_cannot_read_is_decompressed() {
        let gzip = SystemProperties { body_encoding: Encoding::Gzip.into(), ..Default::default() };
        assert_eq!(new_message(&gzip).sys_flag(), sys_flag::COMPRESSED);
        let gzip = "1f8b0800000000000003cb48cdc9c9070086a6103605000000";
        let zlib = "785ecb48cdc9c90700062c0215";
        let got = |flag: i32, digits: &str, body_max: usize| {
            let mut popped = stored(&[]);
            popped.message.sys_flag = flag;
            popped.message.body = hex::decode(digits).expect("digits").into();
            let got = incoming(popped, body_max);
            let system = got.system_properties.expect("system properties");
            assert_eq!(
                system.body_digest.clone().map(|digest| digest.checksum),
                Some(hex::encode_upper(Md5::digest(&got.body))),
                "the digest covers the transmitted bytes"
            );
            (hex::encode(&got.body), system.body_encoding())
        };
        let hello = hex::encode("hello");
        assert_eq!(got(sys_flag::COMPRESSED, gzip, 5), (gzip.to_owned(), Encoding::Gzip));
        for flag in [sys_flag::COMPRESSED | sys_flag::COMPRESSION_ZLIB, sys_flag::COMPRESSED] {
            assert_eq!(
                got(flag, zlib, 5),
                (hello.clone(), Encoding::Identity),
                "new and old producers"
            );
        }
        assert_eq!(
            got(sys_flag::COMPRESSED, zlib, 4),
            (zlib.to_owned(), Encoding::Gzip),
            "too large"
        );
        assert_eq!(
            got(sys_flag::COMPRESSED, &hello, 5),
            (hello.clone(), Encoding::Gzip),
            "in no format"
        );
        assert_eq!(
            got(0, zlib, 5),
            (zlib.to_owned(), Encoding::Identity),
            "the body is not flagged as compressed"
        );
    }

    #[test]
    fn strange_numbers_do_no_harm() {
        let mut popped = stored(&[]);
        popped.message.reconsume_times = i32::MAX;
        popped.message.born_timestamp = i64::MIN;
        popped.message.store_timestamp = i64::MAX;
        let system = incoming(popped, 5).system_properties.expect("system properties");
        assert_eq!(system.delivery_attempt(), i32::MAX);
        assert!(system.born_timestamp.is_some_and(|at| at.nanos >= 0));
        assert_eq!(
            born_ms(
                &SystemProperties { born_timestamp: Some(timestamp(-5)), ..Default::default() },
                9
            ),
            9
        );
        assert_eq!(
            born_ms(
                &SystemProperties { born_timestamp: Some(timestamp(5)), ..Default::default() },
                9
            ),
            5
        );
        assert_eq!(born_ms(&SystemProperties::default(), 9), 9);
    }

    #[test]
    fn properties_must_fit_into_sixteen_bits() {
        let with = |bytes: usize| {
            let system =
                SystemProperties { trace_context: Some("x".repeat(bytes)), ..Default::default() };
            outgoing(Message { system_properties: Some(system), ..Default::default() }, None)
        };
        assert!(with(32_000).is_ok());
        assert_eq!(with(33_000).map(|out| out.properties.len()), Err(Problem::PropertiesTooLarge));
    }
}
