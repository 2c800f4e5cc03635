//! Copies pinned messages to the end of the log, and removes the rows of those that are dropped.
//!
//! A message keeps the position at which it was first written, since handles, ids, rows and entries
//! contain it. Once that segment is gone, a row leads reads to the latest copy
//! ([`crate::rows::moved`]). A copy and the rows of its message are one record, so the log alone
//! still rebuilds the index, and a copy that a crash has left over is merely unused.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use tracing::error;

use super::pinned::{PAGE, PinScan, PinSource, PinnedMessage, Pins, RowPages};
use crate::engine::Shared;
use crate::error::StoreError;
use crate::log::batch::Batch;
use crate::rows::moved::{self, ArrivalRow, BOUND, COPY, ENTRY, position_key};
use crate::rows::parked::ParkedMessage;
use crate::rows::version::FormatVersion;
use crate::rows::{self, Keyspace, QueueKey};

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::moving::copy";

/// The size at which a batch of copies ends. Small segments lower this limit.
const BATCH_BYTES: u64 = 4 * 1024 * 1024;
/// The most copies in a batch, which bounds the committer's lookups.
const BATCH_MESSAGES: usize = 2048;

/// A message on its way to the end of the log.
struct PendingCopy {
    message: PinnedMessage,
    /// `None` if it is damaged.
    payload: Option<Bytes>,
    /// True if its queue's blocks will not have its entry.
    needs_row: bool,
}

impl Shared {
    /// Copies the pinned messages before `start`. Returns their number and size.
    ///
    /// `trimmed` has the offsets that the blocks of each queue lose.
    pub(super) async fn move_pinned<F: Future<Output = Result<Bytes, StoreError>>>(
        &self,
        (start, expire): (u64, u64),
        pins: &Pins,
        trimmed: &HashMap<QueueKey, Range<u64>>,
        read: impl Fn(u64) -> F,
    ) -> Result<(u64, u64), StoreError> {
        let limit = BATCH_BYTES.min(self.options.segment_bytes / 16);
        let mut scan = PinScan::new(self, start, expire, pins).await?;
        let (mut pending, mut pending_bytes, mut moved) = (Vec::new(), 0, (0, 0));
        while let Some(messages) = scan.next().await? {
            for message in messages {
                let (needs_row, leaves_blocks) = match (message.source, trimmed.get(&message.queue))
                {
                    (PinSource::Single(entry) | PinSource::Unread(entry), Some(trimmed)) => {
                        (entry.offset < trimmed.end, trimmed.contains(&entry.offset))
                    }
                    _ => (false, false),
                };
                // A row must not be older than its copy, or a truncation would drop it first.
                if message.stored_at.is_none() && !leaves_blocks {
                    continue;
                }
                let bytes = message.log_bytes();
                if pending_bytes + bytes > limit || pending.len() >= BATCH_MESSAGES {
                    self.commit_copies(std::mem::take(&mut pending)).await?;
                    pending_bytes = 0;
                }
                let payload = intact_payload(&message, read(message.origin).await)?;
                pending.push(PendingCopy { message, payload, needs_row });
                pending_bytes += bytes;
                moved = (moved.0 + 1, moved.1 + bytes);
            }
        }
        self.commit_copies(pending).await?;
        Ok(moved)
    }

    async fn commit_copies(&self, copies: Vec<PendingCopy>) -> Result<(), StoreError> {
        if !copies.is_empty() {
            self.guard_volume(FormatVersion::V2);
            let build = move |shared: &Shared| batch_of(shared, &copies);
            self.commit_queue.submit_deferred(build).await?;
            self.wait_for_checkpoints().await;
        }
        Ok(())
    }

