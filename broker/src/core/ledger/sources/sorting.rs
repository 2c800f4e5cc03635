//! Assigns unread messages to the lanes of their fairness keys.

use crate::core::ledger::Ledger;
use crate::core::ledger::admission::Allowance;
use crate::core::ledger::picker::PickRequest;
use crate::core::ledger::queue::Queue;
use crate::core::ledger::queue::lanes::LANES_MAX;
use crate::core::ledger::reader::MessageReader;
use crate::core::ledger::shares::Shares;
use crate::core::ledger::types::{Lane, LaneId, LedgerChange, NO_GROUP};

/// A backlog of this many messages is counted by the index instead of being read.
const JUMP_MIN: u64 = 4_096;
/// The rows that lanes of an earlier property may keep available.
const DRAINED_ROWS_MAX: usize = 1_024;

impl Ledger {
    /// Does the bookkeeping of a pop ahead of it: opens its queues, and sorts their messages.
    ///
    /// Returns whether more remains to be sorted.
    pub(in crate::core) fn catch_up(
        &mut self,
        request: &PickRequest,
        allowance: &Allowance,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> bool {
        let now_ms = self.tick(request.now_ms);
        self.is_popped = true;
        self.refresh_queues(now_ms, request.queues.clone(), reader);
        self.follow_shares(reader);
        let has_more = self.sort_by_key(request, allowance, reader, changes);
        self.flush_queues(request.queues.clone(), changes);
        has_more
    }

    /// Sorts until it has changed `request.scan_max` rows. Returns whether it got that far.
    pub(super) fn sort_by_key(
        &mut self,
        request: &PickRequest,
        allowance: &Allowance,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> bool {
        let Some(shares) = &mut self.shares else { return false };
        let mut budget = request.scan_max;
        for id in request.queues.clone().rev() {
            reader.index(id, shares.settings.property.as_str());
            let Some(queue) = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed()) else {
                continue;
            };
            while is_draining(queue, shares)
                && budget > 0
                && queue.expired() < DRAINED_ROWS_MAX
                && !queue.is_full(allowance.facts.in_flight_limit())
            {
                budget -= 1;
                if queue.defer_from_lanes(id, reader, changes).is_none() {
                    budget = 0;
                }
            }
            if !is_draining(queue, shares) {
                sort_unread(id, queue, shares, &mut budget, reader);
            }
            shares.follow(id, queue, Some(&mut *reader));
        }
        budget == 0
    }
}

/// Returns whether messages have yet to be assigned to their keys, and there is space for that.
pub(super) fn has_unsorted(queue: &Queue, shares: &Shares) -> bool {
    if is_draining(queue, shares) {
        queue.expired() < DRAINED_ROWS_MAX
    } else {
        queue.progress.next < queue.end && queue.lanes.len() < LANES_MAX
    }
}

/// Returns whether the queue has lanes of a property that is no longer the fairness key.
fn is_draining(queue: &Queue, shares: &Shares) -> bool {
    queue.lanes.messages > 0 && !queue.lanes.are_by(shares.settings.property.as_str())
}

fn sort_unread(
    id: u32,
    queue: &mut Queue,
    shares: &Shares,
    budget: &mut usize,
    reader: &mut dyn MessageReader,
) {
    let property = shares.settings.property;
    let lane_of = |key| LaneId { order_group: NO_GROUP, key };
    let next = queue.progress.next;
    let end = queue.end;
    let keys_max = (*budget).min(LANES_MAX.saturating_sub(queue.lanes.len()));
    if end.saturating_sub(next) >= JUMP_MIN && next >= queue.no_jump_before && keys_max > 0 {
        // A second try would most likely meet as many keys, or an index that is still behind.
        queue.no_jump_before = end;
        if let Some((lanes, until)) = reader.count_keys(id, property.as_str(), next..end, keys_max)
        {
            *budget -= lanes.len().min(*budget);
            for (key, lane) in lanes {
                queue.extend_lane(property, lane_of(key), lane);
            }
            queue.progress.next = until.clamp(next, end);
            queue.dirty = true;
        }
    }
    while *budget > 0 && queue.progress.next < end && queue.lanes.len() < LANES_MAX {
        let offset = queue.progress.next;
        let Some(key) = reader.key(id, offset, property.as_str()) else { return };
        queue.extend_lane(property, lane_of(key), Lane { from: offset, last: offset, count: 1 });
        queue.progress.next = offset + 1;
        queue.dirty = true;
        *budget -= 1;
    }
}
