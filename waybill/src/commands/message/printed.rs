//! Stored messages as the commands print them.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_ops::text::printable;
use waybill_protocol::message::{StoredMessage, properties};

use crate::body::Body;
use crate::output::field;
use crate::timestamp;

/// A message as it is printed. Times in milliseconds since 1970.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Message {
    message_id: String,
    topic: String,
    queue_id: i32,
    /// -1 for a message that is still delayed.
    offset: i64,
    born_timestamp: i64,
    store_timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
    keys: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lite_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i32>,
    properties: BTreeMap<String, String>,
    #[serde(flatten)]
    body: Body,
}

impl From<StoredMessage> for Message {
    fn from(message: StoredMessage) -> Self {
        let property = |name| properties::get(&message.properties, name);
        let user = properties::iter(&message.properties)
            .filter(|(name, _)| !properties::is_reserved(name));
        Self {
            message_id: property(properties::UNIQ_KEY).unwrap_or_default().to_owned(),
            topic: message.topic.clone(),
            queue_id: message.queue_id,
            offset: if message.queue_offset == i64::MAX { -1 } else { message.queue_offset },
            born_timestamp: message.born_timestamp,
            store_timestamp: message.store_timestamp,
            tag: property(properties::TAGS).map(str::to_owned),
            keys: property(properties::KEYS)
                .unwrap_or_default()
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
            message_group: property(properties::SHARDING_KEY).map(str::to_owned),
            lite_topic: property(properties::LITE_TOPIC).map(str::to_owned),
            priority: property(properties::PRIORITY).and_then(|text| text.parse().ok()),
            properties: user.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: Body::from(&message.body[..]),
        }
    }
}

impl Message {
    pub(super) fn text(&self) -> String {
        let offset = match self.offset {
            -1 => "delayed, no offset yet".to_owned(),
            offset => format!("offset {offset}"),
        };
        [
            format!("message {}\n", printable(&self.message_id)),
            field("at", &format!("queue {}, {offset}", self.queue_id)),
            self.lite_topic.as_deref().map(|name| field("lite", name)).unwrap_or_default(),
            self.priority.map(|it| field("priority", &it.to_string())).unwrap_or_default(),
            field("born", &timestamp::text(self.born_timestamp)),
            field("stored", &timestamp::text(self.store_timestamp)),
            content(self.tag.as_deref(), &self.keys, &self.properties, &self.body),
        ]
        .concat()
    }
}

/// Formats messages with their number.
pub(super) fn text(messages: &[Message]) -> String {
    let all: String = messages.iter().map(Message::text).collect();
    match messages.len() {
        0 => "no message\n".to_owned(),
        1 => all,
        count => format!("{all}{count} messages\n"),
    }
}

/// Formats the parts of a message that its producer wrote.
pub(super) fn content(
    tag: Option<&str>,
    keys: &[String],
    properties: &BTreeMap<String, String>,
    body: &Body,
) -> String {
    let mut out = tag.map(|tag| field("tag", tag)).unwrap_or_default();
    if !keys.is_empty() {
        out += &field("keys", &keys.join(", "));
    }
    for (key, value) in properties {
        out += &field("property", &format!("{key}={value}"));
    }
    out + &field("body", &body.text())
}
