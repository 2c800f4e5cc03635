//! The offsets of copies that only one group receives, which are no lag for the others.
//!
//! The table is not stored. A forgotten copy counts as lag until a poll skips it.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;

use waybill_store::QueueKey;

/// Runs kept. Beyond this, those of the oldest topic are forgotten first.
const RUNS_MAX: usize = 16_384;

/// Adjacent copies for one group.
struct Run {
    start: u64,
    group: u32,
}

/// Runs by queue and end offset. No other lock is taken under this one.
#[derive(Default)]
pub(in crate::core) struct GroupCopies(Mutex<BTreeMap<(QueueKey, u64), Run>>);

impl GroupCopies {
    /// Records that the message at `offset` is for `group` alone.
    pub(in crate::core) fn add(&self, queue: QueueKey, offset: u64, group: u32) {
        let mut runs = self.0.lock();
        let continues = runs.get(&(queue, offset)).is_some_and(|run| run.group == group);
        let run = if continues { runs.remove(&(queue, offset)) } else { None };
        if runs.len() >= RUNS_MAX {
            runs.pop_first();
        }
        runs.insert((queue, offset + 1), run.unwrap_or(Run { start: offset, group }));
    }

    /// Counts the messages among `offsets` that are for groups other than `group`.
    pub(in crate::core) fn foreign(&self, queue: QueueKey, offsets: Range<u64>, group: u32) -> u64 {
        let runs = self.0.lock();
        runs.range((queue, offsets.start)..=(queue, u64::MAX))
            .filter(|(_, run)| run.group != group)
            .map(|((_, end), run)| {
                offsets.end.min(*end).saturating_sub(offsets.start.max(run.start))
            })
            .sum()
    }
}
