//! The messages of a queue by the value of a property, such as their message group.

use std::ops::Range;

use crate::api::Store;
use crate::error::StoreError;
use crate::keys::posting::KeyHash;
use crate::keys::view::{Amount, KeyCount, Selection, View};
use crate::rows::{Entry, QueueKey};

/// The next messages of one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The entries, in order.
    pub entries: Vec<Entry>,
    /// The offset to continue from. The key has no other message before it.
    pub end: u64,
}

/// The keys that have messages among some offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// In the order of their hashes.
    pub keys: Vec<KeyCount>,
    /// The offset before which messages were counted.
    pub end: u64,
}

impl Store {
    /// Indexes a queue by a property from now on. The queue need not exist yet.
    ///
    /// [`Store::key_entries`] and [`Store::key_counts`] do this themselves, but must then read the
    /// earlier messages. A queue has up to 16 properties; one more replaces the oldest.
    pub fn index_property(&self, queue: QueueKey, property: &str) {
        if self.shared().state.read().keys.property(queue, property).is_none() {
            let mut state = self.shared().state.write();
            let (min, next) = state.queues.bounds(queue);
            state.keys.add_property(queue, property, min..next);
        }
    }

    /// Stops indexing the queues of a topic by a property.
    pub fn forget_property(&self, topic: u32, property: &str) {
        self.shared().state.write().keys.remove_property(topic, property);
    }

    /// Returns up to `max` committed entries from offset `from` on whose `property` has `key`.
    ///
    /// Each call also indexes some of the messages that are missing. Fewer than `max` entries, with
    /// an end before the queue's, therefore mean that the caller should call again.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Busy`], and those of [`Store::read`].
    pub fn key_entries(
        &self,
        queue: QueueKey,
        property: &str,
        key: KeyHash,
        from: u64,
        max: usize,
    ) -> Result<KeyPage, StoreError> {
        let (offsets, end) = self.key_offsets(queue, property, key, from..u64::MAX, max)?;
        let mut entries = Vec::with_capacity(offsets.len());
        for offset in offsets {
            entries.extend(self.entries(queue, offset, 1)?.pop().filter(|it| it.offset == offset));
        }
        Ok(KeyPage { entries, end })
    }

    /// Like [`Store::key_entries`] among `offsets`, but returns only the offsets and the end.
    ///
    /// # Errors
    /// Those of [`Store::key_entries`].
    pub fn key_offsets(
        &self,
        queue: QueueKey,
        property: &str,
        key: KeyHash,
        offsets: Range<u64>,
        max: usize,
    ) -> Result<(Vec<u64>, u64), StoreError> {
        let (from, selection) = (offsets.start, Selection::of_key(0, key.0, offsets));
        let (view, end) = self.property_view(queue, property, selection, Amount::Lowest(max))?;
        let found =
            self.shared().check_index(self.shared().index.watching_damage(|| view.values()))?;
        let end = if found.len() >= max { found.last().map_or(from, |last| last + 1) } else { end };
        Ok((found, end))
    }

    /// Counts the messages among `offsets` of up to `max` keys, beginning with `first_key`.
    ///
    /// The cost grows with all retained messages of the keys that it passes.
    ///
    /// # Errors
    /// Those of [`Store::key_entries`].
    pub fn key_counts(
        &self,
        queue: QueueKey,
        property: &str,
        offsets: Range<u64>,
        first_key: KeyHash,
        max: usize,
    ) -> Result<KeyCounts, StoreError> {
        let selection =
            Selection { keys: first_key.0..=u64::MAX, ..Selection::of_key(0, 0, offsets) };
        let (view, end) = self.property_view(queue, property, selection, Amount::Keys(max))?;
        let keys =
            self.shared().check_index(self.shared().index.watching_damage(|| view.counts()))?;
        Ok(KeyCounts { keys, end })
    }

    /// Narrows a selection to the property's scope and indexed offsets, whose end it also returns.
    fn property_view(
        &self,
        queue: QueueKey,
        property: &str,
        selection: Selection,
        amount: Amount,
    ) -> Result<(View, u64), StoreError> {
        self.index_property(queue, property);
        self.catch_up(queue, property, &selection.values)?;
        let state = self.shared().state.read();
        let (min, next) = state.queues.bounds(queue);
        let from = selection.values.start.max(min);
        let (scope, indexed) = match state.keys.property(queue, property) {
            Some(it) => (it.scope, it.gaps.first(from).map_or(next, |gap| gap.start)),
            // It was forgotten just now, so nothing is known.
            None => (selection.scope, from),
        };
        let end = indexed.min(selection.values.end).max(selection.values.start);
        let selection = Selection { scope, values: from..end, ..selection };
        Ok((state.keys.view(selection, amount), end))
    }
}
