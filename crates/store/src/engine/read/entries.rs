//! Reads the entries of a queue: from memory, from the index's blocks, and those that have moved.

use crate::engine::Shared;
use crate::error::StoreError;
use crate::index::queues::EntryLocation;
use crate::index::{blocks, recent};
use crate::rows::{self, Entry, QueueKey};

impl Shared {
    /// Returns up to `max` committed entries of a queue in order, starting at offset `from`.
    pub(crate) fn entries(
        &self,
        queue: QueueKey,
        from: u64,
        max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        self.check_open()?;
        let location = self.state.read().queues.seek(queue, from, max);
        if max == 0 || (location.indexed.is_none() && from >= location.min) {
            return Ok(location.tail);
        }
        let min = location.min;
        let mut entries = self.entries_at(queue, location, max)?;
        // A truncation may have moved the first entry since it was located.
        if entries.first().is_none_or(|first| first.offset > from.max(min))
            && self.state.read().queues.known_bounds(queue).is_some_and(|now| now.0 > min)
        {
            return self.entries(queue, from, max);
        }
        if from < min {
            entries.splice(..0, self.moved_entries(queue, from..min, max)?);
            entries.truncate(max);
        }
        Ok(entries)
    }

    fn entries_at(
        &self,
        queue: QueueKey,
        location: EntryLocation,
        max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let Some(mut range) = location.indexed else { return Ok(location.tail) };
        let Self { index, recent_blocks, .. } = self;
        let identity = (queue, location.created_at);
        let mut entries = recent_blocks.get(identity, &range, max);
        range.start = entries.last().map_or(range.start, |last| last.offset + 1);
        if (1..max).contains(&entries.len()) && !range.is_empty() {
            entries.extend(recent_blocks.get(identity, &range, max - entries.len()));
            range.start = entries.last().map_or(range.start, |last| last.offset + 1);
        }
        if entries.len() < max && !range.is_empty() {
            let (prefix, from) =
                (rows::index::block_prefix(queue), rows::index::block_key(queue, range.start));
            self.check_index(index.visit(&prefix, &from, |key, block| {
                let block = blocks::decode(rows::index::block_first(key)?, block)?;
                entries.extend(recent::within(&block, &range, max - entries.len()));
                recent_blocks.put(identity, block);
                Some(entries.len() < max)
            }))?;
        }
        entries.extend(location.tail);
        entries.truncate(max);
        Ok(entries)
    }

    /// Returns the lowest offset and the next offset of a queue, as committed.
    pub(crate) fn bounds(&self, queue: QueueKey) -> (u64, u64) {
        self.state.read().queues.bounds(queue)
    }
}
