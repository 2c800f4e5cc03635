//! The unique keys that other brokers had taken when they stopped. Pure.
//!
//! While such a broker is away, a send with one of its keys is rejected. Calling it a repeat could
//! swallow work, because that job may expire meanwhile, or never return.

use std::collections::{BTreeMap, BTreeSet};

/// The most keys of one broker, which fit into one request.
pub(crate) const KEYS_MAX: usize = 20_000;
const BROKERS_MAX: usize = 16;
/// A broker that is away for longer may be lost, and must not block its keys for good.
const ABSENCE_MS_MAX: i64 = 600_000;

/// Digests in hexadecimal, by topic.
pub(crate) type TakenKeys = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, Default)]
pub(crate) struct AbsentKeys {
    /// With the time until which they count.
    by_broker: BTreeMap<String, (i64, TakenKeys)>,
    /// Whether this broker has begun to announce its own keys.
    pub(crate) is_leaving: bool,
}

impl AbsentKeys {
    pub(crate) fn insert(&mut self, now_ms: i64, broker: String, keys: TakenKeys) {
        self.by_broker.retain(|name, (until_ms, _)| *until_ms > now_ms && *name != broker);
        if self.by_broker.len() < BROKERS_MAX {
            self.by_broker.insert(broker, (now_ms + ABSENCE_MS_MAX, keys));
        }
    }

    pub(crate) fn remove(&mut self, broker: &str) {
        self.by_broker.remove(broker);
    }

    /// Returns the broker that has stopped with an unfinished job of this key.
    pub(crate) fn holder(&self, now_ms: i64, topic: &str, key: &str) -> Option<&str> {
        self.by_broker.iter().find_map(|(broker, (until_ms, keys))| {
            (*until_ms > now_ms && keys.get(topic)?.contains(key)).then_some(broker.as_str())
        })
    }
}
