//! Reads the segments of a log in an object store for a backup. The cache is used, but not filled.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::StoreError;
use crate::log::outline::{PART_BYTES, SegmentContents, part_checksum};
use crate::log::record::{self, HEADER, Header};
use crate::log::segment::Segment;
use crate::objects::format::Extent;
use crate::objects::link::Link;

impl Link {
    /// Verifies the records of a segment that precede `end`, and returns their checksums. Blocks.
    pub(crate) fn check_segment(
        self: &Arc<Self>,
        segment: &Segment,
        end: u64,
    ) -> Result<SegmentContents, StoreError> {
        let (mut pending, mut parts) = (segment.header().to_vec(), Vec::new());
        let mut position = segment.first();
        while position < end.min(segment.end())
            && let Some((extent, records)) = self.records_at(position)?
        {
            let wanted = slice(&records, extent, position..end);
            if let Some(at) = first_damage(&wanted, position, segment.seed) {
                let (file, reason) = (extent.name().into(), "a record is invalid".into());
                return Err(StoreError::Corrupt { file, position: at, reason });
            }
            position += wanted.len() as u64;
            pending.extend_from_slice(&wanted);
            let whole = pending.len() - pending.len() % PART_BYTES as usize;
            let done = pending.drain(..whole);
            parts.extend(done.as_slice().chunks(PART_BYTES as usize).map(part_checksum));
        }
        parts.extend((!pending.is_empty()).then(|| part_checksum(&pending)));
        Ok(SegmentContents { bytes: position - segment.base, parts })
    }

    /// Reads a range of the log within a segment. Blocks.
    pub(crate) fn read_segment(
        self: &Arc<Self>,
        segment: &Segment,
        range: Range<u64>,
    ) -> Result<Bytes, StoreError> {
        let offset = |position: u64| (position.min(segment.first()) - segment.base) as usize;
        let header = segment.header();
        let mut bytes = header.get(offset(range.start)..offset(range.end)).unwrap_or(&[]).to_vec();
        let mut position = range.start.max(segment.first());
        while position < range.end {
            let (extent, records) =
                self.records_at(position)?.ok_or(StoreError::NotFound(position))?;
            bytes.extend_from_slice(&slice(&records, extent, position..range.end));
            position = extent.end();
        }
        Ok(bytes.into())
    }

    /// Returns the extent that contains `position`, with its verified records.
    fn records_at(self: &Arc<Self>, position: u64) -> Result<Option<(Extent, Bytes)>, StoreError> {
        let mut failed = None;
        // A checkpoint may replace a chunk by a part meanwhile, and a later one drop the part.
        loop {
            let Some(entry) = self.cache.lock().find(position) else { return Ok(None) };
            if let Some((_, error)) = failed.take().filter(|(extent, _)| *extent == entry.extent) {
                return Err(error);
            }
            if let Some(records) = self.files.read(entry.segment, entry.extent) {
                return Ok(Some((entry.extent, records)));
            }
            let link = self.clone();
            let fetch = async move { link.client.records(entry.extent).await };
            match self.tasks.block_on(fetch).ok_or(StoreError::Closed)? {
                Ok(records) => return Ok(Some((entry.extent, records))),
                Err(error) => failed = Some((entry.extent, error)),
            }
        }
    }
}

/// Returns the records of an extent that lie in `range`, which starts within it.
fn slice(records: &Bytes, extent: Extent, range: Range<u64>) -> Bytes {
    let offset = |position: u64| (position.min(extent.end()) - extent.position) as usize;
    records.slice(offset(range.start)..offset(range.end))
}

/// Returns the position of the first invalid record. A volume may have moved in with damage.
pub(crate) fn first_damage(mut records: &[u8], mut position: u64, seed: u32) -> Option<u64> {
    while !records.is_empty() {
        let valid = Header::decode(records, seed).filter(|header| {
            let body = records.get(HEADER..HEADER + header.body_len as usize);
            header.position == position && body.is_some_and(|it| record::verify(header, it, seed))
        });
        let Some(header) = valid else { return Some(position) };
        records = records.get(header.record_len() as usize..).unwrap_or_default();
        position += header.record_len();
    }
    None
}
