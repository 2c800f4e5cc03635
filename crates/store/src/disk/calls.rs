//! The log's system calls, behind a trait so that tests can inject failures.

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, IoSlice};
use std::path::Path;

use waybill_ops::platform;

/// The usage of a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// Space used by all programs.
    pub used: u64,
    /// Used plus available space.
    pub total: u64,
}

/// The system calls that can fail while the store runs. The defaults call the operating system.
pub trait Disk: Debug + Send + Sync {
    /// Writes as much of `parts` as possible at `offset`. Returns the number of bytes written.
    ///
    /// # Errors
    /// Any error from the operating system.
    fn write_at(&self, file: &File, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        Ok(rustix::io::pwritev(file, parts, offset)?)
    }

    /// Makes everything written to `file` durable.
    ///
    /// # Errors
    /// Any error from the operating system. The data may or may not have reached the disk.
    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    /// Extends `file` to at least `size` bytes and reserves its blocks. New bytes read as zero.
    ///
    /// # Errors
    /// Any error from the operating system; `StorageFull` if there is no space.
    fn allocate(&self, file: &File, size: u64) -> io::Result<()> {
        if platform::reserve(file, size)? {
            return Ok(());
        }
        write_zeros(self, file, file.metadata()?.len(), size)
    }

    /// Removes a file durably. A missing file is not an error.
    ///
    /// # Errors
    /// Any error from the operating system.
    fn remove(&self, path: &Path) -> io::Result<()> {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }

    /// Returns the usage of the disk that contains `dir`.
    ///
    /// # Errors
    /// Any error from the operating system.
    fn usage(&self, dir: &Path) -> io::Result<DiskUsage> {
        let found = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        // Blocks reserved for the superuser count towards neither figure.
        let used = bytes(found.f_blocks.saturating_sub(found.f_bfree));
        Ok(DiskUsage { used, total: used.saturating_add(bytes(found.f_bavail)) })
    }

    /// Returns a text that changes whenever the machine starts, if the system has one.
    fn boot_id(&self) -> Option<String> {
        platform::boot_id()
    }

    /// Called before every write of the index.
    ///
    /// # Errors
    /// A returned error fails the write.
    fn before_index_write(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The disk without injected failures.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {}

/// The most buffers that one system call accepts (`IOV_MAX`).
const MAX_PARTS: usize = 1024;

/// Writes all of `parts` contiguously at `offset`.
pub(crate) fn write_all<D: Disk + ?Sized>(
    disk: &D,
    file: &File,
    mut parts: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    while !parts.is_empty() {
        let some = parts.get(..MAX_PARTS).unwrap_or(parts);
        match disk.write_at(file, some, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                IoSlice::advance_slices(&mut parts, written);
                offset += written as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes zeros from `from` up to `to`.
pub(crate) fn write_zeros<D: Disk + ?Sized>(
    disk: &D,
    file: &File,
    from: u64,
    to: u64,
) -> io::Result<()> {
    let zeros = vec![0; 64 * 1024];
    let mut at = from;
    while at < to {
        let len = (to - at).min(zeros.len() as u64);
        let part = zeros.get(..len as usize).unwrap_or(&zeros);
        write_all(disk, file, &mut [IoSlice::new(part)], at)?;
        at += len;
    }
    Ok(())
}

/// Returns true if the error means that the disk or the quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
