//! A volume with a log, as the store treats it: segments, spares, the index and foreign files.

use std::collections::VecDeque;

use waybill_broker::core::retention::PinReason;
use waybill_broker::core::retention::space::{DiskFacts, PinnedBySegment};
use waybill_store::{DiskUsage, PinnedBytes, ReservedSpace, SegmentInfo};

pub(crate) const SEGMENT: u64 = 4_096;
/// The size of every write.
pub(crate) const BATCH: u64 = SEGMENT / 16;
const SPARES_MAX: u64 = 2;

/// What a write stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// Jobs that wait or run.
    Unfinished(PinReason),
    /// Jobs that have ended, and their results.
    Finished,
    /// Messages of a topic that drops them, and whose sends are never refused.
    Droppable,
    Rows,
}

#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) base: u64,
    pub(crate) batches: Vec<Content>,
}

#[derive(Debug, Clone)]
pub(crate) struct Volume {
    pub(crate) total: u64,
    pub(crate) foreign: u64,
    /// The size of the rows, which the index stores too.
    pub(crate) rows: u64,
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) spares: u64,
    has_next: bool,
}

impl Volume {
    pub(crate) fn new(total: u64) -> Self {
        let segments = VecDeque::from([Segment { base: 0, batches: Vec::new() }]);
        Self { total, foreign: 0, rows: BATCH, segments, spares: 0, has_next: true }
    }

    pub(crate) fn used(&self) -> u64 {
        let files = self.segments.len() as u64 + self.spares + u64::from(self.has_next);
        self.foreign + self.rows + files * SEGMENT
    }

    pub(crate) fn free(&self) -> u64 {
        self.total - self.used()
    }

    pub(crate) fn is_full(&self) -> bool {
        !self.has_next
    }

    pub(crate) fn start(&self) -> u64 {
        self.segments[0].base
    }

    fn active(&self) -> &Segment {
        &self.segments[self.segments.len() - 1]
    }

    pub(crate) fn end(&self) -> u64 {
        self.active().base + self.active().batches.len() as u64 * BATCH
    }

    pub(crate) fn left_in_active(&self) -> u64 {
        self.active().base + SEGMENT - self.end()
    }

    fn wanted_spares(&self) -> u64 {
        SPARES_MAX.min(self.segments.len() as u64 - 1).min(self.total / 4 / SEGMENT)
    }

    /// Creates the spares, and then the next segment, as far as the disk allows.
    pub(crate) fn reserve(&mut self) {
        while !self.has_next && self.free() >= SEGMENT {
            if self.spares < self.wanted_spares() {
                self.spares += 1;
            } else {
                self.has_next = true;
            }
        }
    }

    /// Returns false if the write finds no space, not even a spare.
    pub(crate) fn write(&mut self, content: Content) -> bool {
        if self.left_in_active() == 0 {
            if self.has_next {
                self.has_next = false;
            } else if self.spares > 0 {
                self.spares -= 1;
            } else {
                return false;
            }
            self.segments.push_back(Segment { base: self.end(), batches: Vec::new() });
            self.reserve();
        }
        let last = self.segments.len() - 1;
        self.segments[last].batches.push(content);
        true
    }

    pub(crate) fn facts(&self) -> DiskFacts {
        let spare = self.spares * SEGMENT;
        let writable = self.left_in_active() + u64::from(self.has_next) * SEGMENT + spare;
        let lacking = (self.wanted_spares() + 1).saturating_sub(self.spares);
        let missing = if self.has_next { 0 } else { lacking * SEGMENT };
        DiskFacts {
            usage: Some(DiskUsage { used: self.used(), total: self.total }),
            reserved: ReservedSpace { segment: SEGMENT, spare, writable, missing },
            is_full: self.is_full(),
        }
    }

    /// All messages are young.
    pub(crate) fn outline(&self) -> Vec<SegmentInfo> {
        let info = |segment: &Segment| SegmentInfo {
            base: segment.base,
            end: segment.base + SEGMENT,
            first_ms: Some(0),
            newest_ms: Some(0),
            messages: 1,
        };
        self.segments.iter().map(info).collect()
    }

    /// Returns the batches before a position, with their positions.
    pub(crate) fn before(&self, until: u64) -> impl Iterator<Item = (u64, Content)> {
        let batches = self.segments.iter().flat_map(|segment| {
            (segment.base..).step_by(BATCH as usize).zip(segment.batches.iter().copied())
        });
        batches.take_while(move |(position, _)| *position < until)
    }

    pub(crate) fn pinned(&self, until: u64) -> PinnedBySegment {
        let mut pinned = PinnedBySegment::new();
        for segment in self.segments.iter().take_while(|segment| segment.base < until) {
            let mut bytes = PinnedBytes::default();
            for content in &segment.batches {
                match content {
                    Content::Unfinished(PinReason::Lease) => bytes.single += BATCH,
                    Content::Unfinished(PinReason::Timer) => bytes.delayed += BATCH,
                    Content::Unfinished(PinReason::Half) => bytes.half += BATCH,
                    Content::Unfinished(PinReason::Arrival) => bytes.arrived += BATCH,
                    Content::Unfinished(PinReason::Unfinished) => bytes.unread += BATCH,
                    Content::Finished | Content::Droppable | Content::Rows => {}
                }
            }
            pinned.insert(segment.base, bytes);
        }
        pinned
    }
}
