//! Moves a volume's log into an object store. `move_out.rs` moves it back.
//!
//! Each move takes effect with one claim. The directory is marked as a cache from before the first
//! claim until after the last, so no crash leaves the log writable in both locations.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures::TryStreamExt;
use tracing::info;

use super::marker::{self, Marker};
use super::reader::Reader;
use crate::engine::{checkpoint, recovery};
use crate::error::{StoreError, io_error};
use crate::log::scan::{self, ScanStep, Scanner};
use crate::log::segment::{self, Segment};
use crate::log::segments::read_up_to;
use crate::objects::client::Client;
use crate::objects::format::{
    Checkpoint, Claim, EXTENT_BYTES, Extent, Format, HEARTBEAT_BYTES, Origin,
};
use crate::objects::journal::Notes;
use crate::objects::tasks::{blocking, concurrently};
use crate::objects::write::ship::{ShippedIndex, UPLOADS};
use crate::objects::write::snapshot::IndexSnapshot;
use crate::objects::{epochs, names};
use crate::options::Options;
use crate::rows::version::FormatVersion;

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::objects::open::moving";

/// Ships the volume, which may be empty, as `origin`. Claiming the next epoch completes the move.
///
/// `moved_out` is the claim with which the log left this object store, if it was there before.
pub(crate) async fn move_in(
    store: &Options,
    client: &Client,
    moved_out: Option<Claim>,
    origin: Origin,
) -> Result<Checkpoint, StoreError> {
    let name = names::checkpoint(origin.epoch, origin.number);
    // The marker that had this number has kept the volume from changing since.
    if let Some(shipped) = client.read(&name, 0).await? {
        return Checkpoint::decode(&name, &shipped);
    }
    let snapshot = blocking(|| VolumeSnapshot::take(store))?;
    if let Some(claim) = &moved_out {
        check_continues(store, client, claim).await?;
    }
    let log_id = moved_out.map_or(origin.number, |claim| claim.log_id);
    let shipped = snapshot.ship(client, origin.epoch, &[]).await?;
    let checkpoint = Checkpoint { number: origin.number, log_id, ..shipped };
    client.store(&name, checkpoint.encode()).await?;
    blocking(|| marker::write(store, Marker { log_id: origin.number, epoch: 0 }))?;
    Ok(checkpoint)
}

/// A stopped volume, with an index of its whole log.
pub(crate) struct VolumeSnapshot {
    index: IndexSnapshot,
    segments: Vec<Arc<Segment>>,
}

impl VolumeSnapshot {
    /// Recovers the volume. Blocks.
    pub(crate) fn take(store: &Options) -> Result<Self, StoreError> {
        let (shared, _) = recovery::recover_volume(store.clone())?;
        checkpoint::take(&shared)?;
        Ok(Self { index: IndexSnapshot::take(&shared)?, segments: shared.segments.all() })
    }

    /// Puts the index, and the segments that the `stored` parts do not have exactly.
    ///
    /// Returns the checkpoint, which still lacks its number and its log.
    pub(crate) async fn ship(
        self,
        client: &Client,
        epoch: u64,
        stored: &[Extent],
    ) -> Result<Checkpoint, StoreError> {
        let Self { index, mut segments } = self;
        let start = index.segments.first().map_or(0, |first| first.base);
        segments.retain(|segment| segment.base >= start);
        let mut parts = Vec::new();
        for (at, segment) in segments.iter().enumerate() {
            let ranges = blocking(|| divide(segment, segments.get(at + 1), index.position));
            let ranges = ranges.map_err(|error| io_error("reading", &segment.path, error))?;
            let Some(end) = ranges.last().map(|last| last.end) else { continue };
            if let Some(same) = blocking(|| equal_parts(segment, end, stored)) {
                parts.extend(same);
                continue;
            }
            info!(
                target: LOG_TARGET,
                segment = at + 1, of = segments.len(), "moving the log into the object store"
            );
            let puts = ranges.into_iter().map(|range| put_part(client, epoch, segment, range));
            parts.extend(concurrently(UPLOADS, puts).try_collect::<Vec<_>>().await?);
        }
        if index.version > FormatVersion::V1 {
            client.store_guard(index.version).await?;
        }
        let files = if parts.is_empty() { Vec::new() } else { index.files };
        Ok(Checkpoint {
            epoch,
            number: 0,
            log_id: 0,
            time_ms: 0,
            position: index.position,
            next_chunk: 1,
            previous_seal: 0,
            segments: index.segments,
            parts,
            index: ShippedIndex::default().update(client, epoch, &files).await?,
        })
    }
}

