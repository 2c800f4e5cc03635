//! Range reads, which merge the index with the changes since the last checkpoint.

use bytes::Bytes;
use parking_lot::RwLock;

use crate::engine::state::{Changes, State};
use crate::index::{Index, IndexError};
use crate::rows::{self, Keyspace, after};

/// The minimum number of rows requested from the index at a time.
const CHUNK: usize = 16;

/// Reads a range of the index lazily.
struct IndexCursor<'a> {
    index: &'a Index,
    to: Vec<u8>,
    chunk: std::vec::IntoIter<(Bytes, Bytes)>,
    /// Where the next chunk starts; `None` after the last one.
    next: Option<Vec<u8>>,
    size: usize,
}

impl IndexCursor<'_> {
    /// Returns the next key, without its keyspace byte, and its value.
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, IndexError> {
        if self.chunk.as_slice().is_empty()
            && let Some(from) = self.next.take()
        {
            let rows = self.index.between(&from, &self.to, self.size)?;
            self.next = rows.last().filter(|_| rows.len() == self.size).map(|(key, _)| after(key));
            self.chunk = rows.into_iter();
        }
        Ok(self.chunk.next().map(|(key, value)| (key.slice(1..), value)))
    }
}

/// Returns up to `max` rows in `from..to`. Each row existed at some point during the call.
pub(crate) fn read(
    state: &RwLock<State>,
    index: &Index,
    keyspace: Keyspace,
    (from, to): (&[u8], &[u8]),
    max: usize,
) -> Result<Vec<(Bytes, Bytes)>, IndexError> {
    let mut from = from.to_vec();
    let mut rows = Vec::new();
    while rows.len() < max {
        // The index is read without the lock, so that readers do not block the committer. It is
        // read after the changes, so that a row moved by a concurrent checkpoint is seen at least
        // once.
        let changes = state.read().changes_between(keyspace, (&from, to), max.max(CHUNK));
        let end = changes.end.as_deref().unwrap_or(to);
        merge(index, keyspace, (&from, end), &changes, max, &mut rows)?;
        match changes.end {
            Some(end) => from = end,
            None => break,
        }
    }
    Ok(rows)
}

/// Merges the index and `changes` into `rows` until it has `max` rows.
fn merge(
    index: &Index,
    keyspace: Keyspace,
    (from, to): (&[u8], &[u8]),
    changes: &Changes,
    max: usize,
    rows: &mut Vec<(Bytes, Bytes)>,
) -> Result<(), IndexError> {
    let end =
        if to.is_empty() { vec![keyspace as u8 + 1] } else { rows::index::user_key(keyspace, to) };
    let mut indexed = IndexCursor {
        index,
        to: end,
        chunk: Vec::new().into_iter(),
        next: Some(rows::index::user_key(keyspace, from)),
        // The merge looks one row ahead, which must not cost a second chunk.
        size: (max - rows.len()).saturating_add(1).max(CHUNK),
    };
    let frozen = changes.frozen.iter().flat_map(|frozen| frozen.between(keyspace, from, to));
    let mut frozen = frozen.map(|(key, change)| (key, change.as_deref())).peekable();
    let mut active =
        changes.active.iter().map(|(key, change)| (&**key, change.as_deref())).peekable();
    let mut row = indexed.next()?;
    while rows.len() < max {
        let heads = [
            row.as_ref().map(|(key, _)| &key[..]),
            frozen.peek().map(|(key, _)| *key),
            active.peek().map(|(key, _)| *key),
        ];
        let Some(key) = heads.into_iter().flatten().min().map(Bytes::copy_from_slice) else {
            break;
        };
        // The newest value of a key wins.
        let mut value = None;
        if row.as_ref().is_some_and(|(head, _)| *head == key) {
            value = row.take().map(|(_, value)| value);
            row = indexed.next()?;
        }
        let changes =
            [frozen.next_if(|(head, _)| *head == key), active.next_if(|(head, _)| *head == key)];
        for (_, change) in changes.into_iter().flatten() {
            value = change.map(Bytes::copy_from_slice);
        }
        rows.extend(value.map(|value| (key, value)));
    }
    Ok(())
}
