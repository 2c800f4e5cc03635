//! The list of segments, and payload reads by position.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use parking_lot::{Mutex, RwLock};
use rustix::buffer::spare_capacity;
use rustix::io::{pread, retry_on_intr};

use super::record::{self, APPEND_HEAD};
use super::segment::Segment;
use crate::disk::calls::Disk;
use crate::error::StoreError;

/// The maximum number of files kept open for reading.
const OPEN_FILES: usize = 64;

/// The segments, by position.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    list: RwLock<Vec<Arc<Segment>>>,
    /// Open files by segment base, most recently used last.
    files: Mutex<Vec<(u64, Arc<File>)>>,
    /// The end of the committed data. Reads must stay below it.
    committed: AtomicU64,
    /// True while a file is deleted that the list no longer has.
    removing: AtomicBool,
}

impl Segments {
    /// Creates the list for a log that is committed up to `committed`.
    pub(crate) fn new(list: Vec<Arc<Segment>>, committed: u64) -> Self {
        Self { list: RwLock::new(list), committed: AtomicU64::new(committed), ..Self::default() }
    }

    /// Appends a segment.
    pub(crate) fn push(&self, segment: Arc<Segment>) {
        self.list.write().push(segment);
    }

    /// Returns the base of the segment that contains `position`, or 0 if it precedes all segments.
    pub(crate) fn base_of(&self, position: u64) -> u64 {
        base_of(&self.list.read(), position)
    }

    /// Returns the base of the oldest segment.
    pub(crate) fn first_base(&self) -> u64 {
        self.list.read().first().map_or(0, |segment| segment.base)
    }

    pub(crate) fn len(&self) -> usize {
        self.list.read().len()
    }

    /// Returns all segments in order. The last one is the active segment.
    pub(crate) fn all(&self) -> Vec<Arc<Segment>> {
        self.list.read().clone()
    }

    /// Removes the oldest segment if it ends at or before `until`, or else returns `None`.
    ///
    /// The segment is first hidden from readers, then its file is deleted durably.
    pub(crate) fn remove_first(
        &self,
        until: u64,
        disk: &dyn Disk,
    ) -> Option<io::Result<Arc<Segment>>> {
        let first = {
            let mut list = self.list.write();
            let first =
                list.first().filter(|segment| segment.end() <= until && list.len() > 1)?.clone();
            self.removing.store(true, Ordering::Release);
            list.remove(0);
            first
        };
        self.close_file(first.base);
        let removed = disk.remove(&first.path);
        if removed.is_err() {
            self.list.write().insert(0, first.clone());
        }
        self.removing.store(false, Ordering::Release);
        Some(removed.map(|()| first))
    }

    /// Returns true if a file before the log's start, `start`, may still exist.
    pub(crate) fn has_files_before(&self, start: u64) -> bool {
        let list = self.list.read();
        list.first().is_some_and(|first| first.end() <= start)
            || self.removing.load(Ordering::Acquire)
    }

    /// Closes the file of the segment at `base`, so that the next read opens it again.
    pub(crate) fn close_file(&self, base: u64) {
        self.files.lock().retain(|(open, _)| *open != base);
    }

    /// Makes the log readable up to `position`.
    pub(crate) fn set_committed(&self, position: u64) {
        self.committed.store(position, Ordering::Release);
    }

