//! Jobs that change brokers during a snooze or a retry's delay, which may last a year.
//!
//! Such a job is not leased for its transfer, so an interruption leaves its delay as it was. It is
//! only marked as [leaving](Ledger::is_leaving). Its copy gets a released row at once. A row can
//! neither lie beyond unread messages nor inside a lane, so the backlog of the copy's queue first
//! becomes deferred rows.

use super::Ledger;
use super::lease::Rest;
use super::queue::Queue;
use super::reader::MessageReader;
use super::types::{Lease, LeaseState, LedgerChange};

/// A job whose delay ends sooner moves after that, like any waiting job.
const LEFT_MS_MIN: i64 = 60_000;
/// The released rows of a queue among which one scan looks.
const ROWS_MAX: usize = 4_096;

impl Ledger {
    /// Returns up to `max` rows with a long delay that may move now, in the order of their offsets.
    ///
    /// `end` is the queue's end in the log. The ledger knows only that of its last scan.
    pub(in crate::core) fn resting_rows(
        &self,
        now_ms: i64,
        (id, end): (u32, u64),
        transfer_holder: u32,
        max: usize,
    ) -> Vec<(u64, Lease)> {
        let Some(queue) = self.queues.get(&id).filter(|queue| !queue.is_claimed()) else {
            return Vec::new();
        };
        let offsets = queue.deadlines((now_ms + LEFT_MS_MIN + 1, 0)).map(|(_, offset)| offset);
        let rows = offsets.filter_map(|offset| Some((offset, *queue.get(offset)?)));
        let mut rows: Vec<_> = rows
            .filter(|(_, lease)| matches!(lease.state, LeaseState::Released(_)))
            .take(ROWS_MAX)
            .filter(|(offset, lease)| {
                !self.is_leaving(id, *offset)
                    && keeps_order(now_ms, (queue, end), (*offset, lease), transfer_holder)
            })
            .take(max)
            .collect();
        rows.sort_unstable_by_key(|(offset, _)| *offset);
        rows
    }

    /// Gives each message of a queue that waits a deferred row, unless there are over `max`.
    ///
    /// Returns the offset up to which all have one.
    pub(in crate::core) fn defer_backlog(
        &mut self,
        now_ms: i64,
        id: u32,
        max: usize,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> Option<u64> {
        let now_ms = self.tick(now_ms);
        self.find_groups(reader);
        self.refresh_queues(now_ms, id..id.saturating_add(1), reader);
        let queue = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed())?;
        if queue.lanes.messages + queue.end.saturating_sub(queue.progress.next) > max as u64 {
            return None;
        }
        while queue.defer_from_lanes(id, reader, changes).is_some() {}
        queue.lanes.flush(id, changes);
        while queue.lanes.messages == 0 && queue.progress.next < queue.end {
            let offset = queue.progress.next;
            // A cancelled job needs no row.
            if reader.size(id, offset).is_some() {
                let lease = in_order(queue, (id, offset), Lease::DEFERRED, reader);
                if reader.is_waiting() {
                    break;
                }
                queue.put(offset, lease);
                changes.push(LedgerChange::Put(id, offset, lease));
            }
            queue.pass(offset);
        }
        if std::mem::take(&mut queue.dirty) {
            changes.push(LedgerChange::Progress(id, queue.progress));
        }
        if queue.lanes.messages == 0 { Some(queue.progress.next) } else { None }
    }

    /// Gives a row to the message that follows a [deferred backlog](Self::defer_backlog).
    ///
    /// Returns its pop time.
    pub(in crate::core) fn add_resting(
        &mut self,
        (id, offset): (u32, u64),
        rest: &Rest,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> i64 {
        let now_ms = self.clock_ms;
        let Some(queue) = self.queues.get_mut(&id) else { return now_ms };
        let pop_time_ms = now_ms.max(queue.progress.pop_floor_ms + 1);
        let lease = in_order(queue, (id, offset), Lease::resting(rest, pop_time_ms), reader);
        queue.last_pop_ms = queue.last_pop_ms.max(pop_time_ms);
        queue.put(offset, lease);
        queue.progress.next = offset + 1;
        changes.push(LedgerChange::Put(id, offset, lease));
        changes.push(LedgerChange::Progress(id, queue.progress));
        pop_time_ms
    }
}

fn in_order(
    queue: &mut Queue,
    (id, offset): (u32, u64),
    lease: Lease,
    reader: &mut dyn MessageReader,
) -> Lease {
    if queue.order().is_none() {
        return lease;
    }
    lease.with_order_group(Some(queue.order_group_of(id, offset, reader)))
}

/// Returns whether no worker of this broker can get a job's successor once the job has moved.
fn keeps_order(
    now_ms: i64,
    (queue, end): (&Queue, u64),
    (offset, lease): (u64, &Lease),
    transfer_holder: u32,
) -> bool {
    let Some((order, group)) = queue.order().zip(lease.order_group) else {
        return queue.order().is_none();
    };
    if order.offsets(group).next() != Some(offset) {
        return false;
    }
    if order.rows(group) == 1 {
        return queue.progress.next >= end && queue.lanes.messages == 0;
    }
    // A worker has put off a whole batch. No transfer leases such a successor.
    let successor = order.offsets(group).nth(1).and_then(|offset| queue.get(offset));
    if successor.is_some_and(|row| row.is_released() && row.is_live(now_ms + LEFT_MS_MIN)) {
        return true;
    }
    let mut rows = order.offsets(group).filter_map(|offset| queue.get(offset));
    // Before the first transfer its holder is 0, like that of a job that has moved here.
    transfer_holder != 0 && rows.any(|row| row.holder == transfer_holder && row.is_live(now_ms))
}
