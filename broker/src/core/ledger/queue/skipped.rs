//! The cancelled and expired messages in lanes, which stay there until a pop passes them.
//!
//! Only counts and views read this. It is not stored: they find the messages again after a start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Queue;
use crate::core::ledger::Ledger;
use crate::core::ledger::reader::MessageReader;
use crate::core::ledger::types::LaneId;

/// The messages of a ledger that one count reads to learn their lanes.
const READS_MAX: usize = 4_096;

/// The skipped messages of one queue's lanes.
#[derive(Clone, Debug, Default)]
pub(in crate::core::ledger) struct Skipped {
    by_lane: BTreeMap<LaneId, BTreeSet<u64>>,
    pub(in crate::core::ledger) messages: u64,
    /// All that lie below this offset are known.
    known_below: u64,
}

impl Skipped {
    pub(in crate::core::ledger) fn in_lane(&self, id: LaneId) -> u64 {
        self.by_lane.get(&id).map_or(0, |offsets| offsets.len() as u64)
    }

    pub(super) fn below(&self, offset: u64) -> u64 {
        self.by_lane.values().map(|offsets| offsets.range(..offset).count() as u64).sum()
    }

    /// Forgets the messages that a lane has passed. `from` is its new start, unless it has ended.
    pub(super) fn pass(&mut self, id: LaneId, from: Option<u64>) {
        let Some(offsets) = self.by_lane.get_mut(&id) else { return };
        while offsets.first().is_some_and(|first| from.is_none_or(|from| *first < from)) {
            offsets.pop_first();
            self.messages -= 1;
        }
        if offsets.is_empty() {
            self.by_lane.remove(&id);
        }
    }
}

impl Queue {
    /// Returns false if the message cannot be read now.
    fn note_skipped(&mut self, id: u32, offset: u64, reader: &mut dyn MessageReader) -> bool {
        let lane = self.lanes.find(id, offset, reader);
        let skipped = &mut self.lanes.skipped;
        match lane {
            Ok(Some(lane)) => {
                let is_new = skipped.by_lane.entry(lane).or_default().insert(offset);
                skipped.messages += u64::from(is_new);
            }
            Ok(None) => {}
            Err(_) => skipped.known_below = skipped.known_below.min(offset),
        }
        lane.is_ok()
    }

    /// Returns the unfinished part of [`Queue::ordered_lane_messages`].
    pub(in crate::core::ledger) fn ordered_lane_jobs(&self) -> u64 {
        self.ordered_lane_messages().saturating_sub(self.lanes.skipped.messages)
    }

    /// Returns the unfinished part of [`Queue::unordered_lane_messages`].
    pub(in crate::core::ledger) fn unordered_lane_jobs(&self) -> u64 {
        self.unordered_lane_messages().saturating_sub(self.lanes.skipped.messages)
    }

    /// Counts the skipped messages that [`Queue::blocked_rows`] includes.
    pub(in crate::core::ledger) fn blocked_skipped(&self) -> usize {
        let Some(order) = self.order().filter(|_| self.ordered_lane_messages() > 0) else {
            return 0;
        };
        let lanes = self.lanes.skipped.by_lane.iter();
        let blocked = lanes.filter(|(id, _)| order.has_live_row(id.order_group));
        blocked.map(|(_, offsets)| offsets.len()).sum()
    }
}

impl Ledger {
    /// Records that pops will skip a message that has no row.
    pub(in crate::core) fn note_skipped(
        &mut self,
        id: u32,
        offset: u64,
        reader: &mut dyn MessageReader,
    ) {
        if let Some(queue) = self.queues.get_mut(&id).filter(|it| offset < it.progress.next) {
            queue.note_skipped(id, offset, reader);
        }
    }

    /// Finds the skipped messages that have entered lanes. `first` returns the first in a range.
    pub(in crate::core) fn find_skipped(
        &mut self,
        reader: &mut dyn MessageReader,
        first: impl Fn(u32, Range<u64>) -> Option<u64>,
    ) {
        let mut reads = 0;
        for (id, queue) in &mut self.queues {
            let Some((lowest, _)) = queue.lanes.lowest() else { continue };
            let next = queue.progress.next;
            while let Some(offset) = first(*id, queue.lanes.skipped.known_below.max(lowest)..next) {
                if reads == READS_MAX || !queue.note_skipped(*id, offset, reader) {
                    return;
                }
                reads += 1;
                queue.lanes.skipped.known_below = offset + 1;
            }
        }
    }
}