/// Returns the parts that have all records of a segment up to `end`, if there are such.
fn equal_parts(segment: &Segment, end: u64, stored: &[Extent]) -> Option<Vec<Extent>> {
    let (mut parts, mut position) = (Vec::new(), segment.first());
    while position < end {
        let part = *stored.get(stored.binary_search_by_key(&position, |it| it.position).ok()?)?;
        let mut records = vec![0; part.len as usize];
        read_up_to(&File::open(&segment.path).ok()?, &mut records, position - segment.base).ok()?;
        parts.push(Some(part).filter(|part| part.len > 0 && part.matches(&records))?);
        position = part.end();
    }
    (position == end).then_some(parts)
}

/// Fails unless the volume has the last records of the log that moved out.
///
/// Positions would not do: an older copy can grow beyond that log's end.
pub(super) async fn check_continues(
    store: &Options,
    client: &Client,
    moved_out: &Claim,
) -> Result<(), StoreError> {
    let reader = Reader::new(client, store, Notes::default());
    let Some(last) = last_extent(&reader, moved_out).await? else { return Ok(()) };
    let continues = blocking(|| {
        let files = segment::list(&store.log_dir())?;
        // Without such a file, retention has dropped the records.
        let Some(file) = files.iter().rfind(|file| file.base <= last.position) else {
            return Ok(true);
        };
        let mut records = vec![0; last.len as usize];
        read_up_to(&File::open(&file.path)?, &mut records, last.position - file.base)?;
        Ok(last.matches(&records))
    });
    if continues.map_err(|error| io_error("reading", &store.dir, error))? {
        return Ok(());
    }
    Err(client.unusable(&format!(
        "{} lacks changes that the log had when it moved out, so it is an older copy; use the \
         volume that the log moved to, or an unused objectStoreUrl to accept the loss",
        store.dir.display()
    )))
}

/// Returns the end of a log at the time when it moved out, as far as its objects remain.
async fn last_extent(reader: &Reader<'_>, moved_out: &Claim) -> Result<Option<Extent>, StoreError> {
    let checkpoint = match reader.checkpoint(moved_out, None).await {
        Err(StoreError::BadObject { .. }) => return Ok(None),
        checkpoint => checkpoint?,
    };
    for mut tail in epochs::tails(&checkpoint, moved_out.origin, moved_out.epoch).into_iter().rev()
    {
        reader.list(&mut tail).await?;
        let Some((number, size)) = tail.chunks().filter(|at| at.1 > HEARTBEAT_BYTES).last() else {
            continue;
        };
        return match reader.chunk(tail.epoch, number, size).await {
            Ok(chunk) => Ok(chunk.extent()),
            Err(StoreError::BadObject { .. }) => break,
            Err(error) => Err(error),
        };
    }
    Ok(checkpoint.parts.last().copied())
}

/// Divides a segment into parts of whole records.
fn divide(
    segment: &Arc<Segment>,
    next: Option<&Arc<Segment>>,
    log_end: u64,
) -> io::Result<Vec<Range<u64>>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let mut scanner = Scanner::new(std::slice::from_ref(segment), 0, segment.first())?;
    while let ScanStep::Record { header, .. } = scanner.next()? {
        let end = header.position + header.record_len();
        match ranges.last_mut().filter(|range| end - range.start <= EXTENT_BYTES) {
            Some(range) => range.end = end,
            None => ranges.push(header.position..end),
        }
    }
    let end = match next {
        Some(next) => scan::header_at(next, next.first())?.and_then(|first| first.previous_end()),
        None => Some(log_end),
    };
    // Damage stops the scan, but the messages after it are still readable by position.
    let rest = ranges.last().map_or(segment.first(), |last| last.end)..end.unwrap_or(segment.end());
    if !rest.is_empty() {
        ranges.push(rest);
    }
    Ok(ranges)
}

async fn put_part(
    client: &Client,
    epoch: u64,
    segment: &Segment,
    range: Range<u64>,
) -> Result<Extent, StoreError> {
    let mut records = vec![0; (range.end - range.start) as usize];
    blocking(|| read_up_to(&File::open(&segment.path)?, &mut records, range.start - segment.base))
        .map_err(|error| io_error("reading", &segment.path, error))?;
    let part = Extent::part(epoch, range.start, &records);
    client.store(&part.name(), records.into()).await?;
    Ok(part)
}