    /// Returns the end of the committed data.
    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// Reads the payload that was appended or parked at `position`.
    ///
    /// A payload of up to `expected` bytes takes one system call, and a longer one two.
    pub(crate) fn read(&self, position: u64, expected: u32) -> Result<Bytes, StoreError> {
        let not_found = || StoreError::NotFound(position);
        let segment = self.find(position).ok_or_else(not_found)?;
        let file = self.file(&segment).map_err(|error| match self.has(&segment) {
            true => read_error(&segment, error),
            false => not_found(),
        })?;
        let offset = position - segment.base;
        let available = segment.end().min(self.committed()).saturating_sub(position);
        let available = usize::try_from(available).unwrap_or(usize::MAX);

        let mut bytes = read_new(&file, (APPEND_HEAD + expected as usize).min(available), offset)
            .map_err(|error| read_error(&segment, error))?;
        let read = bytes.len();
        let len = APPEND_HEAD + record::payload_len(&bytes).ok_or_else(not_found)? as usize;
        if len > available {
            return Err(not_found());
        }
        let corrupt = |reason: &str| StoreError::Corrupt {
            file: segment.path.clone(),
            position,
            reason: reason.into(),
        };
        bytes.resize(len, 0);
        if let Some(rest) = bytes.get_mut(read..) {
            file.read_exact_at(rest, offset + read as u64).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => corrupt("the file is too short"),
                _ => read_error(&segment, error),
            })?;
        }
        verified_payload(&bytes, &segment, position)?;
        let mut payload = Bytes::from(bytes);
        payload.advance(APPEND_HEAD);
        Ok(payload)
    }

    /// Reads as much of `range` as its first segment has, unverified. Returns `None` on any error.
    pub(crate) fn read_range(&self, range: Range<u64>) -> Option<(Arc<Segment>, Bytes)> {
        let segment = self.find(range.start)?;
        let len = range.end.min(segment.end()).min(self.committed()).checked_sub(range.start)?;
        let len = usize::try_from(len).ok()?;
        let file = self.file(&segment).ok()?;
        let bytes = read_new(&file, len, range.start - segment.base).ok()?;
        (bytes.len() == len).then(|| (segment, bytes.into()))
    }

    /// Returns the segment that contains `position`.
    pub(crate) fn find(&self, position: u64) -> Option<Arc<Segment>> {
        let list = self.list.read();
        let after = list.partition_point(|segment| segment.base <= position);
        list.get(after.checked_sub(1)?)
            .filter(|segment| (segment.first()..segment.end()).contains(&position))
            .cloned()
    }

    fn has(&self, segment: &Segment) -> bool {
        self.list.read().binary_search_by_key(&segment.base, |listed| listed.base).is_ok()
    }

    /// Returns the segment's file from the cache, opening it if necessary.
    fn file(&self, segment: &Segment) -> io::Result<Arc<File>> {
        let mut files = self.files.lock();
        if let Some(at) = files.iter().position(|(base, _)| *base == segment.base) {
            if let Some(since) = files.get_mut(at..) {
                since.rotate_left(1);
            }
        } else {
            let file = OpenOptions::new().read(true).open(&segment.path)?;
            // Do not cache the file of a segment that was just removed: its space would stay in
            // use.
            if !self.has(segment) {
                return Ok(Arc::new(file));
            }
            if files.len() == OPEN_FILES {
                files.remove(0);
            }
            files.push((segment.base, Arc::new(file)));
        }
        files.last().map(|(_, file)| file.clone()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// Returns the base of the segment that contains `position`, or 0 if it precedes all segments.
pub(crate) fn base_of(segments: &[Arc<Segment>], position: u64) -> u64 {
    let after = segments.partition_point(|segment| segment.base <= position);
    after.checked_sub(1).and_then(|at| segments.get(at)).map_or(0, |segment| segment.base)
}

/// Like [`Segments::read`], for `bytes` that reach from `position` to the end of a record.
pub(crate) fn payload_in(
    bytes: &[u8],
    segment: &Segment,
    position: u64,
) -> Result<Bytes, StoreError> {
    verified_payload(bytes, segment, position).map(Bytes::copy_from_slice)
}

/// Verifies the operation that `bytes` start with, and returns its payload.
pub(crate) fn verified_payload<'a>(
    bytes: &'a [u8],
    segment: &Segment,
    position: u64,
) -> Result<&'a [u8], StoreError> {
    let operation =
        record::payload_len(bytes).and_then(|len| bytes.get(..APPEND_HEAD + len as usize));
    let (stored, covered) =
        operation.and_then(<[u8]>::split_first_chunk).ok_or(StoreError::NotFound(position))?;
    if crc32c::crc32c(covered) ^ record::seal(segment.seed, position) != u32::from_le_bytes(*stored)
    {
        let reason = "the checksum does not match".into();
        return Err(StoreError::Corrupt { file: segment.path.clone(), position, reason });
    }
    Ok(covered.get(APPEND_HEAD - stored.len()..).unwrap_or_default())
}

fn read_error(segment: &Segment, error: io::Error) -> StoreError {
    StoreError::io(format!("reading {}", segment.path.display()), error)
}

/// Reads `len` bytes, or to the end of the file, into memory that need not be zeroed first.
fn read_new(file: &File, len: usize, offset: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let next = offset + bytes.len() as u64;
        if retry_on_intr(|| pread(file, spare_capacity(&mut bytes), next))? == 0 {
            break;
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

/// Reads until `buffer` is full or the file ends.
pub(crate) fn read_up_to(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
