//! Ships checkpoints: the log since the last one as parts, new index files, then the checkpoint.

use std::collections::HashMap;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::debug;

use super::snapshot::{IndexSnapshot, index_error, report_failure};
use super::{clean, gentle};
use crate::engine::Shared;
use crate::error::StoreError;
use crate::index::files::IndexFile;
use crate::objects::client::Client;
use crate::objects::epochs::Removal;
use crate::objects::format::{Checkpoint, EXTENT_BYTES, Extent, Format, IndexObject};
use crate::objects::link::Link;
use crate::objects::read::cache::{CacheEntry, Presence};
use crate::objects::tasks::{blocking, concurrently};
use crate::rows::version::FormatVersion;

/// The most parts, and the most index files, that are put at a time.
pub(crate) const UPLOADS: usize = 6;

/// The index files in the object store.
#[derive(Debug, Default)]
pub(crate) struct ShippedIndex {
    /// By path, with the time of the local file if it is known to be the same.
    files: HashMap<String, (IndexObject, Option<SystemTime>)>,
}

impl ShippedIndex {
    /// Puts the files that are new. Returns the objects of all files.
    pub(crate) async fn update(
        &mut self,
        client: &Client,
        epoch: u64,
        files: &[IndexFile],
    ) -> Result<Vec<IndexObject>, StoreError> {
        let puts = concurrently(UPLOADS, files.iter().map(|file| self.put(client, epoch, file)));
        let shipped: Vec<_> = puts.try_collect().await?;
        self.files = shipped.iter().map(|file| (file.0.path.clone(), file.clone())).collect();
        Ok(shipped.into_iter().map(|(object, _)| object).collect())
    }

    async fn put(
        &self,
        client: &Client,
        epoch: u64,
        local: &IndexFile,
    ) -> Result<(IndexObject, Option<SystemTime>), StoreError> {
        let metadata = local.file.metadata().map_err(index_error)?;
        let (len, modified) =
            (metadata.len(), metadata.modified().ok().filter(|_| local.is_table()));
        let known = self.files.get(&local.path).filter(|(object, _)| object.len == len);
        if let Some(known) = known.filter(|(_, time)| time.is_some() && *time == modified) {
            return Ok(known.clone());
        }
        let mut bytes = vec![0; len as usize];
        blocking(|| local.file.read_exact_at(&mut bytes, 0)).map_err(index_error)?;
        let crc = crc32fast::hash(&bytes);
        if let Some((object, _)) = known.filter(|(object, _)| object.crc == crc) {
            return Ok((object.clone(), modified));
        }
        local.verify(&bytes)?;
        let object = IndexObject { epoch, len, crc, path: local.path.clone() };
        client.store(&object.name(), bytes.into()).await?;
        Ok((object, modified))
    }
}

/// The task that ships the checkpoints of an epoch.
pub(crate) struct Shipper {
    link: Arc<Link>,
    client: Client,
    last: Arc<Checkpoint>,
    index: ShippedIndex,
    previous_seal: u64,
    /// The parts whose puts began since the last checkpoint. An abandoned attempt leaves them.
    attempted: Mutex<Vec<Extent>>,
    /// The parts before this position were removed ahead of their checkpoint.
    removed_before: u64,
    guarded: FormatVersion,
}

impl Shipper {
    pub(crate) fn new(link: Arc<Link>, last: Checkpoint, previous_seal: u64) -> Self {
        let files = last.index.iter().map(|file| (file.path.clone(), (file.clone(), None)));
        Self {
            client: link.client.without_deadline(),
            link,
            index: ShippedIndex { files: files.collect() },
            last: Arc::new(last),
            previous_seal,
            attempted: Mutex::default(),
            removed_before: 0,
            guarded: FormatVersion::V1,
        }
    }

    /// Ships each snapshot that is not overtaken by a newer one, and tells the cleaner.
    pub(crate) async fn run(
        mut self,
        shared: Arc<Shared>,
        cleaner: mpsc::Sender<(Removal, Arc<Checkpoint>)>,
    ) {
        let link = self.link.clone();
        loop {
            while link.progress().snapshots == link.progress().finished_snapshots {
                link.snapshot_taken.notified().await;
            }
            let number = link.progress().snapshots;
            let snapshot = link.snapshot.lock().take();
            if let Some(snapshot) = snapshot {
                match self.ship(&shared, snapshot, number).await {
                    // If the cleaner is this far behind, a later sweep finds the objects.
                    Ok(Some(removal)) => drop(cleaner.try_send((removal, self.last.clone()))),
                    Ok(None) => {}
                    Err(error) => report_failure(&shared, &error),
                }
            }
            link.update(|progress| progress.finished_snapshots = number);
        }
    }

