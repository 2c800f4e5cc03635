//! Repairs the end of the log after a crash, so that writing can continue.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::scan::{self, End};
use super::segment::{self, Segment};
use super::space::WritableSegment;
use crate::disk::calls::{Disk, write_all, write_zeros};

/// The end of a repaired log.
#[derive(Debug)]
pub(crate) struct Tail {
    /// The segment to continue in.
    pub(crate) current: WritableSegment,
    /// The following segment, if a blank one exists.
    pub(crate) next: Option<WritableSegment>,
}

/// Erases everything after `end`, so that it can never be mistaken for records, and syncs the rest.
///
/// The log is already synced up to `durable`. `torn` lists the data after `end`; the caller has
/// checked that none of it was ever durable.
pub(crate) fn repair(
    dir: &Path,
    segments: &mut Vec<Arc<Segment>>,
    end: End,
    durable: u64,
    torn: &[Range<u64>],
    segment_bytes: u64,
    disk: &dyn Disk,
) -> io::Result<Tail> {
    let next = remove_after(dir, segments, end.segment, torn, segment_bytes)?;
    let Some(current) = segments.last().cloned() else {
        return Err(io::ErrorKind::NotFound.into());
    };
    let file = open(&current)?;
    if file.metadata()?.len() < current.size {
        disk.allocate(&file, current.size)?;
        disk.sync(&file)?;
    }
    let in_current: Vec<_> = torn.iter().filter(|range| range.start < current.end()).collect();
    for range in &in_current {
        write_zeros(disk, &file, range.start - current.base, range.end - current.base)?;
    }
    if !in_current.is_empty() {
        disk.sync(&file)?;
    }
    for segment in segments.iter().filter(|segment| segment.end() > durable) {
        rewrite(segment, durable.max(segment.first()), end.position, disk)?;
    }
    Ok(Tail { current: (current, Arc::new(file)), next })
}

/// Gives the segments their size again, if only unused space was cut off.
pub(crate) fn restore_sizes(segments: &[Arc<Segment>], disk: &dyn Disk) -> io::Result<()> {
    for segment in segments.iter().filter(|segment| segment.is_cut_short()) {
        let file = open(segment)?;
        file.set_len(segment.size)?;
        disk.sync(&file)?;
    }
    Ok(())
}

/// Removes the segments after index `last`, except for a blank one that can be used next.
fn remove_after(
    dir: &Path,
    segments: &mut Vec<Arc<Segment>>,
    last: usize,
    torn: &[Range<u64>],
    segment_bytes: u64,
) -> io::Result<Option<WritableSegment>> {
    let after = segments.split_off((last + 1).min(segments.len()));
    let (mut next, mut removed) = (None, false);
    // Remove from the back, so that a crash leaves no gap.
    for (number, segment) in after.iter().enumerate().rev() {
        let blank = !torn.iter().any(|range| (segment.base..segment.end()).contains(&range.start));
        if number == 0 && segment.size == segment_bytes && blank {
            let file = open(segment)?;
            if file.metadata()?.len() == segment.size {
                next = Some((segment.clone(), Arc::new(file)));
                continue;
            }
        }
        fs::remove_file(&segment.path)?;
        removed = true;
    }
    if removed {
        segment::sync_dir(dir)?;
    }
    Ok(next)
}

/// Rewrites and syncs the bytes in `from..to`.
///
/// After a failed sync, the kernel may treat pages as clean that never reached the disk.
fn rewrite(segment: &Segment, from: u64, to: u64, disk: &dyn Disk) -> io::Result<()> {
    if from >= to.min(segment.end()) {
        return Ok(());
    }
    let file = open(segment)?;
    scan::for_each_chunk(segment, from, |position, chunk| {
        let len = to.saturating_sub(position).min(chunk.len() as u64) as usize;
        let bytes = chunk.get(..len).unwrap_or_default();
        write_all(disk, &file, &mut [IoSlice::new(bytes)], position - segment.base)?;
        Ok(position + (chunk.len() as u64) < to)
    })?;
    disk.sync(&file)
}

fn open(segment: &Segment) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(&segment.path)
}
