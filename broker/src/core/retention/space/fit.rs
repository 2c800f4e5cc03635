//! Whether truncations fit on a disk that is nearly full, and whether they gain anything.
//!
//! A truncation writes before it frees: copies, and all rows. A long run of pinned segments takes
//! several, each of which must fit into what the earlier ones have left.

use waybill_store::TruncationNeed;

use super::margins::{SCARCE_GAIN_DIVISOR, SCARCE_MOVE_SEGMENTS};

/// The space for truncations, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct TruncationSpace {
    /// What can be written before anything is freed.
    pub(super) writable: u64,
    /// What each truncation writes besides its copies.
    pub(super) restated: u64,
    pub(super) segment: u64,
}

/// The size of a segment, and of the copies of its pinned messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct SegmentCost {
    pub(super) size: u64,
    pub(super) pinned: u64,
}

impl TruncationSpace {
    /// Returns the fewest bytes whose removal is worth writing the rows again.
    pub(super) fn least_drop(self) -> u64 {
        self.restated + self.restated / SCARCE_GAIN_DIVISOR
    }

    /// Returns the number of leading segments that one truncation can drop.
    pub(super) fn step(self, segments: &[SegmentCost]) -> usize {
        let mut need = TruncationNeed { copies: 0, rows: self.restated, segments: 0 };
        for (count, segment) in segments.iter().enumerate() {
            need.copies += segment.pinned;
            need.segments += 1;
            if need.bytes(self.segment) > self.writable
                || need.copies > SCARCE_MOVE_SEGMENTS * self.segment
            {
                return count;
            }
        }
        segments.len()
    }

    /// Returns the fewest leading segments whose removal gains space, or `None` if none does.
    pub(super) fn break_even(self, segments: &[SegmentCost]) -> Option<usize> {
        let mut space = self;
        let mut count = 0;
        let mut moved = 0;
        loop {
            let rest = segments.get(count..)?;
            let step = space.step(rest);
            if step == 0 {
                return None;
            }
            space.writable -= self.restated;
            for segment in rest.iter().take(step) {
                space.writable = (space.writable + segment.size).saturating_sub(segment.pinned);
                count += 1;
                moved += segment.pinned;
                if space.writable
                    > self.writable + (moved / SCARCE_GAIN_DIVISOR).min(self.segment / 2)
                {
                    return Some(count);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_truncation_must_fit_and_together_they_must_gain() {
        for (writable, restated, pinned, expected) in [
            (10, 5, &[0, 0][..], (1, Some(1))),
            (4, 5, &[0, 0], (0, None)),
            (200, 150, &[0, 0, 0], (3, Some(2))),
            (200, 150, &[0], (1, None)),
            (200, 5, &[100, 100, 100, 0], (1, Some(4))),
            (200, 5, &[100, 100, 100, 50], (1, None)),
            // The second truncation would not fit.
            (120, 5, &[100, 100, 0, 0], (1, None)),
        ] {
            let space = TruncationSpace { writable, restated, segment: 100 };
            let segments: Vec<_> =
                pinned.iter().map(|pinned| SegmentCost { size: 100, pinned: *pinned }).collect();
            assert_eq!(
                (space.step(&segments), space.break_even(&segments)),
                expected,
                "{pinned:?}"
            );
        }
    }
}
