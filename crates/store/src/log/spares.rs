//! Spare files: the space that a truncation needs, kept from everything else on the disk.
//!
//! A spare is a blank file of a segment's size. It becomes a segment by a rename, so no other
//! program can take its blocks in between.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::segment::Segment;
use crate::disk::calls::Disk;
use crate::disk::modes;
use crate::options::Options;

/// The copies of one segment's messages can be larger than that segment.
const SPARES_MAX: u64 = 2;
/// Spares take at most this part of a disk, which the default retention leaves free anyway.
const DISK_DIVISOR: u64 = 4;
/// The unit in which the system counts a file's blocks.
const BLOCK_BYTES: u64 = 512;

/// The files `spare-0` and `spare-1` in the store's directory. One thread changes them at a time.
#[derive(Debug)]
pub(crate) struct Spares {
    dir: PathBuf,
    log_dir: PathBuf,
    bytes: u64,
    disk: Arc<dyn Disk>,
    /// 0 for a cache, which frees space by eviction.
    max: u64,
    count: AtomicU64,
}

impl Spares {
    /// Keeps the spares of an earlier run, if they are complete.
    pub(crate) fn open(options: &Options) -> Self {
        let spares = Self {
            dir: options.dir.clone(),
            log_dir: options.log_dir(),
            bytes: options.segment_bytes,
            disk: options.disk.clone(),
            max: if options.objects.is_some() { 0 } else { SPARES_MAX },
            count: AtomicU64::new(0),
        };
        let count = (0..spares.max).take_while(|number| spares.is_complete(*number)).count() as u64;
        spares.count.store(count, Ordering::Relaxed);
        for number in count..SPARES_MAX {
            // Best effort: a leftover is overwritten when its number is needed.
            let _ = fs::remove_file(spares.path(number));
        }
        spares
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the spares that a log needs which has this many segments to free.
    pub(crate) fn wanted(&self, closed_segments: u64) -> u64 {
        let needed = self.max.min(closed_segments);
        if needed == 0 {
            return 0;
        }
        let total = self.disk.usage(&self.dir).map_or(u64::MAX, |usage| usage.total);
        needed.min(total / DISK_DIVISOR / self.bytes)
    }

    /// Creates spares until there are `wanted`.
    pub(crate) fn fill(&self, wanted: u64) -> io::Result<()> {
        for number in self.count()..wanted {
            let (path, mut options) = (self.path(number), OpenOptions::new());
            options.write(true).create(true).truncate(true).mode(modes::of_segments(&self.log_dir));
            if let Err(error) = self.disk.allocate(&options.open(&path)?, self.bytes) {
                // Best effort: a leftover is overwritten by the next attempt.
                let _ = fs::remove_file(path);
                return Err(error);
            }
            self.count.store(number + 1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Turns a spare into the segment at `base`.
    pub(crate) fn use_as_segment(&self, base: u64) -> io::Result<(Segment, File)> {
        let path = self.take().ok_or(io::ErrorKind::StorageFull)?;
        Segment::from_blank(&path, &self.log_dir, base, self.bytes, &*self.disk)
    }

    /// Gives a spare's space back to the disk. Returns false if there is none.
    pub(crate) fn release(&self) -> bool {
        self.take().is_some_and(|path| self.disk.remove(&path).is_ok())
    }

    fn take(&self) -> Option<PathBuf> {
        let number = self.count().checked_sub(1)?;
        self.count.store(number, Ordering::Relaxed);
        Some(self.path(number))
    }

    /// A copy of the directory may have the size without the blocks.
    fn is_complete(&self, number: u64) -> bool {
        fs::metadata(self.path(number)).is_ok_and(|file| {
            file.len() == self.bytes && file.blocks().saturating_mul(BLOCK_BYTES) >= self.bytes
        })
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("spare-{number}"))
    }
}
