//! Turns a damaged segment into a valid one. Pure.
//!
//! Every intact operation keeps its position, because rows, handles and message ids refer to it.
//! The space between them is filled with operations that delete a key which is never used.

use std::ops::Range;

use super::layout::{DamagedArea, Layout, OPERATION_MIN, View};
use crate::log::record::{DELETE, HEADER, Header, Operations};
use crate::log::segment::Segment;
use crate::rows::Keyspace;

/// The size of the largest filling operation.
const FILLER_MAX: usize = 4096;

/// Makes `bytes`, which has the segment's size, valid. Its records then stop at `layout.end`.
///
/// `previous_end` is the end of the records in the previous segment, if there is one.
pub(super) fn mend(bytes: &mut [u8], layout: &Layout, previous_end: Option<u64>) {
    let segment = &layout.segment;
    copy(part(bytes, segment, segment.base..segment.first()), &segment.header());
    for area in layout.areas.iter().filter(|area| area.range.start < layout.end) {
        write_record(bytes, segment, area, area.range.end.min(layout.end));
    }
    part(bytes, segment, layout.end..layout.written_end).fill(0);
    let first = View { segment, bytes }.header(segment.first());
    if let (Some(first), Some(previous_end)) = (first, previous_end) {
        // The cast is safe because a segment is at most 1 GiB.
        let header = Header { gap: (first.position - previous_end) as u32, ..first };
        write_header(bytes, segment, header);
    }
}

/// Replaces an area, up to `end`, by one record with its saved operations.
fn write_record(bytes: &mut [u8], segment: &Segment, area: &DamagedArea, end: u64) {
    let body_start = area.range.start + HEADER as u64;
    let mut body_end = body_start;
    for saved in &area.saved {
        fill(part(bytes, segment, body_end..saved.start));
        body_end = saved.end;
    }
    if end - body_end >= OPERATION_MIN {
        fill(part(bytes, segment, body_end..end));
        body_end = end;
    }
    part(bytes, segment, body_end..end).fill(0);
    let mut header = Header {
        body_len: (body_end - body_start) as u32,
        operations: 0,
        digest: 0,
        position: area.range.start,
        durable: area.range.start,
        gap: 0,
    };
    for stored in Operations::new(part(bytes, segment, body_start..body_end)) {
        let checksum = crc32c::crc32c(stored.covered).to_le_bytes();
        header.digest = crc32c::crc32c_append(header.digest, &checksum);
        header.operations += 1;
    }
    write_header(bytes, segment, header);
}

fn write_header(bytes: &mut [u8], segment: &Segment, header: Header) {
    let range = header.position..header.position + HEADER as u64;
    copy(part(bytes, segment, range), &header.encode(segment.seed));
}

/// Fills a space of at least [`OPERATION_MIN`] bytes with deletions of keys that consist of zeros.
fn fill(mut space: &mut [u8]) {
    let min = OPERATION_MIN as usize;
    while space.len() >= min {
        let len = if space.len() <= FILLER_MAX { space.len() } else { FILLER_MAX - min };
        let (operation, rest) = space.split_at_mut(len);
        operation.fill(0);
        let (checksum, covered) = operation.split_at_mut(4);
        let [low, high] = ((len - min) as u16).to_le_bytes();
        copy(covered, &[DELETE, Keyspace::Meta as u8, low, high]);
        copy(checksum, &crc32c::crc32c(covered).to_le_bytes());
        space = rest;
    }
}

fn part<'a>(bytes: &'a mut [u8], segment: &Segment, range: Range<u64>) -> &'a mut [u8] {
    let [start, end] = [range.start, range.end].map(|at| at.saturating_sub(segment.base) as usize);
    bytes.get_mut(start..end).unwrap_or_default()
}

fn copy(to: &mut [u8], from: &[u8]) {
    to.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
}
