//! The file that says how far the log was confirmed.
//!
//! A log cannot prove its own length: a lost end looks like a write that never finished. So the
//! position is also written to this file, after each sync and before the commits complete. The file
//! is not synced. After a crash of the process it is exact, and after one of the machine it may be
//! behind, but never ahead.
//!
//! ```text
//! confirmed: magic u32 · durable u64 · written u64 · cache u64 · crc u32, little-endian
//!   durable  the log is synced up to here
//!   written  the log is confirmed up to here; beyond `durable` only with `Flush::Async`
//!   cache    identifies the page cache that has the rest, or is all ones after a clean stop
//! ```

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::disk::calls::Disk;
use crate::disk::modes;
use crate::rows::u64_at;

/// The name of the file in the store's directory.
pub(crate) const FILE: &str = "confirmed";
const MAGIC: [u8; 4] = *b"WBc1";
const BYTES: usize = 32;
const UNKNOWN_CACHE: u64 = 0;
const CLOSED: u64 = u64::MAX;

/// What the file proves. The default proves nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Confirmed {
    /// The log must reach this position.
    pub(crate) position: u64,
    /// The end of the confirmed records, of which a crash of the machine may have taken some.
    pub(crate) written: u64,
    /// True if nothing after `position` was confirmed.
    pub(crate) is_exact: bool,
    /// True if the store was closed.
    pub(crate) is_closed: bool,
    /// True if the file has invalid contents.
    pub(crate) is_damaged: bool,
}

impl Confirmed {
    /// Reads the file. Older releases wrote none, and a crash may leave it empty.
    pub(crate) fn read(dir: &Path, disk: &dyn Disk) -> io::Result<Self> {
        let bytes = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => bytes?,
        };
        let [durable, written, cache] = [4, 12, 20].map(|at| u64_at(&bytes, at).unwrap_or(0));
        if bytes != encode(durable, written, cache) {
            return Ok(Self { is_damaged: bytes.iter().any(|byte| *byte != 0), ..Self::default() });
        }
        let is_closed = cache == CLOSED;
        let is_exact = is_closed || (cache != UNKNOWN_CACHE && cache == page_cache(dir, disk)?);
        let position = if is_exact { written } else { durable };
        Ok(Self { position, written, is_exact, is_closed, is_damaged: false })
    }
}

/// The file, open for writing.
#[derive(Debug)]
pub(crate) struct ConfirmedFile {
    file: File,
    cache: u64,
}

impl ConfirmedFile {
    /// Opens or creates the file for a log that is durable up to `end`, and had the state `before`.
    pub(crate) fn open(
        dir: &Path,
        disk: &dyn Disk,
        end: u64,
        before: Confirmed,
    ) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(before.is_damaged).mode(modes::of_files(dir));
        let opened = Self { file: options.open(dir.join(FILE))?, cache: page_cache(dir, disk)? };
        opened.write(end, end)?;
        if before.is_closed {
            // Or the file could still say so after a crash of the machine.
            opened.file.sync_data()?;
        }
        Ok(opened)
    }

    pub(crate) fn write(&self, durable: u64, written: u64) -> io::Result<()> {
        self.file.write_all_at(&encode(durable, written, self.cache), 0)
    }

    /// Records durably that the log is synced and ends at `end`.
    pub(crate) fn close(&self, end: u64) -> io::Result<()> {
        self.file.write_all_at(&encode(end, end, CLOSED), 0)?;
        self.file.sync_data()
    }
}

fn encode(durable: u64, written: u64, cache: u64) -> [u8; BYTES] {
    let mut out = [0; BYTES];
    out[0..4].copy_from_slice(&MAGIC);
    out[4..12].copy_from_slice(&durable.to_le_bytes());
    out[12..20].copy_from_slice(&written.to_le_bytes());
    out[20..28].copy_from_slice(&cache.to_le_bytes());
    let crc = crc32c::crc32c(&out[..28]);
    out[28..].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Returns a number that changes with each boot, and in a snapshot on another device.
fn page_cache(dir: &Path, disk: &dyn Disk) -> io::Result<u64> {
    let Some(boot) = disk.boot_id() else { return Ok(UNKNOWN_CACHE) };
    let device = crc32c::crc32c(&fs::metadata(dir)?.dev().to_le_bytes());
    Ok((u64::from(crc32c::crc32c(boot.as_bytes())) << 32) | u64::from(device))
}
