//! Brings the index of a checkpoint and the chunks after it into the directory.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use futures::future::try_join3;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::warn;

use super::reader::{INDEX_READS, LogEnd, Reader};
use crate::error::{StoreError, io_error};
use crate::index::load::indexed_position;
use crate::index::{Index, files};
use crate::log::segment::SEGMENT_HEADER;
use crate::objects::client::Client;
use crate::objects::epochs::EpochTail;
use crate::objects::format::{Checkpoint, IndexObject, SegmentId};
use crate::objects::journal::Note;
use crate::objects::link::{DOWNLOADS, Link};
use crate::objects::read::cache::Presence;
use crate::objects::read::fetch::FREE_SEGMENTS;
use crate::objects::tasks::{blocking, concurrently};
use crate::options::Options;

/// The index that is in memory at a time. One file of a long log can have 50 MB.
const INDEX_READ_MIB: u32 = 128;

/// Prepares the directory for recovery. Returns all segments of the log.
///
/// If the checkpoint's index is unusable, it is dropped and the whole log is fetched instead.
pub(crate) async fn restore(
    link: &Link,
    reader: &Reader<'_>,
    store: &Options,
    checkpoint: &mut Checkpoint,
    tails: &[EpochTail],
) -> Result<Vec<SegmentId>, StoreError> {
    let has_space = link.files.free_bytes() >= FREE_SEGMENTS / 2 * store.segment_bytes;
    let is_useful =
        |base| (has_space && base >= checkpoint.start()) || reader.notes.has_records_in(base);
    blocking(|| link.files.retain(is_useful))?;
    link.cache.lock().add_parts(checkpoint, 0, Presence::Away);
    let index = restore_index(&link.client, &store.dir, checkpoint);
    let tail = restore_tail(link, reader, checkpoint, tails);
    let ((), segments, has_index) = try_join3(reader.check_ends(tails), tail, index).await?;
    // Until here, the cache may have had the only good copy of a chunk.
    blocking(|| cut_cache(link, checkpoint, &segments))?;
    tails.iter().for_each(|tail| link.journal.record(Note::seal(tail.epoch, tail.end())));
    blocking(|| link.journal.restart(Arc::new(checkpoint.clone())));
    if !has_index {
        if !checkpoint.parts.is_empty() {
            warn!("the shipped index is unusable, fetching the whole log to rebuild it");
        }
        checkpoint.index.clear();
        blocking(|| Index::remove(&store.dir)).map_err(|error| index_error(&store.dir, error))?;
        fetch_all(link, &segments).await?;
    }
    if let Some(&active) = segments.last() {
        blocking(|| link.files.allocate(active))?;
    }
    Ok(segments)
}

/// Erases everything after the log's records. Those in parts are verified when they are first read.
fn cut_cache(
    link: &Link,
    checkpoint: &Checkpoint,
    segments: &[SegmentId],
) -> Result<(), StoreError> {
    let find = |base| segments.get(segments.binary_search_by_key(&base, |at| at.base).ok()?);
    for &segment in segments.iter().skip(checkpoint.segments.len().saturating_sub(1)) {
        link.files.cut(segment, records_end(link, segment).max(checkpoint.position))?;
    }
    let kept = link.files.retain(|base| find(base).is_some())?;
    let mut cache = link.cache.lock();
    for &segment in kept.into_iter().filter_map(find) {
        cache.grow_file(segment, segment.size, Instant::now());
    }
    Ok(())
}

fn records_end(link: &Link, segment: SegmentId) -> u64 {
    let entries = link.cache.lock().between(segment.base..segment.end());
    entries.last().map_or(segment.base + SEGMENT_HEADER, |last| last.extent.end())
}

