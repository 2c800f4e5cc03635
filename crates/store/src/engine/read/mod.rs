//! Reads committed rows: from memory, or else from the index.

mod entries;
mod moved;
pub(super) mod range;

use bytes::Bytes;

use super::Shared;
use crate::error::StoreError;
use crate::index::IndexError;
use crate::rows::{self, Keyspace, Rows, after};

impl Shared {
    /// Returns the committed value of a key.
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.check_open()?;
        if let Some(change) = self.state.read().get(keyspace, key) {
            return Ok(change.as_deref().map(Bytes::copy_from_slice));
        }
        self.check_index(self.index.get(&rows::index::user_key(keyspace, key)))
    }

    /// Returns all committed rows whose keys start with `prefix`, in order.
    pub(crate) fn scan(&self, keyspace: Keyspace, prefix: &[u8]) -> Result<Rows, StoreError> {
        self.check_open()?;
        // Keep the lock throughout, so that newer changes cannot reach the index during the scan.
        let state = self.state.read();
        let rows = self.check_index(self.index.scan(&rows::index::user_key(keyspace, prefix)))?;
        let mut changes = state.changes(keyspace, prefix).peekable();
        if changes.peek().is_none() {
            return Ok(rows.into_iter().map(|(key, value)| (key.slice(1..), value)).collect());
        }
        let mut merged: std::collections::BTreeMap<_, _> =
            rows.into_iter().map(|(key, value)| (key.slice(1..), value)).collect();
        for (key, change) in changes {
            match change {
                Some(value) => {
                    merged.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }
                None => merged.remove(key),
            };
        }
        Ok(merged.into_iter().collect())
    }

    /// Returns up to `max` committed rows in `from..to`, in order. An empty `to` means no limit.
    pub(crate) fn range(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: &[u8],
        max: usize,
    ) -> Result<Rows, StoreError> {
        self.check_open()?;
        self.check_index(range::read(&self.state, &self.index, keyspace, (from, to), max))
    }

    /// Iterates over the committed rows of a keyspace in order, `size` rows at a time.
    pub(crate) fn pages(
        &self,
        keyspace: Keyspace,
        size: usize,
    ) -> impl Iterator<Item = Result<Rows, StoreError>> {
        let mut next = Some(Vec::new());
        std::iter::from_fn(move || {
            let from = next.take()?;
            let page = self.range(keyspace, &from, &[], size);
            if let Ok(rows) = &page {
                next = rows.last().filter(|_| rows.len() == size).map(|(key, _)| after(key));
            }
            Some(page)
        })
    }

    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        match self.commit_queue.rejection() {
            Some(StoreError::Closed) => Err(StoreError::Closed),
            _ => Ok(()),
        }
    }

    /// Passes on a result from the index, and fails the store if the index is damaged.
    pub(crate) fn check_index<T>(&self, answer: Result<T, IndexError>) -> Result<T, StoreError> {
        if answer.is_err() && self.index.is_damaged() {
            self.fail("the index is damaged; it will be rebuilt when the store is reopened");
        }
        Ok(answer?)
    }
}
