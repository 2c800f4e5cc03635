//! Appends records to the log.

use std::fs::File;
use std::io::{self, IoSlice};
use std::sync::Arc;

use super::flusher::Flusher;
use super::record::{Record, RecordLocation};
use super::segment::Segment;
use super::segments::Segments;
use super::space::{Space, WritableSegment};
use crate::disk::calls::{Disk, write_all, write_zeros};

/// The bytes that [`Writer::zero_ahead`] writes at once.
const ZEROS_BYTES: u64 = 512 * 1024;
/// Larger groups would share those zeros among too few syncs to pay for them.
const SMALL_GROUP_BYTES: u64 = ZEROS_BYTES / 16;

/// The write position in the log, owned by one thread.
#[derive(Debug)]
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    segment: Arc<Segment>,
    file: Arc<File>,
    /// The position of the next record, if it fits in this segment.
    next: u64,
    /// The end of the last record.
    end: u64,
    /// The end of the zeros that were written ahead.
    zeroed: u64,
}

impl Writer {
    /// Continues a log at `end`.
    pub(crate) fn new(disk: Arc<dyn Disk>, (segment, file): WritableSegment, end: u64) -> Self {
        Self { disk, segment, file, next: end, end, zeroed: 0 }
    }

    /// The end of the last record.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns the end of the active segment.
    pub(crate) fn segment_end(&self) -> u64 {
        self.segment.end()
    }

    /// Seals and writes records in order. Returns the number that found space.
    ///
    /// An error means that the log has failed.
    pub(crate) fn write<'a>(
        &mut self,
        records: impl Iterator<Item = &'a mut Record>,
        space: &Space,
        segments: &Segments,
        flusher: &Flusher,
    ) -> io::Result<usize> {
        let durable = flusher.durable();
        let mut written = 0;
        let mut run = Vec::with_capacity(records.size_hint().0);
        let mut run_start = self.next;
        for record in records {
            if self.next + record.len() > self.segment.end() {
                self.write_run(&run, run_start, flusher)?;
                run.clear();
                let Some((segment, file)) = space.take() else { return Ok(written) };
                segments.push(segment.clone());
                (self.segment, self.file) = (segment, file);
                self.next = self.segment.first();
                run_start = self.next;
            }
            // The cast is safe because a segment is at most 1 GiB.
            let gap = (self.next - self.end) as u32;
            record.seal_at(RecordLocation {
                position: self.next,
                durable,
                gap,
                seed: self.segment.seed,
            });
            self.next += record.len();
            self.end = self.next;
            run.push(&*record);
            written += 1;
        }
        self.write_run(&run, run_start, flusher)?;
        Ok(written)
    }

    /// Writes zeros behind a small group that began at `start`, unless they are there already.
    ///
    /// The first write to a reserved block changes the file's metadata, which makes its sync up to
    /// three times as slow. This way one sync pays for the blocks of many.
    pub(crate) fn zero_ahead(&mut self, start: u64) -> io::Result<()> {
        if self.next < self.zeroed || self.end - start > SMALL_GROUP_BYTES {
            return Ok(());
        }
        self.zeroed = (self.next + ZEROS_BYTES).min(self.segment.end());
        let base = self.segment.base;
        write_zeros(&*self.disk, &self.file, self.next - base, self.zeroed - base)
    }

    /// Writes consecutive records to the active segment.
    fn write_run(&self, run: &[&Record], start: u64, flusher: &Flusher) -> io::Result<()> {
        if run.is_empty() {
            return Ok(());
        }
        let mut parts: Vec<_> = run.iter().map(|record| IoSlice::new(record.bytes())).collect();
        write_all(&*self.disk, &self.file, &mut parts, start - self.segment.base)?;
        flusher.record_write(&self.file, self.end);
        Ok(())
    }
}
