//! The blocks that were last read of some queues. A reader of a backlog needs each several times.

use std::collections::VecDeque;
use std::ops::Range;

use parking_lot::Mutex;

use crate::rows::{Entry, QueueKey};

const SLOTS: usize = 64;
/// Groups, and the fairness keys of a group, read a queue at different offsets. A block takes up to
/// 8 KiB.
const BLOCKS_PER_SLOT: usize = 8;

/// A queue and the log position of its creation, which tells it from a dropped one.
pub(crate) type QueueIdentity = (QueueKey, u64);
/// The newest block comes first.
type Slot = Mutex<VecDeque<(QueueIdentity, Vec<Entry>)>>;

/// Decoded blocks. An entry never changes, so they cannot become wrong.
#[derive(Debug)]
pub(crate) struct RecentBlocks([Slot; SLOTS]);

impl Default for RecentBlocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Slot::default()))
    }
}

impl RecentBlocks {
    /// Returns the first entries in `range`, at most `max`, as far as they are known.
    pub(crate) fn get(&self, queue: QueueIdentity, range: &Range<u64>, max: usize) -> Vec<Entry> {
        let Some(slot) = self.slot(queue).map(Mutex::lock) else { return Vec::new() };
        let has_start = |block: &[Entry]| {
            let ends = block.first().zip(block.last());
            ends.is_some_and(|(first, last)| (first.offset..=last.offset).contains(&range.start))
        };
        let found = slot.iter().find(|(known, block)| *known == queue && has_start(block));
        found.map_or_else(Vec::new, |(_, block)| within(block, range, max).to_vec())
    }

    pub(crate) fn put(&self, queue: QueueIdentity, block: Vec<Entry>) {
        let Some(mut slot) = self.slot(queue).map(Mutex::lock) else { return };
        slot.retain(|(known, other)| *known != queue || other.first() != block.first());
        slot.truncate(BLOCKS_PER_SLOT - 1);
        slot.push_front((queue, block));
    }

    fn slot(&self, (QueueKey { topic, queue }, _): QueueIdentity) -> Option<&Slot> {
        self.0.get(topic.wrapping_mul(17).wrapping_add(queue) as usize % SLOTS)
    }
}

/// Returns the first entries of a block that are in `range`, at most `max`.
pub(crate) fn within<'a>(block: &'a [Entry], range: &Range<u64>, max: usize) -> &'a [Entry] {
    let [start, end] =
        [range.start, range.end].map(|at| block.partition_point(|it| it.offset < at));
    block.get(start..end.min(start.saturating_add(max))).unwrap_or_default()
}
