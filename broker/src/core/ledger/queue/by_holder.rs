//! Finds a holder's rows without scanning those of all others.
//!
//! Sidecars ask for the leases of every full consumer at intervals. The index exists only while
//! they do, and acks do not update it, so that other groups and fast consumers pay nothing.

use std::collections::BTreeSet;

/// A queue with fewer open rows is scanned.
const ROWS_MIN: usize = 64;

/// (holder, offset) of a queue's unreleased rows, and of some that have ended or changed since.
#[derive(Clone, Debug, Default)]
pub(super) struct ByHolder {
    rows: BTreeSet<(u32, u64)>,
    /// The size at which the index is given up; 0 while there is none.
    rows_max: usize,
}

impl ByHolder {
    /// Records that a row has a holder.
    pub(super) fn note(&mut self, holder: u32, offset: u64) {
        if self.rows_max > 0 {
            self.add(holder, offset);
        }
    }

    #[cold]
    fn add(&mut self, holder: u32, offset: u64) {
        self.rows.insert((holder, offset));
        if self.rows.len() > self.rows_max {
            *self = Self::default();
        }
    }

    /// Returns, in order, offsets among which are all that the holder has in `open`.
    pub(super) fn candidates(
        &mut self,
        holder: u32,
        open: impl ExactSizeIterator<Item = (u32, u64)>,
    ) -> Vec<u64> {
        if open.len() < ROWS_MIN {
            *self = Self::default();
            let mut own: Vec<_> = open.filter(|(of, _)| *of == holder).map(|(_, at)| at).collect();
            own.sort_unstable();
            return own;
        }
        if self.rows_max == 0 {
            self.rows_max = 2 * open.len();
            self.rows = open.collect();
        }
        self.rows.range((holder, 0)..=(holder, u64::MAX)).map(|(_, offset)| *offset).collect()
    }
}
