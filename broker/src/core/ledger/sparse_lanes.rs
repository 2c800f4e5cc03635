//! Turns the messages of lanes into deferred rows, if finished messages lie between them.

use super::Ledger;
use super::queue::Queue;
use super::reader::MessageReader;
use super::types::LedgerChange;

impl Queue {
    /// Returns the start of the lanes, if most of the messages from there on are finished.
    ///
    /// A backlog is cheaper as a lane, and rows would free little of it.
    fn sparse_lanes_from(&self) -> Option<u64> {
        let (from, _) = self.lanes.lowest()?;
        let passed = self.progress.next.saturating_sub(from);
        if self.lanes.jobs() * 2 < passed { Some(from) } else { None }
    }
}

impl Ledger {
    /// Returns the start of a queue's lanes, if most of the messages from there on are finished.
    pub(in crate::core) fn sparse_lanes_from(&self, queue: u32) -> Option<u64> {
        self.queues.get(&queue)?.sparse_lanes_from()
    }

    /// Defers up to `max` of the lowest messages of such lanes. One that `is_skipped` needs no row.
    ///
    /// `in_flight_max` is the broker's limit on the leases of a queue, or 0.
    pub(in crate::core) fn defer_sparse_lanes(
        &mut self,
        id: u32,
        max: usize,
        in_flight_max: usize,
        is_skipped: impl Fn(u64) -> bool,
        reader: &mut dyn MessageReader,
    ) -> Vec<LedgerChange> {
        let mut changes = Vec::new();
        self.find_groups(reader);
        let Some(queue) = self.queues.get_mut(&id) else { return changes };
        for _ in 0..max {
            if queue.is_claimed()
                || queue.sparse_lanes_from().is_none()
                || !queue.has_room_for_lanes(in_flight_max)
            {
                break;
            }
            let Some(offset) = queue.defer_from_lanes(id, reader, &mut changes) else { break };
            if is_skipped(offset) {
                queue.remove(offset);
                changes.pop();
            }
        }
        queue.lanes.flush(id, &mut changes);
        changes
    }
}
