//! Postings, and those that a message has. Pure. The hashes are stored and must never change.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use waybill_protocol::internal::facets;
use waybill_protocol::message::{peek_properties, properties};

/// Message id → position. Ids are looked up without a topic.
pub(crate) const ID: u32 = 0;
/// Topic and key → position.
pub(crate) const KEY: u32 = 1;
/// Topic and deduplication key → position.
pub(crate) const DEDUPLICATION: u32 = 2;
/// Position of a message that was parked → the topic and queue that it joined.
pub(crate) const LINKED_QUEUE: u32 = 3;
/// Position of a message that was parked → its offset there.
pub(crate) const LINKED_OFFSET: u32 = 4;
/// From here on, each scope is one property in one queue: value of the property → offset.
pub(super) const FIRST_PROPERTY: u32 = 16;

/// A message with more keys gets a single posting under [`MANY_KEYS`], which bounds its cost.
const KEYS_MAX: usize = 1_024;
/// Every search by key also reads this one. No key has a space.
pub(crate) const MANY_KEYS: &str = " ";
/// The bits that ids and keys do without. A collision only costs the read of a message.
pub(crate) const SPARED_BITS: u32 = 16;

/// One entry of the index. Its scope gives `key` and `value` their meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Posting {
    pub(super) scope: u32,
    pub(super) key: u64,
    pub(super) value: u64,
}

/// The hash of a property's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Hashes a value. A message without the property has the value `""`.
    #[must_use]
    pub fn of(key: &str) -> Self {
        Self(hash(0, key))
    }
}

fn hash(topic: u32, text: &str) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(topic.into(), 0);
    hasher.write(text.as_bytes());
    hasher.finish()
}

pub(crate) fn id_hash(id: &str) -> u64 {
    hash(0, id) >> SPARED_BITS
}

pub(crate) fn key_hash(topic: u32, key: &str) -> u64 {
    hash(topic, key) >> SPARED_BITS
}

pub(crate) fn deduplication_hash(topic: u32, key: &str) -> u64 {
    hash(topic, key)
}

/// Returns the raw properties of a payload, which are empty if it is not a message.
pub(crate) fn properties_of(payload: &[u8]) -> &str {
    peek_properties(payload).unwrap_or_default()
}

/// Returns the posting of a message for one property of its queue.
pub(crate) fn of_property(scope: u32, property: &str, raw: &str, offset: u64) -> Posting {
    let KeyHash(key) = KeyHash::of(&facets::value(raw, property));
    Posting { scope, key, value: offset }
}

/// Passes on the postings that every message gets.
pub(crate) fn of_message(topic: u32, position: u64, raw: &str, mut add: impl FnMut(Posting)) {
    const NAMES: [&str; 3] = [properties::UNIQ_KEY, properties::KEYS, properties::DEDUP_KEY];
    let mut values = [""; NAMES.len()];
    // One pass, because every send pays for it.
    let mut start = 0;
    while let Some(rest) = raw.get(start..).filter(|rest| !rest.is_empty()) {
        let end = memchr::memchr(properties::PROPERTY_SEPARATOR as u8, rest.as_bytes());
        let property = end.and_then(|end| rest.get(..end)).unwrap_or(rest);
        start += property.len() + 1;
        for (name, value) in NAMES.iter().zip(&mut values) {
            if property.as_bytes().get(name.len()) == Some(&1) && property.starts_with(name) {
                *value = property.get(name.len() + 1..).unwrap_or_default();
            }
        }
    }
    let [id, keys, deduplication] = values;
    let mut add = |scope, key| add(Posting { scope, key, value: position });
    if !id.is_empty() {
        add(ID, id_hash(id));
    }
    if !deduplication.is_empty() {
        add(DEDUPLICATION, deduplication_hash(topic, deduplication));
    }
    let each = || keys.split(' ').filter(|key| !key.is_empty());
    if keys.len() > KEYS_MAX && each().count() > KEYS_MAX {
        add(KEY, key_hash(topic, MANY_KEYS));
    } else if !keys.is_empty() {
        each().for_each(|key| add(KEY, key_hash(topic, key)));
    }
}
