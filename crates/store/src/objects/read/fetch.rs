//! Reads from the cache, fetches the extents that it lacks, and keeps it within its size.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::FutureExt;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::cache::{CacheEntry, Presence};
use crate::engine::Shared;
use crate::error::StoreError;
use crate::log::segments::payload_in;
use crate::objects::format::SegmentId;
use crate::objects::link::{Download, Link};
use crate::objects::tasks::blocking;

/// Reading ahead leaves the other downloads to readers that are waiting.
const DOWNLOADS_AHEAD: usize = 12;
/// The number of extents read ahead after a miss, which may be a single lookup.
const AHEAD_OF_MISS: usize = 2;
/// The number of extents read ahead of a reader that has used the ones before.
const AHEAD_OF_READER: usize = 24;
/// Delays the report of a failed fetch, so that readers do not retry it in a tight loop.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// The cache shrinks to keep this many segments' worth of the disk free.
pub(crate) const FREE_SEGMENTS: u64 = 4;

impl Link {
    /// Reads a payload from the cache.
    pub(crate) fn read(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        position: u64,
        expected: u32,
    ) -> Result<Bytes, StoreError> {
        let entry = self.locate(shared, position).ok_or(StoreError::NotFound(position))?;
        if entry.presence != Presence::Away {
            if let Ok(payload) = shared.segments.read(position, expected) {
                return Ok(payload);
            }
            // A damaged or evicted file looks like a missing message. Only verified bytes can tell.
            shared.segments.close_file(entry.segment.base);
            if let Some(records) = self.files.read(entry.segment, entry.extent) {
                let bytes = records.slice((position - entry.extent.position) as usize..);
                return payload_in(&bytes, &self.files.segment(entry.segment), position);
            }
            self.cache.lock().set(entry.extent, Presence::Away);
        }
        self.client.stats().cache_misses += 1;
        Err(StoreError::Away(position))
    }

    /// Starts to fetch the extent of `position`. Returns `None` if there is nothing to fetch.
    pub(crate) fn fetch(self: &Arc<Self>, shared: &Arc<Shared>, position: u64) -> Option<Download> {
        let entry =
            self.locate(shared, position).filter(|entry| entry.presence == Presence::Away)?;
        let download = self.start_download(shared, entry, Presence::Present);
        self.read_ahead(shared, entry, AHEAD_OF_MISS);
        Some(download)
    }

    /// Returns the next run of cached records from `position` on, or starts to fetch it.
    pub(crate) fn next_records(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        position: u64,
    ) -> Option<Range<u64>> {
        let position = position.max(shared.segments.first_base());
        let CacheEntry { extent, .. } = {
            let cache = self.cache.lock();
            cache.find(position).or_else(|| cache.following(position).next())?
        };
        let is_cached = self.fetch(shared, extent.position).is_none();
        is_cached.then(|| position.max(extent.position)..extent.end())
    }

    /// Returns the extent of a committed position, and reads ahead of a sequential reader.
    fn locate(self: &Arc<Self>, shared: &Arc<Shared>, position: u64) -> Option<CacheEntry> {
        if !(shared.segments.first_base()..shared.segments.committed()).contains(&position) {
            return None;
        }
        let mut cache = self.cache.lock();
        let entry = cache.touch(position, Instant::now())?;
        if entry.presence == Presence::Ahead {
            cache.set(entry.extent, Presence::Present);
            drop(cache);
            self.read_ahead(shared, entry, AHEAD_OF_READER);
        }
        Some(entry)
    }

    fn read_ahead(self: &Arc<Self>, shared: &Arc<Shared>, of: CacheEntry, count: usize) {
        let until = of.extent.end().saturating_add(self.cache_limit.get() / 4);
        let next: Vec<_> = self.cache.lock().following(of.extent.end()).take(count).collect();
        for entry in next {
            if entry.extent.end() > until || self.downloads.lock().len() >= DOWNLOADS_AHEAD {
                return;
            }
            if entry.presence == Presence::Away {
                drop(self.start_download(shared, entry, Presence::Ahead));
            }
        }
    }

    /// Starts or joins the download of an extent, which then has the state `presence`.
    fn start_download(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        entry: CacheEntry,
        presence: Presence,
    ) -> Download {
        let start = || {
            let task = self.tasks.spawn(self.clone().download(shared.clone(), entry, presence));
            task.map(|result| result.ok().flatten().unwrap_or(Err(StoreError::Closed)))
                .boxed()
                .shared()
        };
        self.downloads.lock().entry(entry.extent.position).or_insert_with(start).clone()
    }

    async fn download(
        self: Arc<Self>,
        shared: Arc<Shared>,
        entry: CacheEntry,
        presence: Presence,
    ) -> Result<(), StoreError> {
        let mut result = self.fill(entry, presence).await;
        if let Err(error) = &result {
            if self.cache.lock().set(entry.extent, Presence::Away) {
                self.report_fetch(error);
                sleep(FAILURE_PAUSE).await;
            } else {
                // A checkpoint has replaced the object, and the next read finds the new one.
                result = Ok(());
            }
        }
        blocking(|| self.evict(&shared));
        self.downloads.lock().remove(&entry.extent.position);
        result
    }

    fn report_fetch(&self, error: &StoreError) {
        if matches!(error, StoreError::BadObject { .. }) {
            self.client.stats().damaged_objects += 1;
            error!(%error, "cannot fetch messages");
        } else {
            warn!(%error, "cannot fetch messages");
        }
    }

    /// Puts an extent into its segment file, unless an earlier run left it there.
    pub(crate) async fn fill(
        &self,
        entry: CacheEntry,
        presence: Presence,
    ) -> Result<(), StoreError> {
        let CacheEntry { segment, extent, .. } = entry;
        let _permit = self.download_permits.acquire().await;
        // Reading a hole would fill megabytes of the page cache with zeros.
        let files = &self.files;
        if !blocking(|| files.may_have(segment, extent) && files.read(segment, extent).is_some()) {
            let records = self.client.records(extent).await?;
            blocking(|| self.files.write(segment, extent.position, &records))?;
        }
        let mut cache = self.cache.lock();
        cache.grow_file(segment, extent.len.into(), Instant::now());
        cache.set(extent, presence);
        Ok(())
    }

    /// Removes shipped segment files until the cache fits its limit and its disk.
    pub(crate) fn evict(&self, shared: &Shared) {
        let truncated = self.cache.lock().drop_files_before(shared.segments.first_base());
        for segment in truncated {
            // A download may have recreated the file.
            self.files.unlink(segment);
        }
        let is_full = shared.space.is_full() || shared.alarm.is_full();
        let free = if is_full { 0 } else { self.files.free_bytes() };
        let available = self.cache.lock().bytes().saturating_add(free);
        let limit = available.saturating_sub(FREE_SEGMENTS * shared.options.segment_bytes);
        self.cache_limit.set(limit.min(self.options.cache_bytes_max));
        let shipped = self.progress().shipped;
        loop {
            // The locks keep downloads from writing to the file, and readers from reopening it.
            let downloads = self.downloads.lock();
            let mut cache = self.cache.lock();
            let is_evictable = |segment: SegmentId| {
                segment.end() < shipped
                    && downloads.range(segment.base..segment.end()).next().is_none()
            };
            let evicted = cache.evict(self.cache_limit.get(), Instant::now(), is_evictable);
            let Some(segment) = evicted else { return };
            let _file = self.files.unlink(segment);
            shared.segments.close_file(segment.base);
            drop((cache, downloads));
            self.client.stats().evictions += 1;
        }
    }
}
