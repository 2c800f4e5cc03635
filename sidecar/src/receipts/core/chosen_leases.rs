//! Counts the leases whose durations their consumers have chosen, as simple consumers do.
//!
//! Nobody renews or releases them here, so each needs only its deadline. The count tells whether a
//! consumer that dies had jobs from several brokers, and keeps other jobs away from a suspect.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use waybill_protocol::handle::ReceiptHandle;

use crate::receipts::types::Holder;

/// The most clients and leases together. Each broker counts the further leases by itself.
const ENTRIES_MAX: usize = 100_000;
/// The interval at which expired leases are forgotten.
const SWEEP_MS: i64 = 10_000;

/// A message, whichever handle names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct MessageKey {
    broker: u64,
    place: u64,
}

impl MessageKey {
    pub(super) fn of(holder: Holder<'_>, handle: &ReceiptHandle) -> Self {
        let place = hash((holder.group, holder.topic, handle.queue_id, handle.offset));
        Self { broker: hash(handle.broker_name.as_str()), place }
    }

    pub(super) fn is_at(self, broker: &str) -> bool {
        self.broker == hash(broker)
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

#[derive(Default)]
pub(super) struct ChosenLeases {
    /// The deadlines, by client.
    deadlines: HashMap<Box<str>, HashMap<MessageKey, i64>>,
    entries: usize,
    swept_ms: i64,
}

impl ChosenLeases {
    pub(super) fn add(&mut self, now: i64, client: &str, key: MessageKey, deadline: i64) {
        if now - self.swept_ms >= SWEEP_MS {
            self.sweep(now);
        }
        if self.entries >= ENTRIES_MAX {
            return;
        }
        if let Some(leases) = self.deadlines.get_mut(client) {
            self.entries += usize::from(leases.insert(key, deadline).is_none());
        } else {
            self.deadlines.insert(client.into(), HashMap::from([(key, deadline)]));
            self.entries += 2;
        }
    }

    pub(super) fn extend(&mut self, client: &str, key: MessageKey, deadline: i64) {
        if let Some(known) = self.deadlines.get_mut(client).and_then(|all| all.get_mut(&key)) {
            *known = deadline;
        }
    }

    pub(super) fn remove(&mut self, client: &str, key: MessageKey) {
        if self.deadlines.get_mut(client).and_then(|leases| leases.remove(&key)).is_some() {
            self.entries -= 1;
        }
    }

    pub(super) fn is_live(&self, now: i64, client: &str, key: MessageKey) -> bool {
        let deadline = self.deadlines.get(client).and_then(|leases| leases.get(&key));
        deadline.is_some_and(|deadline| now < *deadline)
    }

    /// Returns the messages of a client's unexpired leases.
    pub(super) fn live(&self, now: i64, client: &str) -> impl Iterator<Item = MessageKey> {
        let leases = self.deadlines.get(client).into_iter().flatten();
        leases.filter(move |(_, deadline)| now < **deadline).map(|(key, _)| *key)
    }

    fn sweep(&mut self, now: i64) {
        self.deadlines.retain(|_, leases| {
            leases.retain(|_, deadline| now < *deadline);
            !leases.is_empty()
        });
        self.entries = self.deadlines.values().map(|leases| 1 + leases.len()).sum();
        self.swept_ms = now;
    }
}
