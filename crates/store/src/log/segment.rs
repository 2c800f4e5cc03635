//! One file of the log.
//!
//! ```text
//! File:    log/<base position, 20 digits>.log, `size` bytes of reserved blocks
//! Header:  magic u32 · version u32 · base u64 · size u64 · seed u32 · crc u32
//!          (crc is the CRC-32C of the preceding 28 bytes)
//! Then:    records · zeros
//! ```
//! The random seed initialises the record checksums, so that stale bytes from another file are
//! never mistaken for a record.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::disk::calls::{Disk, write_all};
use crate::disk::modes;
use crate::rows::version::FormatVersion;
use crate::rows::{u32_at, u64_at};

/// Bytes before the first record.
pub(crate) const SEGMENT_HEADER: u64 = 32;
/// The base in the name of the empty file that keeps older releases out of a cache.
pub(crate) const GUARD_BASE: u64 = u64::MAX;
const MAGIC: u32 = u32::from_le_bytes(*b"WBs1");
const VERSION: u32 = 1;
const EXTENSION: &str = "log";
/// The name of a segment under construction. The file joins the log only when it is renamed.
const UNFINISHED: &str = "next.tmp";

/// The path and header of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    /// The log position of the file's first byte.
    pub(crate) base: u64,
    pub(crate) size: u64,
    pub(crate) seed: u32,
}

impl Segment {
    /// Describes a new segment in `dir`, with a random seed.
    pub(crate) fn new(dir: &Path, base: u64, size: u64) -> Self {
        Self { path: path(dir, base), base, size, seed: RandomState::new().hash_one(base) as u32 }
    }

    /// Returns true if the file exists and is smaller than it was created.
    pub(crate) fn is_cut_short(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.len() < self.size)
    }

    /// Returns the position of the first record.
    pub(crate) fn first(&self) -> u64 {
        self.base + SEGMENT_HEADER
    }

    /// Returns the position after the last byte, which is the base of the next segment.
    pub(crate) fn end(&self) -> u64 {
        self.base + self.size
    }

    /// Creates a segment durably. Removes the unfinished file on failure.
    pub(crate) fn create(
        dir: &Path,
        base: u64,
        size: u64,
        disk: &dyn Disk,
    ) -> io::Result<(Self, File)> {
        let unfinished = dir.join(UNFINISHED);
        let segment = Self::new(dir, base, size);
        let create = || {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .mode(modes::of_segments(dir))
                .open(&unfinished)?;
            disk.allocate(&file, size)?;
            segment.join_log(&file, &unfinished, dir, disk)?;
            Ok(file)
        };
        match create() {
            Ok(file) => Ok((segment, file)),
            Err(error) => {
                // Best effort: a leftover is overwritten by the next attempt.
                let _ = fs::remove_file(&unfinished);
                Err(error)
            }
        }
    }

    /// Like [`Segment::create`], from the file `blank`, which has `size` bytes of reserved blocks.
    pub(crate) fn from_blank(
        blank: &Path,
        dir: &Path,
        base: u64,
        size: u64,
        disk: &dyn Disk,
    ) -> io::Result<(Self, File)> {
        let segment = Self::new(dir, base, size);
        let file = OpenOptions::new().read(true).write(true).open(blank);
        match file.and_then(|file| segment.join_log(&file, blank, dir, disk).map(|()| file)) {
            Ok(file) => Ok((segment, file)),
            Err(_) => {
                // The log may be on another device.
                disk.remove(blank)?;
                Self::create(dir, base, size, disk)
            }
        }
    }

    fn join_log(&self, file: &File, from: &Path, dir: &Path, disk: &dyn Disk) -> io::Result<()> {
        write_all(disk, file, &mut [IoSlice::new(&self.header())], 0)?;
        disk.sync(file)?;
        fs::rename(from, &self.path)?;
        sync_dir(dir)
    }

    pub(crate) fn header(&self) -> [u8; SEGMENT_HEADER as usize] {
        let mut out = [0; SEGMENT_HEADER as usize];
        out[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4..8].copy_from_slice(&VERSION.to_le_bytes());
        out[8..16].copy_from_slice(&self.base.to_le_bytes());
        out[16..24].copy_from_slice(&self.size.to_le_bytes());
        out[24..28].copy_from_slice(&self.seed.to_le_bytes());
        let crc = crc32c::crc32c(&out[..28]);
        out[28..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Reads the header of an existing segment. Returns `None` if it is damaged.
    fn open(path: PathBuf, base: u64) -> io::Result<Option<Self>> {
        let mut header = [0; SEGMENT_HEADER as usize];
        match File::open(&path)?.read_exact_at(&mut header, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            other => other?,
        }
        let read = || {
            let segment =
                Self { path, base, size: u64_at(&header, 16)?, seed: u32_at(&header, 24)? };
            let valid = segment.header() == header && segment.size > SEGMENT_HEADER;
            valid.then_some(segment)
        };
        Ok(read())
    }
}

/// Returns the path of the segment at `base`.
pub(crate) fn path(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}.{EXTENSION}"))
}

/// A file that is named like a segment.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) path: PathBuf,
    pub(crate) base: u64,
    /// `None` if its header is damaged.
    pub(crate) segment: Option<Segment>,
}

/// Lists the segment files of a directory in log order.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<SegmentFile>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let base =
            path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
        if let (Some(base), Some(EXTENSION)) =
            (base, path.extension().and_then(|extension| extension.to_str()))
        {
            found.push(SegmentFile { segment: Segment::open(path.clone(), base)?, path, base });
        }
    }
    found.retain(|found| !(1..=FormatVersion::NEWEST.guard_base()).contains(&found.base));
    found.sort_by_key(|found| found.base);
    Ok(found)
}

/// Returns the highest version that has a guard in `dir`.
pub(crate) fn guarded_version(dir: &Path) -> FormatVersion {
    FormatVersion::of_guards(|version| path(dir, version.guard_base()).exists())
}

/// Keeps out releases that do not know this version.
///
/// The file is the intact header of a newer version, which their brokers and repairs reject.
pub(crate) fn write_guard(dir: &Path, version: FormatVersion) -> io::Result<()> {
    let guard = path(dir, version.guard_base());
    let mut header = Segment::new(dir, version.guard_base(), 0).header();
    header[4..8].copy_from_slice(&u32::from(version.number()).to_le_bytes());
    let crc = crc32c::crc32c(&header[..28]);
    header[28..].copy_from_slice(&crc.to_le_bytes());
    // Only the seed differs between two intact guards.
    let is_intact = |stored: [u8; SEGMENT_HEADER as usize]| {
        stored[..24] == header[..24] && stored[28..] == crc32c::crc32c(&stored[..28]).to_le_bytes()
    };
    if fs::read(&guard).is_ok_and(|stored| stored.try_into().is_ok_and(is_intact)) {
        return Ok(());
    }
    let unfinished = dir.join("guard.tmp");
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(modes::of_segments(dir))
        .open(&unfinished)?;
    file.write_all_at(&header, 0)?;
    file.sync_all()?;
    fs::rename(&unfinished, &guard)?;
    sync_dir(dir)
}

/// Makes created, renamed and removed names durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