    /// Returns `None` if the object store is too full for the checkpoint.
    async fn ship(
        &mut self,
        shared: &Shared,
        snapshot: IndexSnapshot,
        number: u64,
    ) -> Result<Option<Removal>, StoreError> {
        let (link, client, epoch) = (&*self.link, &self.client, self.link.claim.epoch);
        let IndexSnapshot { position, segments, files, version } = snapshot;
        let start = segments.first().map_or(0, |segment| segment.base);
        let chunks = link.cache.lock().between(self.last.position.max(start)..position);
        // Chunks go only after their parts are stored, and acks need some of the reserve too.
        let bytes: u64 = chunks.iter().map(|chunk| u64::from(chunk.extent.len)).sum();
        let is_large = bytes > link.options.reserve_bytes / 4 * 3;
        if is_large {
            // After a restart in a full store, the parts would take the room of the reserve. Each
            // request that this waits for has a deadline.
            link.wait_until(|progress| progress.reserve_settled || progress.full).await;
        }
        let attempted = &self.attempted;
        // A store that closes has no sends to spare, and its successor is waiting.
        let is_gentle = || {
            client.tuning().bulk_delays_chunks
                && bytes <= gentle::CHECKPOINT_BYTES_MAX
                && shared.commit_queue.rejection().is_none()
        };
        let (part_bytes, uploads) =
            if is_gentle() { (gentle::PART_BYTES, 1) } else { (EXTENT_BYTES, UPLOADS) };
        let puts = group(chunks, part_bytes).into_iter().map(|chunks| async move {
            let began = Instant::now();
            let part = put_part(link, client, chunks, attempted).await?;
            if part.end() < position && is_gentle() {
                gentle::pause(began).await;
            }
            Ok::<_, StoreError>(part)
        });
        let puts = concurrently(uploads, puts).try_collect::<Vec<_>>();
        let stored = tokio::select! {
            biased;
            _ = link.wait_until(|progress| progress.full), if is_large => None,
            stored = try_join(puts, self.index.update(client, epoch, &files)) => Some(stored?),
        };
        let Some((new, index)) = stored else {
            return self.remove_truncated(start).await.map(|()| None);
        };
        let checkpoint = Checkpoint {
            epoch,
            number,
            log_id: link.claim.log_id,
            time_ms: link.progress().time_ms,
            position,
            next_chunk: next_chunk(link, position),
            previous_seal: self.previous_seal,
            segments,
            parts: self
                .last
                .parts
                .iter()
                .copied()
                .filter(|part| part.position >= start)
                .chain(new)
                .collect(),
            index,
        };
        if version > self.guarded {
            client.store_guard(version).await?;
            self.guarded = version;
        }
        client.store(&checkpoint.name(), checkpoint.encode()).await?;
        debug!(epoch, position, "shipped a checkpoint");

        link.cache.lock().add_parts(&checkpoint, self.last.position, Presence::Present);
        link.update(|progress| progress.shipped = position);
        client.stats().checkpoints += 1;
        let mut removal = Removal::new(&self.last, &checkpoint, link.progress().begun);
        // Later parts begin at `position`, so these names are never put again.
        let mut abandoned = std::mem::take(&mut *self.attempted.lock());
        abandoned.retain(|part| !checkpoint.parts.iter().rev().any(|named| named == part));
        removal.names.extend(abandoned.iter().map(Extent::name));
        self.last = Arc::new(checkpoint);
        blocking(|| link.journal.restart(self.last.clone()));
        Ok(Some(removal))
    }

    /// Makes room for a checkpoint. Every successor replays the truncation, and so needs none of
    /// the parts before `start`.
    async fn remove_truncated(&mut self, start: u64) -> Result<(), StoreError> {
        let truncated = std::mem::replace(&mut self.removed_before, start)..start;
        let attempted = self.attempted.lock().clone();
        let parts = self.last.parts.iter().chain(&attempted);
        let parts = parts.filter(|part| truncated.contains(&part.position));
        let names: Vec<_> = parts.map(Extent::name).collect();
        clean::remove(&self.client, &names).await
    }
}

/// Returns the first chunk that is unconfirmed or has records after `position`.
fn next_chunk(link: &Link, position: u64) -> u64 {
    // Read in this order, a chunk that is confirmed meanwhile cannot be missed by both.
    let unconfirmed = link.progress().confirmed + 1;
    let following = link.cache.lock().following(position).next();
    following.and_then(|entry| entry.extent.chunk).map_or(unconfirmed, |at| at.min(unconfirmed))
}

/// Divides consecutive chunks into parts.
fn group(chunks: Vec<CacheEntry>, part_bytes: u64) -> Vec<Vec<CacheEntry>> {
    let mut parts: Vec<Vec<CacheEntry>> = Vec::new();
    for chunk in chunks {
        let fits = |first: &CacheEntry| {
            first.segment == chunk.segment
                && chunk.extent.end() - first.extent.position <= part_bytes
        };
        match parts.last_mut().filter(|part| part.first().is_some_and(fits)) {
            Some(part) => part.push(chunk),
            None => parts.push(vec![chunk]),
        }
    }
    parts
}

/// Joins chunks into a part. They are verified first, so that damage in the cache cannot spread.
async fn put_part(
    link: &Link,
    client: &Client,
    chunks: Vec<CacheEntry>,
    attempted: &Mutex<Vec<Extent>>,
) -> Result<Extent, StoreError> {
    let position = chunks.first().map_or(0, |first| first.extent.position);
    let records = join(link, client, chunks).await?;
    let part = Extent::part(link.claim.epoch, position, &records);
    attempted.lock().push(part);
    client.store(&part.name(), records).await?;
    Ok(part)
}

/// Reads consecutive chunks of one segment, and fetches those that the cache lacks.
async fn join(link: &Link, client: &Client, chunks: Vec<CacheEntry>) -> Result<Bytes, StoreError> {
    let extents: Vec<_> = chunks.iter().map(|chunk| chunk.extent).collect();
    if let Some(records) = blocking(|| link.files.read_all(chunks.first()?.segment, &extents)) {
        return Ok(records);
    }
    let mut records = Vec::with_capacity(chunks.iter().map(|at| at.extent.len as usize).sum());
    let cached: Vec<_> =
        blocking(|| chunks.iter().map(|at| link.files.read(at.segment, at.extent)).collect());
    for (chunk, cached) in chunks.into_iter().zip(cached) {
        let bytes = match cached {
            Some(bytes) => bytes,
            None => client.records(chunk.extent).await?,
        };
        records.extend_from_slice(&bytes);
    }
    Ok(records.into())
}
