//! What a job gets of its message.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use waybill_protocol::grpc::v2;
use waybill_protocol::job::{CHECKPOINT, DELIVERY, TRACEPARENT, TRACESTATE};

use crate::client::{Delivery, PushConsumer};

/// Limits a decompressed body, which a producer could make fill all memory.
const BODY_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Returns the body as its producer wrote it. Clients compress large bodies.
fn body(message: &v2::Message) -> io::Result<Bytes> {
    let encoding = message.system_properties.as_ref().map(|system| system.body_encoding());
    if encoding != Some(v2::Encoding::Gzip) {
        return Ok(message.body.clone());
    }
    let mut body = Vec::new();
    MultiGzDecoder::new(&message.body[..]).take(BODY_BYTES_MAX + 1).read_to_end(&mut body)?;
    if body.len() as u64 > BODY_BYTES_MAX {
        return Err(io::Error::other("it is larger than 256 MiB"));
    }
    Ok(body.into())
}

/// A job, for a program or a handler.
#[derive(Default)]
pub(super) struct Input {
    pub(super) topic: Arc<str>,
    pub(super) group: Arc<str>,
    /// Names the delivery in the job's own calls.
    pub(super) token: String,
    /// Empty if no earlier delivery has stored one.
    pub(super) checkpoint: String,
    pub(super) is_last_attempt: bool,
    pub(super) system: v2::SystemProperties,
    /// Those of the producer.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) body: Bytes,
}

impl Input {
    /// Fails if the body cannot be decompressed.
    pub(super) fn new(
        consumer: &PushConsumer,
        delivery: &Delivery,
        message: v2::Message,
    ) -> io::Result<Self> {
        let body = body(&message)?;
        let mut properties: BTreeMap<_, _> = message.user_properties.into_iter().collect();
        properties.remove(DELIVERY);
        Ok(Self {
            topic: Arc::clone(&delivery.topic),
            group: Arc::clone(consumer.group()),
            token: consumer.token(delivery),
            is_last_attempt: consumer.is_last_attempt(delivery),
            checkpoint: properties.remove(CHECKPOINT).unwrap_or_default(),
            system: message.system_properties.unwrap_or_default(),
            properties,
            body,
        })
    }

    pub(super) fn properties_json(&self) -> String {
        serde_json::to_string(&self.properties).unwrap_or_default()
    }

    /// Returns the names and values of the job's W3C trace context, if it has one.
    pub(super) fn trace(&self) -> Option<[(&'static str, &str); 2]> {
        let is_printable = |text: &&String| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let parent = self.properties.get(TRACEPARENT).or(self.system.trace_context.as_ref());
        let parent = parent.filter(is_printable).filter(|parent| !parent.is_empty())?;
        let state = self.properties.get(TRACESTATE).filter(is_printable);
        Some([(TRACEPARENT, parent), (TRACESTATE, state.map_or("", String::as_str))])
    }

    /// Returns the variables of a program. Absent fields are empty, so none is inherited.
    pub(super) fn environment(&self) -> Vec<(String, String)> {
        let Self { system, properties, .. } = self;
        let fields = [
            ("TOPIC", self.topic.to_string()),
            ("GROUP", self.group.to_string()),
            ("DELIVERY", self.token.clone()),
            ("CHECKPOINT", self.checkpoint.clone()),
            ("MESSAGE_ID", system.message_id.clone()),
            ("ATTEMPT", system.delivery_attempt().to_string()),
            ("LAST_ATTEMPT", if self.is_last_attempt { "true" } else { "" }.to_owned()),
            ("TAG", system.tag().to_owned()),
            ("KEYS", system.keys.join(" ")),
            ("MESSAGE_GROUP", system.message_group().to_owned()),
            ("PROPERTIES", self.properties_json()),
        ];
        let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value));
        let singly = properties.iter().map(|(name, value)| {
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_ascii_uppercase();
            (format!("PROPERTY_{name}"), value.clone())
        });
        // The environment cannot carry a NUL.
        let variable = |(name, value): (String, String)| {
            (format!("WAYBILL_{name}"), value.replace('\0', "\u{fffd}"))
        };
        let trace = self.trace().into_iter().flatten();
        let trace = trace.map(|(name, value)| (name.to_ascii_uppercase(), value.to_owned()));
        fields.chain(singly).map(variable).chain(trace).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn compressed_bodies_are_restored_or_rejected() {
        let gzip = |body: Vec<u8>| v2::Message {
            body: body.into(),
            system_properties: Some(v2::SystemProperties {
                body_encoding: v2::Encoding::Gzip.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(b"a job").expect("written");
        assert_eq!(body(&gzip(encoder.finish().expect("whole"))).expect("valid"), "a job");
        assert!(body(&gzip(b"this is not gzip".to_vec())).is_err());
    }

    #[test]
    fn any_property_fits_into_the_environment() {
        let properties = [("a=ü-b".to_owned(), "x\0y".to_owned())].into();
        let input = Input { properties, ..Default::default() };
        let variables: BTreeMap<_, _> = input.environment().into_iter().collect();
        assert_eq!(variables["WAYBILL_PROPERTY_A___B"], "x\u{fffd}y");
        assert_eq!(variables["WAYBILL_PROPERTIES"], r#"{"a=ü-b":"x\u0000y"}"#);
    }
}
