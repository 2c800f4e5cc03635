//! Finds the intact and the damaged parts of a segment. Pure.
//!
//! A header is valid only at its position, so the search can resume after damage. Each operation
//! has its own checksum, so a damaged record loses only the operations that were hit.

use std::ops::Range;

use crate::log::record::{
    self, ALIGN, APPEND_HEAD, HEADER, Header, MAGIC, Operation, Operations, StoredOperation,
};
use crate::log::segment::{SEGMENT_HEADER, Segment};
use crate::rows::{u32_at, u64_at};

/// The size of the smallest operation, a Delete without a key.
pub(super) const OPERATION_MIN: u64 = 8;
/// The number of headers from which the seed of a segment is guessed.
const SEED_SAMPLES: usize = 8;

/// One or more damaged records.
#[derive(Debug, Clone)]
pub(super) struct DamagedArea {
    pub(super) range: Range<u64>,
    /// The positions of the intact operations, in order.
    pub(super) saved: Vec<Range<u64>>,
    /// The number of all operations, if the area is one record with an intact header.
    pub(super) operations: Option<u32>,
    /// False if all that the area has lost are payloads.
    pub(super) may_have_rows: bool,
}

impl DamagedArea {
    /// Returns the most messages that the area may have lost, which is 0 only if nothing is lost.
    pub(super) fn lost_max(&self) -> u64 {
        if let Some(operations) = self.operations {
            return u64::from(operations).saturating_sub(self.saved.len() as u64);
        }
        let saved: u64 = self.saved.iter().map(|range| range.end - range.start).sum();
        match (self.range.end - self.range.start).saturating_sub(HEADER as u64 + saved) {
            ..OPERATION_MIN => 0,
            bytes => messages_max(bytes),
        }
    }
}

/// Returns the most messages that fit into this many bytes of the log.
pub(super) fn messages_max(bytes: u64) -> u64 {
    bytes.div_ceil(APPEND_HEAD as u64)
}

/// The contents of a segment.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    pub(super) segment: Segment,
    pub(super) areas: Vec<DamagedArea>,
    /// The end of the last record that has a valid header.
    pub(super) end: u64,
    /// The intact operations after `end`.
    pub(super) trailing: Vec<Range<u64>>,
    /// The position after the last byte that is not zero.
    pub(super) written_end: u64,
    /// The end of the previous segment's records, according to an intact first header.
    pub(super) previous_end: Option<u64>,
    /// The same according to a damaged first header.
    pub(super) previous_end_hint: Option<u64>,
    /// The highest position that a header calls durable.
    pub(super) durable: u64,
    /// The latest log start that the intact records declare.
    pub(super) log_start: u64,
}

impl Layout {
    /// Examines a segment. `bytes` has its full size, or is empty if the file is missing.
    pub(super) fn of(segment: Segment, bytes: &[u8]) -> Self {
        let view = View { segment: &segment, bytes };
        let (first, written_end) = (segment.first(), segment.base + written_len(bytes) as u64);
        let (mut areas, mut end, mut durable, mut log_start) = (Vec::new(), first, 0, 0);
        while let Some(header) = view.next_header(end, written_end) {
            if header.position > end {
                areas.push(view.area(end..header.position, None));
            }
            end = header.position + header.record_len();
            durable = durable.max(header.durable);
            let body = view.body(&header);
            if !record::verify(&header, body, segment.seed) {
                areas.push(view.area(header.position..end, Some(header.operations)));
                continue;
            }
            for stored in Operations::new(body) {
                if let Operation::Start { position } = stored.operation {
                    log_start = log_start.max(position);
                }
            }
        }
        let gap = u32_at(view.from(first), 32).filter(|gap| *gap > 0);
        Self {
            trailing: view.salvage(end..segment.end(), written_end),
            previous_end: view.header(first).and_then(|header| header.previous_end()),
            previous_end_hint: gap.and_then(|gap| first.checked_sub(gap.into())),
            segment,
            areas,
            end,
            written_end,
            durable,
            log_start,
        }
    }
}

/// Returns the length of `bytes` without trailing zeros.
fn written_len(bytes: &[u8]) -> usize {
    const ZEROS: [u8; 4096] = [0; 4096];
    let is_blank = |block: &&[u8]| ZEROS.get(..block.len()) == Some(block);
    let blank: usize = bytes.rchunks(ZEROS.len()).take_while(is_blank).map(<[u8]>::len).sum();
    let rest = bytes.get(..bytes.len() - blank).unwrap_or_default();
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The bytes of a segment, by log position.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) segment: &'a Segment,
    pub(super) bytes: &'a [u8],
}

