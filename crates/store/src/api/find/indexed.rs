//! What the index by property has just now. Unlike `by_property`, a search here reads no message.

use std::ops::Range;

use crate::api::Store;
use crate::error::StoreError;
use crate::keys::posting::KeyHash;
use crate::keys::view::{Amount, Selection, View};
use crate::rows::QueueKey;

/// The end of a range of offsets at which a search begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the lowest offset.
    Ascending,
    /// From the highest offset.
    Descending,
}

impl Store {
    /// Returns the parts of `offsets` of which the index does not know the property, in order.
    #[must_use]
    pub fn unindexed(
        &self,
        queue: QueueKey,
        property: &str,
        offsets: Range<u64>,
    ) -> Vec<Range<u64>> {
        let state = self.shared().state.read();
        let mut gaps = Vec::new();
        // A message that was moved from below the queue's bounds has lost its postings.
        let mut from = state.queues.bounds(queue).0.max(offsets.start).min(offsets.end);
        if let Some(known) = state.keys.property(queue, property) {
            gaps.push(offsets.start..from);
            while let Some(gap) = known.gaps.first(from).filter(|gap| gap.start < offsets.end) {
                from = gap.end;
                gaps.push(gap.start..gap.end.min(offsets.end));
            }
        } else {
            gaps.push(offsets);
        }
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    /// Indexes a queue by a property, and some of its missing messages. Returns whether more remain.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Busy`], and those of [`Store::read`].
    pub fn complete_property(&self, queue: QueueKey, property: &str) -> Result<bool, StoreError> {
        self.index_property(queue, property);
        self.catch_up(queue, property, &(0..u64::MAX))?;
        let (min, next) = self.bounds(queue);
        Ok(!self.unindexed(queue, property, min..next).is_empty())
    }

    /// Returns up to `max` offsets whose property has a value, and the offsets that were searched.
    ///
    /// The search ends at the first message that is not indexed, so the range may be empty.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn nearest_offsets(
        &self,
        queue: QueueKey,
        (property, key): (&str, KeyHash),
        offsets: Range<u64>,
        direction: Direction,
        max: usize,
    ) -> Result<(Vec<u64>, Range<u64>), StoreError> {
        let gaps = self.unindexed(queue, property, offsets.clone());
        let mut searched = offsets;
        let amount = match direction {
            Direction::Ascending => {
                searched.end = gaps.first().map_or(searched.end, |gap| gap.start);
                Amount::Lowest(max)
            }
            Direction::Descending => {
                searched.start = gaps.last().map_or(searched.start, |gap| gap.end);
                Amount::Highest(max)
            }
        };
        let selection = Selection::of_key(0, key.0, searched.clone());
        let Some(view) = self.indexed_view(queue, property, selection, amount) else {
            return Ok((Vec::new(), 0..0));
        };
        let found =
            self.shared().check_index(self.shared().index.watching_damage(|| view.values()))?;
        if let Some(last) = found.last()
            && found.len() >= max
        {
            match direction {
                Direction::Ascending => searched.end = last + 1,
                Direction::Descending => searched.start = *last,
            }
        }
        Ok((found, searched))
    }

    /// Passes on value and offset of the indexed messages among `offsets`, or of those with `key`.
    ///
    /// They come in long stretches of one value, and some may come twice. Without a key, the cost
    /// grows with all retained messages of the queue.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn visit_property(
        &self,
        queue: QueueKey,
        (property, key): (&str, Option<KeyHash>),
        offsets: Range<u64>,
        visit: impl FnMut(KeyHash, u64),
    ) -> Result<(), StoreError> {
        let keys = key.map_or(0..=u64::MAX, |KeyHash(key)| key..=key);
        let selection = Selection { keys, ..Selection::of_key(0, 0, offsets) };
        let view = self.indexed_view(queue, property, selection, Amount::Lowest(usize::MAX));
        let Some(view) = view else { return Ok(()) };
        self.shared().check_index(self.shared().index.watching_damage(|| view.visit(visit)))
    }

    fn indexed_view(
        &self,
        queue: QueueKey,
        property: &str,
        selection: Selection,
        amount: Amount,
    ) -> Option<View> {
        if selection.values.is_empty() {
            return None;
        }
        let state = self.shared().state.read();
        let scope = state.keys.property(queue, property)?.scope;
        Some(state.keys.view(Selection { scope, ..selection }, amount))
    }
}
