//! Finds payloads and entries that have moved.

use std::ops::Range;

use crate::engine::Shared;
use crate::error::StoreError;
use crate::rows::moved::{self, ARRIVAL, ArrivalRow, COPY, CopyRow, position_key};
use crate::rows::{self, Entry, Keyspace, QueueKey};

impl Shared {
    /// Returns false if the message at `origin` is known to have no copy.
    #[cold]
    pub(crate) fn may_have_copy(&self, origin: u64) -> bool {
        let key = position_key(COPY, origin);
        let change = self.state.read().get(Keyspace::Moved, &key).map(Option::is_some);
        let indexed = || self.index.contains(&rows::index::user_key(Keyspace::Moved, &key));
        change.unwrap_or_else(|| indexed().unwrap_or(true))
    }

    pub(crate) fn copy_of(&self, origin: u64) -> Result<Option<CopyRow>, StoreError> {
        let key = position_key(COPY, origin);
        Ok(self.get(Keyspace::Moved, &key)?.and_then(|value| CopyRow::read(&key, &value)))
    }

    /// Returns the position at which the bytes of the message at `position` are now.
    pub(crate) fn stored_at(&self, position: u64) -> u64 {
        if position >= self.segments.first_base() {
            return position;
        }
        self.copy_of(position).ok().flatten().map_or(position, |copy| copy.position)
    }

    /// Returns up to `max` entries among `offsets` that the queue's blocks no longer have.
    #[cold]
    pub(crate) fn moved_entries(
        &self,
        queue: QueueKey,
        offsets: Range<u64>,
        max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let [from, to] = [offsets.start, offsets.end].map(|at| moved::entry_key(queue, at));
        let rows = self.range(Keyspace::Moved, &from, &to, max)?;
        Ok(rows.iter().filter_map(|(key, value)| moved::read_entry(key, value)).collect())
    }

    /// Returns for each entry the position of its Link, if that is in a later segment.
    pub(crate) fn links_of(&self, entries: &[Entry]) -> Result<Vec<Option<u64>>, StoreError> {
        let positions = || entries.iter().map(|entry| entry.position);
        let from = position_key(ARRIVAL, positions().min().unwrap_or(0));
        let to = position_key(ARRIVAL, positions().max().unwrap_or(0) + 1);
        if self.range(Keyspace::Moved, &from, &to, 1)?.is_empty() {
            return Ok(vec![None; entries.len()]);
        }
        let link_of = |origin| {
            let key = position_key(ARRIVAL, origin);
            let row = self.get(Keyspace::Moved, &key)?;
            Ok(row.and_then(|value| ArrivalRow::read(&key, &value)).map(|row| row.linked_at))
        };
        positions().map(link_of).collect()
    }
}