/// Writes the records of the chunks to their segment files. Returns all segments.
async fn restore_tail(
    link: &Link,
    reader: &Reader<'_>,
    checkpoint: &Checkpoint,
    tails: &[EpochTail],
) -> Result<Vec<SegmentId>, StoreError> {
    let (chunks, limit) = reader.chunks(tails);
    let (mut arrivals, mut log) = (chunks.ready_chunks(limit), LogEnd::at(checkpoint));
    while let Some(chunks) = arrivals.next().await {
        blocking(|| {
            for chunk in chunks {
                let chunk = chunk?;
                log.follow(&chunk, tails)?;
                let note = Note::of(&chunk);
                link.journal.record(note);
                if let Some(extent) = note.extent() {
                    link.files.write(chunk.segment, chunk.position, &chunk.records)?;
                    link.cache.lock().add_chunk(chunk.segment, extent, Instant::now());
                }
            }
            Ok::<_, StoreError>(())
        })?;
    }
    link.client.stats().inherited_time_ms = log.time_ms;
    link.update(|progress| {
        (progress.shipped, progress.durable) = (checkpoint.position, log.position);
        progress.time_ms = log.time_ms;
    });
    Ok(log.segments)
}

/// Makes the local index equal to the checkpoint's. Returns false if that one is unusable.
async fn restore_index(
    client: &Client,
    dir: &Path,
    checkpoint: &Checkpoint,
) -> Result<bool, StoreError> {
    if checkpoint.index.is_empty() {
        return Ok(false);
    }
    let missing = blocking(|| prune_index(dir, &checkpoint.index));
    let missing = missing.map_err(|error| index_error(dir, error))?;
    let memory = Semaphore::new(INDEX_READ_MIB as usize);
    let reads = missing.iter().map(|file| fetch_index_file(client, dir, file, &memory));
    let reads = concurrently(INDEX_READS, reads);
    match reads.try_collect::<()>().await {
        Err(error @ StoreError::BadObject { .. }) => {
            client.stats().damaged_objects += 1;
            warn!(%error, "cannot fetch the index");
            return Ok(false);
        }
        result => result?,
    }
    // If damage was found in the very files that were shipped, the marker stays.
    if !missing.is_empty() {
        files::clear_damage(dir);
    }
    Ok(blocking(|| indexed_position(dir))? == Some(checkpoint.position))
}

/// Removes the local index files that differ from `wanted`. Returns the files to fetch.
fn prune_index(dir: &Path, wanted: &[IndexObject]) -> io::Result<Vec<IndexObject>> {
    files::directories(dir).iter().try_for_each(fs::create_dir_all)?;
    let mut missing = wanted.to_vec();
    for local in files::open_all(dir)? {
        let path = files::locate(dir, &local.path);
        let is_same = |file: &IndexObject| {
            file.path == local.path && fs::read(&path).is_ok_and(|bytes| file.matches(&bytes))
        };
        match missing.iter().position(is_same) {
            Some(at) => drop(missing.remove(at)),
            None => fs::remove_file(path)?,
        }
    }
    Ok(missing)
}

async fn fetch_index_file(
    client: &Client,
    dir: &Path,
    file: &IndexObject,
    memory: &Semaphore,
) -> Result<(), StoreError> {
    let _permit = memory.acquire_many((file.len >> 20).min(INDEX_READ_MIB.into()) as u32).await;
    let bytes = client.index_file(file).await?;
    blocking(|| fs::write(files::locate(dir, &file.path), bytes))
        .map_err(|error| index_error(dir, error))
}

fn index_error(dir: &Path, error: io::Error) -> StoreError {
    io_error("restoring the index in", dir, error)
}

/// Makes the segment files contain the whole log and nothing else.
pub(crate) async fn fetch_all(link: &Link, segments: &[SegmentId]) -> Result<(), StoreError> {
    for &segment in segments {
        let entries = link.cache.lock().between(segment.base..segment.end());
        blocking(|| link.files.cut(segment, records_end(link, segment)))?;
        let fills = entries.into_iter().map(|entry| link.fill(entry, Presence::Present));
        concurrently(DOWNLOADS, fills).try_collect::<()>().await?;
    }
    Ok(())
}
