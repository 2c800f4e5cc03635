//! Keys that were committed and are not in the index yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use smallvec::SmallVec;

use crate::rows::Keyspace;

/// The approximate memory overhead per key.
const KEY_OVERHEAD: u64 = 64;

/// The key of a lease fits inline, so a search follows no pointer for each comparison.
type Key = SmallVec<[u8; 24]>;

/// A value, or `None` for a key that was deleted.
pub(super) type Change = Option<Box<[u8]>>;

/// The changes since a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    keyspaces: [BTreeMap<Key, Change>; Keyspace::NUMBERS],
    dropped_topics: BTreeSet<u32>,
    bytes: u64,
}

impl Overlay {
    pub(super) fn set(&mut self, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) {
        let Some(keys) = self.keyspaces.get_mut(keyspace as usize) else { return };
        let size = |value: Option<&[u8]>| value.map_or(0, |value| value.len() as u64);
        match (keys.get_mut(key), value) {
            // The usual change of a lease needs no allocation.
            (Some(Some(old)), Some(new)) if old.len() == new.len() => old.copy_from_slice(new),
            (Some(old), _) => {
                self.bytes = self.bytes + size(value) - size(old.as_deref());
                *old = value.map(Box::from);
            }
            (None, _) => {
                self.bytes += size(value) + key.len() as u64 + KEY_OVERHEAD;
                keys.insert(Key::from_slice(key), value.map(Box::from));
            }
        }
    }

    /// Inserts a key that is expected to be new.
    pub(super) fn add(&mut self, keyspace: Keyspace, key: &[u8], value: &[u8]) {
        let Some(keys) = self.keyspaces.get_mut(keyspace as usize) else { return };
        let added = |value: usize| (key.len() + value) as u64 + KEY_OVERHEAD;
        self.bytes += added(value.len());
        // Unlike `set`, skip the lookup: a new key would be searched for twice.
        if let Some(old) = keys.insert(Key::from_slice(key), Some(value.into())) {
            self.bytes -= added(old.map_or(0, |old| old.len()));
        }
    }

    /// Returns the change to a key, or `None` if this overlay has none.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Change> {
        self.keyspaces.get(keyspace as usize)?.get(key)
    }

    /// Returns the changes to keys that start with `prefix`, in order.
    pub(super) fn range<'a>(
        &'a self,
        keyspace: Keyspace,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Change)> {
        let keys = self.keyspaces.get(keyspace as usize);
        keys.into_iter()
            .flat_map(move |keys| {
                keys.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded))
            })
            .map(|(key, change)| (&**key, change))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Returns the changes to keys in `from..to`, in order. An empty `to` means no limit.
    pub(super) fn between<'a>(
        &'a self,
        keyspace: Keyspace,
        from: &'a [u8],
        to: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Change)> {
        let until = if to.is_empty() { Bound::Unbounded } else { Bound::Excluded(to) };
        // Treat an inverted range as empty; `BTreeMap::range` would panic.
        let some = to.is_empty() || from < to;
        let keys = self.keyspaces.get(keyspace as usize).filter(|_| some);
        keys.into_iter()
            .flat_map(move |keys| keys.range::<[u8], _>((Bound::Included(from), until)))
            .map(|(key, change)| (&**key, change))
    }

    pub(super) fn drop_topic(&mut self, topic: u32) {
        self.dropped_topics.insert(topic);
    }

    /// Returns the topics whose queues were dropped.
    pub(super) fn dropped_topics(&self) -> impl Iterator<Item = u32> {
        self.dropped_topics.iter().copied()
    }

    /// Returns the approximate memory use.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
