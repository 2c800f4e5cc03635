//! Sequential reading of the log, mainly for recovery.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use waybill_ops::platform;

use super::record::{self, ALIGN, HEADER, Header, MAGIC};
use super::segment::Segment;
use crate::rows::u32_at;

/// The number of bytes read from a file at a time.
const CHUNK: usize = 1024 * 1024;

/// The reason given at the clean end of the log, or of the last segment scanned.
pub(crate) const NOTHING_WRITTEN: &str = "nothing is written";
/// The reason given for a record with a valid header and a damaged body.
pub(crate) const BAD_CHECKSUM: &str = "the checksum does not match";

/// The next item of a scan.
#[derive(Debug)]
pub(crate) enum ScanStep<'a> {
    /// A valid record.
    Record { header: Header, body: &'a [u8] },
    /// No valid record follows.
    End(End),
}

/// The point where valid records end, and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) position: u64,
    /// The index of the segment that contains the position.
    pub(crate) segment: usize,
    pub(crate) reason: &'static str,
}

/// Reads and fully verifies records one by one.
#[derive(Debug)]
pub(crate) struct Scanner<'a> {
    segments: &'a [Arc<Segment>],
    window: Window,
    /// The index of the segment being read.
    at: usize,
    position: u64,
    /// The end of the last valid record, and the index of its segment.
    end: (u64, usize),
}

impl<'a> Scanner<'a> {
    /// Starts after a record that ends at `position` in segment number `at`.
    pub(crate) fn new(segments: &'a [Arc<Segment>], at: usize, position: u64) -> io::Result<Self> {
        let segment = segments.get(at).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self {
            segments,
            window: Window::open(segment.clone())?,
            at,
            position,
            end: (position, at),
        })
    }

    /// Reads the next record.
    pub(crate) fn next(&mut self) -> io::Result<ScanStep<'_>> {
        let (seed, header) = match self.find_header()? {
            Ok(found) => found,
            Err(reason) => {
                return Ok(ScanStep::End(End {
                    position: self.end.0,
                    segment: self.end.1,
                    reason,
                }));
            }
        };
        let body_start = self.position + HEADER as u64;
        let body = self.window.bytes(body_start, header.body_len as usize)?;
        if !record::verify(&header, body, seed) {
            let reason = BAD_CHECKSUM;
            return Ok(ScanStep::End(End { position: self.end.0, segment: self.end.1, reason }));
        }
        self.position += header.record_len();
        self.end = (self.position, self.at);
        Ok(ScanStep::Record { header, body })
    }

    /// Returns the segment's seed and the next header, or the reason why no record follows.
    fn find_header(&mut self) -> io::Result<Result<(u32, Header), &'static str>> {
        loop {
            let seed = self.window.segment.seed;
            let remaining = self.window.segment.end().saturating_sub(self.position);
            let bytes = if remaining < HEADER as u64 {
                &[]
            } else {
                self.window.bytes(self.position, HEADER)?
            };
            let blank = bytes.iter().all(|byte| *byte == 0);
            return Ok(match Header::decode(bytes, seed) {
                Some(header) if header.position != self.position => {
                    Err("the record belongs elsewhere")
                }
                Some(header) if header.record_len() > remaining => {
                    Err("the record is longer than the segment")
                }
                Some(header) => Ok((seed, header)),
                None if !blank => Err("the header is damaged"),
                // The writer skips the rest of a segment when a record does not fit.
                None if self.enter_next()? => continue,
                None => Err(NOTHING_WRITTEN),
            });
        }
    }

    /// Moves to the next segment if the log continues there.
    fn enter_next(&mut self) -> io::Result<bool> {
        let Some(next) = self.segments.get(self.at + 1) else { return Ok(false) };
        let mut window = Window::open(next.clone())?;
        let header = Header::decode(window.bytes(next.first(), HEADER)?, next.seed);
        let continued = header.is_some_and(|header| {
            header.position == next.first() && header.previous_end() == Some(self.end.0)
        });
        if continued {
            self.at += 1;
            self.position = next.first();
            self.window = window;
        }
        Ok(continued)
    }
}

