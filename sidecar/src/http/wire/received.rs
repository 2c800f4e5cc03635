//! Writes a received message exactly as its `Serialize` does, in a fraction of the time.
//!
//! serde_json examines every byte of every name and text by itself.

use serde::Serialize;

use super::ReceivedMessage;

/// The bytes that are examined at once.
const BLOCK: usize = 32;

impl ReceivedMessage {
    /// Appends the message as a JSON object. Its body is passed, so that it needs no copy.
    pub(crate) fn write_json(&self, body: Option<&str>, out: &mut Vec<u8>) {
        let Self {
            message_id,
            topic,
            body: _,
            body_base64,
            body_error,
            tag,
            keys,
            properties,
            message_group,
            priority,
            lite_topic,
            traceparent,
            born_timestamp,
            store_timestamp,
            receipt_handle,
            delivery,
            delivery_attempt,
            last_attempt,
            invisible_until,
            checkpoint,
        } = self;
        out.extend_from_slice(b"{\"messageId\":");
        write_text(out, message_id);
        let mut fields = Fields(out);
        fields.text("topic", Some(topic));
        fields.text("body", body);
        fields.text("bodyBase64", body_base64.as_deref());
        fields.text("bodyError", body_error.as_deref());
        fields.text("tag", tag.as_deref());
        fields.value("keys", keys);
        fields.value("properties", properties);
        fields.text("messageGroup", message_group.as_deref());
        if let Some(priority) = priority {
            fields.value("priority", priority);
        }
        fields.text("liteTopic", lite_topic.as_deref());
        fields.text("traceparent", traceparent.as_deref());
        fields.value("bornTimestamp", born_timestamp);
        fields.value("storeTimestamp", store_timestamp);
        fields.text("receiptHandle", Some(receipt_handle));
        fields.text("delivery", delivery.as_deref());
        fields.value("deliveryAttempt", delivery_attempt);
        if let Some(last_attempt) = last_attempt {
            fields.value("lastAttempt", last_attempt);
        }
        fields.value("invisibleUntil", invisible_until);
        fields.text("checkpoint", checkpoint.as_deref());
        out.push(b'}');
    }
}

/// The fields of an object that follow its first. Their names need no escaping.
struct Fields<'a>(&'a mut Vec<u8>);

impl Fields<'_> {
    #[inline]
    fn name(&mut self, name: &str) {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
    }

    #[inline]
    fn text(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.name(name);
            write_text(self.0, text);
        }
    }

    #[inline]
    fn value(&mut self, name: &str, value: &impl Serialize) {
        self.name(name);
        // A vector always has room.
        let _written = serde_json::to_writer(&mut *self.0, value);
    }
}

fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

fn write_text(out: &mut Vec<u8>, text: &str) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    if is_plain(text.as_bytes()) {
        out.extend_from_slice(text.as_bytes());
    } else {
        let (blocks, rest) = text.as_bytes().as_chunks::<BLOCK>();
        for block in blocks {
            if is_plain(block) { out.extend_from_slice(block) } else { write_escaped(out, block) }
        }
        write_escaped(out, rest);
    }
    out.push(b'"');
}

/// Without an early exit, this becomes vector instructions.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |found, byte| found | u8::from(needs_escape(*byte))) == 0
}

fn write_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for &byte in bytes {
        match byte {
            _ if !needs_escape(byte) => out.push(byte),
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0c => out.extend_from_slice(b"\\f"),
            control => {
                let digit = |n: u8| if n < 10 { b'0' + n } else { b'a' + n - 10 };
                out.extend_from_slice(b"\\u00");
                out.extend_from_slice(&[digit(control >> 4), digit(control & 0xf)]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_like_serde(message: &ReceivedMessage) {
        let mut written = Vec::new();
        message.write_json(message.body.as_deref(), &mut written);
        assert_eq!(String::from_utf8(written).unwrap(), serde_json::to_string(message).unwrap());
    }

    #[test]
    fn every_character_is_escaped_at_every_position() {
        for letter in ('\0'..='\u{a0}').chain(['€', '𝄞']) {
            for before in 0..=BLOCK + 1 {
                let body = Some(format!("{}{letter}", "x".repeat(before)).repeat(3));
                assert_like_serde(&ReceivedMessage { body, ..ReceivedMessage::default() });
            }
        }
    }

    #[test]
    fn every_field_is_written() {
        let text = |number: u8| format!("\"{number}");
        assert_like_serde(&ReceivedMessage::default());
        assert_like_serde(&ReceivedMessage {
            message_id: text(1),
            topic: text(2),
            body: Some(text(3)),
            body_base64: Some(text(4)),
            body_error: Some(text(5)),
            tag: Some(text(6)),
            keys: vec![text(7), text(8)],
            properties: [(text(9), text(10))].into(),
            message_group: Some(text(11)),
            priority: Some(12),
            lite_topic: Some(text(13)),
            traceparent: Some(text(14)),
            born_timestamp: -15,
            store_timestamp: 16,
            receipt_handle: text(17),
            delivery: Some(text(18)),
            delivery_attempt: 19,
            last_attempt: Some(true),
            invisible_until: 20,
            checkpoint: Some(text(21)),
        });
    }
}