    /// Deletes the rows of what stays before `start`, once the pinned messages have moved.
    pub(super) async fn forget_dropped(&self, start: u64) -> Result<(), StoreError> {
        let copies = self.copies_in(0..start).await?;
        if !copies.is_empty() {
            let is_dropped = |origin| copies.binary_search_by_key(&origin, |copy| copy.0).is_ok();
            self.delete_rows(RowPages::of_kind(ENTRY), |key, value| {
                moved::read_entry(key, value).is_none_or(|entry| is_dropped(entry.position))
            })
            .await?;
        }
        for copies in copies.chunks(PAGE) {
            let key = |(origin, _): &(u64, u64)| position_key(COPY, *origin).to_vec();
            self.delete_keys(copies.iter().map(key).collect()).await?;
        }
        self.delete_rows(RowPages::arrivals_before(start), |key, value| {
            ArrivalRow::read(key, value).is_none_or(|row| row.linked_at < start)
        })
        .await?;
        let exists = |queue| self.state.read().queues.known_bounds(queue).is_some();
        let is_deleted = |key: &[u8], _: &[u8]| !moved::queue_of(BOUND, key).is_some_and(exists);
        self.delete_rows(RowPages::of_kind(BOUND), is_deleted).await
    }

    async fn delete_rows(
        &self,
        mut pages: RowPages,
        is_obsolete: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut keys = Vec::new();
        // In an object store, each batch waits for a put.
        let enough = (self.options.segment_bytes / 1024).min(16_384) as usize;
        while let Some(rows) = pages.next(self).await? {
            let obsolete = rows.iter().filter(|(key, value)| is_obsolete(key, value));
            keys.extend(obsolete.map(|(key, _)| key.to_vec()));
            if keys.len() >= enough {
                self.delete_keys(std::mem::take(&mut keys)).await?;
            }
        }
        self.delete_keys(keys).await
    }

    async fn delete_keys(&self, keys: Vec<Vec<u8>>) -> Result<(), StoreError> {
        if !keys.is_empty() {
            let mut batch = Batch::new();
            keys.iter().for_each(|key| batch.delete(Keyspace::Moved, key));
            // Unlike other batches, a deferred one may find the disk full without harm.
            self.commit_queue.submit_deferred(|_| Ok(batch)).await?;
            self.wait_for_checkpoints().await;
        }
        Ok(())
    }
}

/// Returns `None` for a damaged payload. Its message moves all the same, and stays damaged.
fn intact_payload(
    message: &PinnedMessage,
    read: Result<Bytes, StoreError>,
) -> Result<Option<Bytes>, StoreError> {
    match read {
        Err(error @ (StoreError::NotFound(_) | StoreError::Corrupt { .. })) => {
            error!(
                target: LOG_TARGET,
                position = message.origin, %error, "a pinned message is damaged"
            );
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// Runs in the committer, which alone can tell whether a message is still parked.
fn batch_of(shared: &Shared, copies: &[PendingCopy]) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    for PendingCopy { message, payload, needs_row } in copies {
        let (parked, number) = match message.source {
            PinSource::Parked(keyspace, row) => (Some(keyspace), row.time_ms),
            PinSource::Arrival(row) => (None, row.offset),
            PinSource::Single(entry) | PinSource::Unread(entry) => (None, entry.offset),
        };
        batch.copy(message.origin, parked, message.queue, number, payload.as_deref());
        match message.source {
            PinSource::Parked(keyspace, row) => {
                let key = ParkedMessage::key(row.time_ms, row.position);
                let change = shared.state.read().get(keyspace, &key).map(Option::is_some);
                let indexed = || shared.index.contains(&rows::index::user_key(keyspace, &key));
                if change.map_or_else(indexed, Ok)? {
                    batch.put(keyspace, &key, &row.value());
                }
            }
            PinSource::Single(entry) | PinSource::Unread(entry) if *needs_row => {
                let key = moved::entry_key(message.queue, entry.offset);
                batch.put(Keyspace::Moved, &key, &moved::entry_value(&entry));
            }
            _ => {}
        }
    }
    shared.admit_copies(batch.len() as u64)?;
    Ok(batch)
}