/// Returns the header of the record at `position`, if one starts there.
pub(crate) fn header_at(segment: &Arc<Segment>, position: u64) -> io::Result<Option<Header>> {
    let mut window = Window::open(segment.clone())?;
    let header = Header::decode(window.bytes(position, HEADER)?, segment.seed);
    Ok(header.filter(|header| header.position == position))
}

/// The data found after the last valid record.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The position of a record which proves that the damaged part had been durable.
    pub(crate) proof_of_loss: Option<u64>,
    /// The log ranges that contain non-zero bytes, in order.
    pub(crate) written: Vec<Range<u64>>,
}

/// Examines everything after `end`.
pub(crate) fn survey(segments: &[Arc<Segment>], end: End) -> io::Result<Survey> {
    let mut survey = Survey::default();
    for (number, segment) in segments.iter().enumerate().skip(end.segment) {
        let start = if number == end.segment { end.position } else { segment.first() };
        for_each_chunk(segment, start, |at, chunk| {
            if chunk.iter().any(|byte| *byte != 0) {
                survey.written.push(at..at + chunk.len() as u64);
                if let Some(offset) = find_durable_beyond(end.position, segment, at, chunk) {
                    survey.proof_of_loss.get_or_insert(offset);
                }
            }
            Ok(true)
        })?;
    }
    Ok(survey)
}

/// Finds a header whose durable mark exceeds `position`, in a chunk at log position `at`.
fn find_durable_beyond(position: u64, segment: &Segment, at: u64, chunk: &[u8]) -> Option<u64> {
    let offsets =
        (0..chunk.len()).step_by(ALIGN).filter(|offset| u32_at(chunk, *offset) == Some(MAGIC));
    offsets.map(|offset| (at + offset as u64, chunk.get(offset..).unwrap_or_default())).find_map(
        |(here, bytes)| {
            let header = Header::decode(bytes, segment.seed)?;
            (header.position == here && header.durable > position).then_some(here)
        },
    )
}

/// Passes the segment's data from log position `start` to `each`, until it returns false.
///
/// Chunks overlap by the size of a header.
pub(crate) fn for_each_chunk(
    segment: &Segment,
    start: u64,
    mut each: impl FnMut(u64, &[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    let file = File::open(&segment.path)?;
    // Skip blocks that were reserved but never written, and disable read-ahead, so that the page
    // cache does not fill with zeros.
    platform::avoid_read_ahead(&file)?;
    let len = file.metadata()?.len().min(segment.size);
    let mut offset = start - segment.base;
    let mut chunk = vec![0; CHUNK];
    while offset < len {
        let Some(found) = platform::next_data(&file, offset)? else { return Ok(()) };
        let data = offset.max(found.start - found.start % ALIGN as u64);
        let hole = found.end.min(len);
        let size = hole.saturating_sub(data).min(CHUNK as u64) as usize;
        let Some(bytes) = chunk.get_mut(..size).filter(|bytes| !bytes.is_empty()) else {
            return Ok(());
        };
        file.read_exact_at(bytes, data)?;
        if !each(segment.base + data, bytes)? {
            return Ok(());
        }
        // A header can cross the end of a chunk, but cannot extend into a hole.
        offset = data + size as u64;
        if offset < hole {
            offset -= HEADER as u64;
        }
    }
    Ok(())
}

/// A buffered part of a segment file. Bytes past the end of the file read as zero.
#[derive(Debug)]
struct Window {
    segment: Arc<Segment>,
    file: File,
    start: u64,
    bytes: Vec<u8>,
}

impl Window {
    fn open(segment: Arc<Segment>) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).open(&segment.path)?;
        Ok(Self { start: segment.base, segment, file, bytes: Vec::new() })
    }

    /// Returns `len` bytes at a log position.
    fn bytes(&mut self, position: u64, len: usize) -> io::Result<&[u8]> {
        let inside =
            position >= self.start && position + len as u64 <= self.start + self.bytes.len() as u64;
        if !inside {
            self.bytes.clear();
            self.bytes.resize(len.max(CHUNK), 0);
            self.start = position;
            let mut filled = 0;
            while let Some(rest) = self.bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
                match self.file.read_at(rest, position - self.segment.base + filled as u64) {
                    Ok(0) => break,
                    Ok(read) => filled += read,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let from = (position - self.start) as usize;
        Ok(self.bytes.get(from..from + len).unwrap_or_default())
    }
}
