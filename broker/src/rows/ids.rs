//! The chosen ids of jobs whose results were dropped for space, as messages of [`IDS_TOPIC`].
//!
//! | Part of a message | Content |
//! |---|---|
//! | tag | the id of the result topic, in decimal digits |
//! | keys | the [`key`] of each job |
//! | property `WAYBILL_SALT` | the salt of the keys if the message has moved here; otherwise the tag is the salt |
//! | body | the jobs' tags in the same order, as a JSON array of texts and nulls |
//! | store time | that of the newest of the results |
//!
//! They are messages and no rows, because every truncation writes all rows again, but a pinned
//! message only when its own segment goes. Versions that do not know the topic let them age.

use std::hash::Hasher;

use bytes::Bytes;
use siphasher::sip128::{Hasher128, SipHasher13};
use waybill_protocol::message::{StoredMessage, properties};

/// No client can read or write it.
pub(crate) const IDS_TOPIC: &str = "rmq_sys_WAYBILL_IDS";

const SALT: &str = "WAYBILL_SALT";

/// The most ids of a message. The store indexes up to 1,024 keys, and properties have 32 KiB.
const IDS_MAX: usize = 512;
/// The size of its tags at which a message takes no further id.
const TAG_BYTES_MAX: usize = 8 * 1024;

/// Returns the key for a job's id, so wide that no two have the same.
///
/// The salt is the id of the result topic at the broker that has first stored the key.
pub(crate) fn key(salt: u32, id: &str) -> String {
    let mut hasher = SipHasher13::new_with_keys(2, 0);
    hasher.write(&salt.to_be_bytes());
    hasher.write(id.as_bytes());
    format!("{:032x}", hasher.finish128().as_u128())
}

/// Returns the salt of a message that has moved before.
pub(crate) fn salt_of(message: &StoredMessage) -> Option<u32> {
    properties::get(&message.properties, SALT)?.parse().ok()
}

/// Returns the properties of the copy of another broker's message.
pub(crate) fn moved_properties(message: &StoredMessage, result_topic: u32, salt: u32) -> String {
    let mut raw = String::new();
    let keys = properties::get(&message.properties, properties::KEYS).unwrap_or_default();
    properties::add(&mut raw, properties::TAGS, &result_topic.to_string());
    properties::add(&mut raw, properties::KEYS, keys);
    properties::add(&mut raw, SALT, &salt.to_string());
    raw
}

/// The contents of one message.
#[derive(Debug, Default)]
pub(crate) struct RememberedIds {
    keys: Vec<String>,
    tags: Vec<Option<String>>,
    tag_bytes: usize,
    pub(crate) newest_ms: i64,
}

impl RememberedIds {
    pub(crate) fn add(&mut self, key: String, tag: Option<&str>, ended_ms: i64) {
        self.keys.push(key);
        self.tags.push(tag.map(str::to_owned));
        self.tag_bytes += tag.map_or(0, str::len);
        self.newest_ms = self.newest_ms.max(ended_ms);
    }

    pub(crate) fn count(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.keys.len() >= IDS_MAX || self.tag_bytes >= TAG_BYTES_MAX
    }

    pub(crate) fn properties(&self, result_topic: u32) -> String {
        let mut raw = String::new();
        properties::add(&mut raw, properties::TAGS, &result_topic.to_string());
        properties::add(&mut raw, properties::KEYS, &self.keys.join(" "));
        raw
    }

    pub(crate) fn body(&self) -> Bytes {
        serde_json::to_vec(&self.tags).unwrap_or_default().into()
    }
}

/// A job of which only the id is left.
pub(crate) struct RememberedJob {
    pub(crate) tag: Option<String>,
}

/// Returns the job with this key, if the message has it.
pub(crate) fn find(message: &StoredMessage, result_topic: u32, key: &str) -> Option<RememberedJob> {
    // Another queue may have had the same salt at another broker.
    if properties::get(&message.properties, properties::TAGS)? != result_topic.to_string() {
        return None;
    }
    let keys = properties::get(&message.properties, properties::KEYS)?;
    let index = keys.split(' ').position(|stored| stored == key)?;
    let tags: Vec<Option<String>> = serde_json::from_slice(&message.body).unwrap_or_default();
    Some(RememberedJob { tag: tags.into_iter().nth(index).flatten() })
}