impl<'a> View<'a> {
    fn from(&self, position: u64) -> &'a [u8] {
        self.bytes.get((position - self.segment.base) as usize..).unwrap_or_default()
    }

    pub(super) fn header(&self, position: u64) -> Option<Header> {
        let bytes = self.from(position);
        Header::decode(bytes, self.segment.seed).filter(|header| {
            header.position == position && header.record_len() <= bytes.len() as u64
        })
    }

    pub(super) fn body(&self, header: &Header) -> &'a [u8] {
        let rest = self.from(header.position + HEADER as u64);
        rest.get(..header.body_len as usize).unwrap_or_default()
    }

    /// Returns the header at `from`, or else the next one before `until`.
    fn next_header(&self, from: u64, until: u64) -> Option<Header> {
        let later = (from + HEADER as u64..until).step_by(ALIGN);
        let later = later.filter(|position| u32_at(self.from(*position), 0) == Some(MAGIC));
        [from].into_iter().chain(later).find_map(|position| self.header(position))
    }

    fn area(&self, range: Range<u64>, operations: Option<u32>) -> DamagedArea {
        let saved = self.salvage(range.clone(), range.end);
        let may_have_rows =
            !operations.is_some_and(|it| self.lacks_only_payloads(&range, it, &saved));
        DamagedArea { saved, range, operations, may_have_rows }
    }

    /// Returns true if the damaged operations of a record look like payloads that fill it exactly.
    fn lacks_only_payloads(&self, record: &Range<u64>, count: u32, saved: &[Range<u64>]) -> bool {
        let (mut position, mut saved) = (record.start + HEADER as u64, saved.iter().peekable());
        for _ in 0..count {
            if let Some(intact) = saved.next_if(|intact| intact.start == position) {
                position = intact.end;
            } else if let Some(len) = record::payload_len(self.from(position)) {
                position += APPEND_HEAD as u64 + u64::from(len);
            } else {
                return false;
            }
        }
        saved.next().is_none() && position.next_multiple_of(ALIGN as u64) == record.end
    }

    /// Finds the intact operations that start before `until`, in a range that starts with a record.
    ///
    /// A payload can imitate any operation but an Append or Park. So the others count only where
    /// the previous operation ends.
    fn salvage(&self, range: Range<u64>, until: u64) -> Vec<Range<u64>> {
        let rest = |position: u64| {
            let len = range.end.saturating_sub(position) as usize;
            self.from(position).get(..len).unwrap_or_default()
        };
        let decode = |position| Operations::new(rest(position)).next();
        let end_of = |position, stored: StoredOperation<'_>| position + stored.len();
        let intact = |position| {
            let stored = decode(position)?;
            stored.checksum(self.segment.seed, position)?;
            Some(position..end_of(position, stored))
        };
        let (mut saved, mut position) = (Vec::new(), range.start + HEADER as u64);
        while position < until {
            let after_damaged = || intact(end_of(position, decode(position)?));
            let next_payload = || {
                let starts = position + OPERATION_MIN..until;
                starts.filter(|at| record::payload_len(rest(*at)).is_some()).find_map(intact)
            };
            // A damaged length may reach beyond intact payloads.
            let nearer = || {
                [after_damaged(), next_payload()].into_iter().flatten().min_by_key(|it| it.start)
            };
            let Some(found) = intact(position).or_else(nearer) else { break };
            position = found.end;
            saved.push(found);
        }
        saved
    }
}

/// Recovers the seed of a segment with a damaged header from the headers of its records.
pub(super) fn recover_seed(base: u64, bytes: &[u8]) -> u32 {
    let starts = (SEGMENT_HEADER as usize..written_len(bytes)).step_by(ALIGN);
    let is_placed = |at: &usize| {
        u32_at(bytes, *at) == Some(MAGIC) && u64_at(bytes, at + 16) == Some(base + *at as u64)
    };
    let seeds = starts.filter(is_placed).filter_map(|at| seed_of(bytes.get(at..at + HEADER)?));
    let seeds: Vec<u32> = seeds.take(SEED_SAMPLES).chain(u32_at(bytes, 24)).collect();
    let votes = |seed: &u32| seeds.iter().filter(|other| *other == seed).count();
    // The first record wins a tie against the damaged header.
    seeds.iter().copied().rev().max_by_key(votes).unwrap_or(0)
}

/// Runs the CRC-32C of a record header backwards to its initial value.
pub(crate) fn seed_of(header: &[u8]) -> Option<u32> {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let (covered, crc) = header.split_last_chunk()?;
    let mut state = !u32::from_le_bytes(*crc);
    for byte in covered.iter().rev() {
        for _ in 0..8 {
            state = if state >> 31 == 1 { ((state ^ POLYNOMIAL) << 1) | 1 } else { state << 1 };
        }
        state ^= u32::from(*byte);
    }
    Some(!state)
}
