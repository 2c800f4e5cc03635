//! Reads the log of an open store for a backup.
//!
//! The log up to any record is a consistent state, and rebuilds the index. Those bytes never
//! change, so a reader needs no lock and pins nothing. If retention removes a segment first, the
//! reader takes a new outline, whose log has restated everything that still applies.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use crate::error::{StoreError, io_error};
use crate::log::outline::{LogOutline, PART_BYTES, SegmentContents, SegmentOutline, part_checksum};
use crate::log::scan::{ScanStep, Scanner};
use crate::log::segment::Segment;

impl Store {
    /// Returns the log with every batch committed so far. Its end may not be durable yet.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if a truncation intervened.
    pub fn outline(&self) -> Result<LogOutline, StoreError> {
        let (start, end) = {
            let state = self.shared().state.read();
            (state.start(), state.applied().position)
        };
        let mut segments = self.shared().segments.all();
        segments.retain(|segment| segment.end() > start && segment.first() <= end);
        if segments.first().is_none_or(|first| first.base > start) {
            return Err(StoreError::Busy);
        }
        let outline =
            |it: &Arc<Segment>| SegmentOutline { base: it.base, size: it.size, seed: it.seed };
        Ok(LogOutline { end, segments: segments.iter().map(outline).collect() })
    }

    /// Keeps further batches from becoming visible or confirmed, for at most 100 ms.
    ///
    /// Returns the number of the pause, or `None` during another.
    #[must_use]
    pub fn pause_commits(&self) -> Option<u64> {
        self.shared().pause.begin()
    }

    /// Ends the pause with this number. Returns whether it has lasted until now.
    #[must_use]
    pub fn resume_commits(&self, pause: u64) -> bool {
        self.shared().pause.end(pause)
    }

    /// Verifies the records of a segment that precede `end`, and returns their checksums. Blocks.
    ///
    /// A running broker never reads most of its log again, but a restore needs every record.
    ///
    /// # Errors
    /// [`StoreError::NotFound`] if there is no such segment or `end` is not committed,
    /// [`StoreError::Corrupt`], [`StoreError::Io`].
    pub fn check_segment(
        &self,
        base: u64,
        seed: u32,
        end: u64,
    ) -> Result<SegmentContents, StoreError> {
        let (segment, next) = self.find_segment(base, seed)?;
        if end > self.shared().segments.committed() {
            return Err(StoreError::NotFound(end));
        }
        if let Some(link) = self.link() {
            let contents = link.check_segment(&segment, end)?;
            // The objects of a truncated segment would look like its end.
            return match base < self.shared().log_start() {
                true => Err(StoreError::NotFound(base)),
                false => Ok(contents),
            };
        }
        let failed = |error| self.read_error(&segment, error);
        let bytes = self.verify(&segment, next, end)? - base;
        let checksum = |offset| {
            read(&segment, offset, PART_BYTES.min(bytes - offset)).map(|part| part_checksum(&part))
        };
        let parts: io::Result<_> = (0..bytes).step_by(PART_BYTES as usize).map(checksum).collect();
        Ok(SegmentContents { bytes, parts: parts.map_err(failed)? })
    }

    /// Verifies the records of a volume's segment number `turn`, modulo their number. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`] for damage; another after a truncation.
    pub fn verify_segment(&self, turn: u64) -> Result<(), StoreError> {
        let LogOutline { end, segments } = self.outline()?;
        let chosen = segments.get((turn % segments.len().max(1) as u64) as usize);
        let Some(chosen) = chosen.filter(|_| self.link().is_none()) else { return Ok(()) };
        let (segment, next) = self.find_segment(chosen.base, chosen.seed)?;
        self.verify(&segment, next, end).map(drop)
    }

    /// Returns the end of the segment's records that precede `end`.
    fn verify(
        &self,
        segment: &Arc<Segment>,
        next: Option<Arc<Segment>>,
        end: u64,
    ) -> Result<u64, StoreError> {
        let failed = |error| self.read_error(segment, error);
        // Only the next segment's first record shows that no record is missing at the end.
        let pair: Vec<_> = [segment.clone()].into_iter().chain(next).collect();
        let mut scanner = Scanner::new(&pair, 0, segment.first()).map_err(failed)?;
        let mut written = segment.first();
        while written < end {
            match scanner.next().map_err(failed)? {
                ScanStep::Record { header, .. } if header.position >= segment.end() => break,
                ScanStep::Record { header, .. } => written = header.position + header.record_len(),
                ScanStep::End(last) => {
                    let (file, reason) = (segment.path.clone(), last.reason.into());
                    return Err(StoreError::Corrupt { file, position: last.position, reason });
                }
            }
        }
        Ok(written)
    }

    /// Reads at most [`PART_BYTES`] of a segment. Blocks.
    ///
    /// # Errors
    /// [`StoreError::NotFound`] unless these bytes are committed, [`StoreError::TooLarge`],
    /// [`StoreError::Io`].
    pub fn read_segment(
        &self,
        base: u64,
        seed: u32,
        offset: u64,
        bytes: u64,
    ) -> Result<Bytes, StoreError> {
        let (segment, _) = self.find_segment(base, seed)?;
        if bytes > PART_BYTES {
            return Err(StoreError::TooLarge { bytes, max: PART_BYTES });
        }
        let end = base.saturating_add(offset).saturating_add(bytes);
        if end > segment.end().min(self.shared().segments.committed()) {
            return Err(StoreError::NotFound(end));
        }
        if let Some(link) = self.link() {
            return link.read_segment(&segment, end - bytes..end);
        }
        read(&segment, offset, bytes).map_err(|error| self.read_error(&segment, error))
    }

    /// Returns a segment and its successor.
    fn find_segment(
        &self,
        base: u64,
        seed: u32,
    ) -> Result<(Arc<Segment>, Option<Arc<Segment>>), StoreError> {
        let mut rest = self.shared().segments.all().into_iter().skip_while(|it| it.base != base);
        let segment = rest.next().filter(|it| it.seed == seed).ok_or(StoreError::NotFound(base))?;
        Ok((segment, rest.next()))
    }

    fn read_error(&self, segment: &Segment, error: io::Error) -> StoreError {
        match self.find_segment(segment.base, segment.seed) {
            Ok(_) => io_error("reading", &segment.path, error),
            Err(removed) => removed,
        }
    }
}

fn read(segment: &Segment, offset: u64, bytes: u64) -> io::Result<Bytes> {
    let mut buffer = vec![0; bytes as usize];
    File::open(&segment.path)?.read_exact_at(&mut buffer, offset)?;
    Ok(buffer.into())
}
