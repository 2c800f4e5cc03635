//! The offsets of a queue that are not indexed yet. Pure.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// More ranges are joined, which only makes some messages be indexed twice.
const RANGES_MAX: usize = 16;

/// Ascending ranges that do not overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gaps(Vec<Range<u64>>);

impl Gaps {
    pub(super) fn of(offsets: Range<u64>) -> Self {
        Self(Some(offsets).into_iter().filter(|offsets| !offsets.is_empty()).collect())
    }

    /// Adds the newest offset of the queue.
    pub(super) fn push(&mut self, offset: u64) {
        let is_full = self.0.len() >= RANGES_MAX;
        match self.0.last_mut() {
            Some(last) if is_full || last.end >= offset => last.end = last.end.max(offset + 1),
            _ => self.0.push(offset..offset + 1),
        }
    }

    /// Removes offsets that were indexed.
    pub(super) fn remove(&mut self, done: &Range<u64>) {
        let around = |gap: &Range<u64>| {
            [gap.start..gap.end.min(done.start), gap.start.max(done.end)..gap.end]
        };
        self.0 = self.0.iter().flat_map(around).filter(|gap| !gap.is_empty()).collect();
        // The oldest are joined, or a reader that moves forwards could lose its progress.
        if self.0.len() > 2 * RANGES_MAX {
            let first = self.0.remove(0);
            self.0.iter_mut().take(1).for_each(|second| second.start = first.start);
        }
    }

    /// Returns the first missing offsets at or after `from`.
    pub(crate) fn first(&self, from: u64) -> Option<Range<u64>> {
        self.0.iter().find(|gap| gap.end > from).map(|gap| gap.start.max(from)..gap.end)
    }

    /// Returns the number of missing offsets.
    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|gap| gap.end - gap.start).sum()
    }
}
