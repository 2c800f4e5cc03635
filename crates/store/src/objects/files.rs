//! The segment files of the cache. They are sparse and never synced, so checksums decide.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{Extent, SegmentId};
use crate::disk::calls::{Disk, write_all};
use crate::disk::modes;
use crate::error::{StoreError, io_error};
use crate::log::record::HEADER;
use crate::log::segment::{self, GUARD_BASE, Segment};
use crate::options::Options;

/// The directory of the segment files.
#[derive(Debug)]
pub(crate) struct SegmentFiles {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
}

impl SegmentFiles {
    pub(crate) fn new(options: &Options) -> Self {
        Self { dir: options.log_dir(), disk: options.disk.clone() }
    }

    pub(crate) fn segment(&self, SegmentId { base, size, seed }: SegmentId) -> Segment {
        Segment { path: segment::path(&self.dir, base), base, size, seed }
    }

    /// Returns the records of an extent, if the file has them intact.
    pub(crate) fn read(&self, id: SegmentId, extent: Extent) -> Option<Bytes> {
        self.read_all(id, &[extent])
    }

    /// Returns the records of consecutive extents, if the file has them all intact.
    pub(crate) fn read_all(&self, id: SegmentId, extents: &[Extent]) -> Option<Bytes> {
        let file = File::open(self.segment(id).path).ok()?;
        let mut records = vec![0; extents.iter().map(|extent| extent.len as usize).sum()];
        file.read_exact_at(&mut records, extents.first()?.position - id.base).ok()?;
        let mut rest = records.as_slice();
        for extent in extents {
            let (own, later) = rest.split_at_checked(extent.len as usize)?;
            if !extent.matches(own) {
                return None;
            }
            rest = later;
        }
        Some(records.into())
    }

    /// Returns false if the file has a hole or nothing where an extent starts.
    pub(crate) fn may_have(&self, id: SegmentId, extent: Extent) -> bool {
        let mut header = [0; HEADER];
        let read = |file: File| file.read_exact_at(&mut header, extent.position - id.base);
        File::open(self.segment(id).path).and_then(read).is_ok() && header != [0; HEADER]
    }

    pub(crate) fn write(
        &self,
        id: SegmentId,
        position: u64,
        records: &[u8],
    ) -> Result<(), StoreError> {
        let parts = &mut [IoSlice::new(records)];
        self.change(id, |file| write_all(&*self.disk, file, parts, position - id.base))
    }

    /// Erases everything from `position` on.
    pub(crate) fn cut(&self, id: SegmentId, position: u64) -> Result<(), StoreError> {
        self.change(id, |file| file.set_len(position - id.base))
    }

    /// Reserves the blocks of the whole segment.
    pub(crate) fn allocate(&self, id: SegmentId) -> Result<(), StoreError> {
        self.change(id, |file| self.disk.allocate(file, id.size))
    }

    pub(crate) fn sync(&self, id: SegmentId) -> Result<(), StoreError> {
        self.change(id, |file| self.disk.sync(file))
    }

    /// Removes a file. Freeing its blocks is slow, and waits until the result is dropped.
    pub(crate) fn unlink(&self, id: SegmentId) -> Option<File> {
        let path = self.segment(id).path;
        let file = File::open(&path).ok();
        // Best effort: the next start finds a leftover.
        let _ = fs::remove_file(path);
        file
    }

    /// Removes the files whose bases `keep` rejects. Returns the bases of the others, in order.
    pub(crate) fn retain(&self, keep: impl Fn(u64) -> bool) -> Result<Vec<u64>, StoreError> {
        let failed = |error| io_error("cleaning", &self.dir, error);
        let mut kept = Vec::new();
        for file in segment::list(&self.dir).map_err(failed)? {
            if keep(file.base) {
                kept.push(file.base);
            } else if file.base != GUARD_BASE {
                fs::remove_file(file.path).map_err(failed)?;
            }
        }
        Ok(kept)
    }

    /// Returns the free space on the disk, which is unlimited if unknown.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.disk.usage(&self.dir).map_or(u64::MAX, |usage| usage.total.saturating_sub(usage.used))
    }

    /// Opens or creates a file, writes its header and applies `change`.
    fn change(
        &self,
        id: SegmentId,
        change: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let segment = self.segment(id);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        options.mode(modes::of_segments(&self.dir));
        let changed = options.open(&segment.path).and_then(|file| {
            file.write_all_at(&segment.header(), 0)?;
            change(&file)
        });
        changed.map_err(|error| io_error("writing", &segment.path, error))
    }
}
