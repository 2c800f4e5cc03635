//! Leases a group's unfinished messages for their transfer to another broker.
//!
//! - Messages are leased in offset order, and the lease counts as no attempt.
//! - While its copy is on the way, a row is [leaving](super::leaving).
//! - A live row stays with its holder, and so does a queue that a pull consumer has claimed.
//! - In ordered consumption, the rest of a live row's message group stays as well. Its first
//!   message is leased but not returned. Otherwise a consumer would always get it first, and a busy
//!   message group would never move.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Ledger;
use super::lease::LeaseTerms;
use super::queue::Queue;
use super::reader::{MessageReader, Verdict};
use super::types::{DeliveryRef, Lease, LedgerChange};
use crate::rows::lease_state::{LeaseState, ReleaseCause};

/// The due retries that one scan puts in order.
const RETRIES_MAX: usize = 10_000;
/// The first rows of a queue among which one scan looks for jobs that wait for others.
const WAITING_ROWS_MAX: usize = 4_096;
/// The most by which a transfer shortens the snooze of such a job. It spans the pause of a drain.
const EARLY_MS: i64 = 60_000;

/// A request for the next messages of one queue to transfer.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct TransferArgs<'a> {
    pub(in crate::core) now_ms: i64,
    pub(in crate::core) queue: u32,
    /// The holder of all transfers. Its live leases are left from an interruption.
    pub(in crate::core) holder: u32,
    pub(in crate::core) invisible_ms: i64,
    /// Maximum number of messages to examine.
    pub(in crate::core) scan_max: usize,
    /// New offsets are read only below this many unreleased rows.
    pub(in crate::core) rows_max: usize,
    /// Exhausted messages stay, to be dead-lettered.
    pub(in crate::core) max_attempts: u32,
    /// The offsets of the rows that the target cannot take, or that an earlier shipment still has.
    pub(in crate::core) staying: &'a BTreeSet<u64>,
}

impl TransferArgs<'_> {
    fn stays(&self, offset: u64, lease: &Lease) -> bool {
        let is_own = self.holder != 0 && lease.holder == self.holder;
        lease.is_live(self.now_ms) && !is_own
            || lease.is_exhausted(self.max_attempts)
            || self.staying.contains(&offset)
    }

    /// Returns the next rows that may move, in order, and whether those are all.
    fn free_rows(&self, queue: &Queue) -> (Vec<(u64, Lease)>, bool) {
        let mut retries = queue.due_retries(None).map(|(_, offset)| offset);
        let unreleased = queue.unreleased(0..u64::MAX).map(|(offset, _)| offset);
        let mut offsets: BTreeSet<_> =
            unreleased.chain(retries.by_ref().take(RETRIES_MAX)).collect();
        let are_all = retries.next().is_none();
        if let Some(order) = queue.order().filter(|_| !are_all) {
            // No row may overtake a retry of its message group that was left out.
            let groups: BTreeSet<_> =
                offsets.iter().filter_map(|at| queue.get(*at)?.order_group).collect();
            offsets.extend(groups.into_iter().flat_map(|group| order.offsets(group)));
        }
        let rows = offsets.into_iter().filter_map(|offset| Some((offset, *queue.get(offset)?)));
        (rows.filter(|(offset, lease)| !self.stays(*offset, lease)).collect(), are_all)
    }
}

/// The state of a scan in progress.
struct TransferScan<'a> {
    args: TransferArgs<'a>,
    reader: &'a mut dyn MessageReader,
    changes: &'a mut Vec<LedgerChange>,
    /// The message groups met so far. For one that stays, whether its first waiting row is leased.
    blocked: HashMap<u32, Option<bool>>,
    examined: usize,
    leased: Vec<DeliveryRef>,
}

impl Ledger {
    /// Returns the messages to transfer. The caller acknowledges or releases them.
    pub(in crate::core) fn lease_for_transfer(
        &mut self,
        args: TransferArgs<'_>,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> Vec<DeliveryRef> {
        let (id, now_ms) = (args.queue, self.tick(args.now_ms));
        let args = TransferArgs { now_ms, ..args };
        self.find_groups(reader);
        self.refresh_queues(now_ms, id..id.saturating_add(1), reader);
        let Some(queue) = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed()) else {
            return Vec::new();
        };
        for _ in 0..args.scan_max {
            if queue.unreleased_len() >= args.rows_max
                || queue.defer_from_lanes(id, reader, changes).is_none()
            {
                break;
            }
        }
        queue.lanes.flush(id, changes);
        let ((free, are_all), blocked) = (args.free_rows(queue), HashMap::new());
        let mut scan =
            TransferScan { args, reader, changes, blocked, examined: 0, leased: Vec::new() };
        if free.into_iter().all(|(offset, lease)| scan.visit_row(queue, offset, lease))
            && are_all
            && queue.lanes.messages == 0
        {
            scan.visit_unread(queue);
        }
        if std::mem::take(&mut queue.dirty) {
            scan.changes.push(LedgerChange::Progress(id, queue.progress));
        }
        scan.leased
    }

    /// Leases the jobs near the end of a snooze that `waits` accepts, by offset and pop time.
    ///
    /// At the end of each snooze, a worker would get such a job first, and snooze it again.
    pub(in crate::core) fn reserve_for_transfer(
        &mut self,
        args: TransferArgs<'_>,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
        waits: impl Fn(u64, i64) -> bool,
    ) {
        let args = TransferArgs { now_ms: self.tick(args.now_ms), ..args };
        let leaving = &self.leaving.rows;
        let Some(queue) = self.queues.get_mut(&args.queue).filter(|it| !it.is_claimed()) else {
            return;
        };
        let rows = queue.rows(0..u64::MAX).take(WAITING_ROWS_MAX).filter(|(offset, lease)| {
            matches!(lease.state, LeaseState::Released(ReleaseCause::Snoozed))
                && !lease.is_live(args.now_ms + EARLY_MS)
                && !leaving.iter().any(|row| row.queue == args.queue && row.offset == *offset)
                && waits(*offset, lease.pop_time_ms)
        });
        let rows = rows.take(args.scan_max);
        let rows: BTreeMap<_, _> = rows.map(|(offset, lease)| (offset, *lease)).collect();
        let (blocked, leased) = (HashMap::new(), Vec::new());
        let mut scan = TransferScan { args, reader, changes, blocked, examined: 0, leased };
        for (offset, lease) in rows {
            scan.lease(queue, offset, lease);
        }
    }
}

impl TransferScan<'_> {
    /// Returns whether the scan goes on.
    fn visit_row(&mut self, queue: &mut Queue, offset: u64, lease: Lease) -> bool {
        if self.block(queue, offset, lease) {
            return true;
        }
        match self.examine(offset) {
            Verdict::Stop | Verdict::Left => return false,
            Verdict::Deliver => self.lease(queue, offset, lease),
            Verdict::Filtered | Verdict::Gone => {
                queue.remove(offset);
                self.changes.push(LedgerChange::Delete(self.args.queue, offset));
            }
        }
        true
    }

    fn visit_unread(&mut self, queue: &mut Queue) {
        while queue.progress.next < queue.end && queue.unreleased_len() < self.args.rows_max {
            let offset = queue.progress.next;
            match self.examine(offset) {
                Verdict::Stop | Verdict::Left => return,
                Verdict::Filtered | Verdict::Gone => {}
                Verdict::Deliver => {
                    let is_ordered = queue.order().is_some();
                    let order_group = is_ordered
                        .then(|| queue.order_group_of(self.args.queue, offset, self.reader));
                    let lease = Lease::DEFERRED.with_order_group(order_group);
                    if !self.block(queue, offset, lease) {
                        self.lease(queue, offset, lease);
                    } else if queue.get(offset).is_none() {
                        self.put(queue, offset, lease);
                    }
                }
            }
            queue.progress.next += 1;
            queue.dirty = true;
        }
    }

    /// Returns whether the message must stay. The first such message of each group is leased.
    fn block(&mut self, queue: &mut Queue, offset: u64, lease: Lease) -> bool {
        let Some((order, group)) = queue.order().zip(lease.order_group) else { return false };
        let state = self.blocked.entry(group).or_insert_with(|| {
            let mut rows = order.offsets(group).filter_map(|at| Some((at, queue.get(at)?)));
            rows.any(|(at, row)| self.args.stays(at, row)).then_some(false)
        });
        let Some(has_first) = state else { return false };
        let needs_renewal = !lease.is_live(self.args.now_ms + self.args.invisible_ms / 2);
        if !std::mem::replace(has_first, true) && needs_renewal {
            self.put(queue, offset, self.next_lease(queue, lease));
        }
        true
    }

    fn examine(&mut self, offset: u64) -> Verdict {
        self.examined += 1;
        if self.examined > self.args.scan_max {
            return Verdict::Stop;
        }
        self.reader.examine(self.args.queue, offset)
    }

    fn lease(&mut self, queue: &mut Queue, offset: u64, before: Lease) {
        let lease = self.next_lease(queue, before);
        self.put(queue, offset, lease);
        let (queue, pop_time_ms) = (self.args.queue, lease.pop_time_ms);
        self.leased.push(DeliveryRef { queue, offset, pop_time_ms });
    }

    fn next_lease(&self, queue: &Queue, before: Lease) -> Lease {
        let TransferArgs { now_ms, holder, invisible_ms, .. } = self.args;
        let terms = LeaseTerms { invisible_ms, holder, is_transfer: true, ..LeaseTerms::default() };
        Lease::next(&before, &terms, now_ms, queue.progress.pop_floor_ms)
    }

    fn put(&mut self, queue: &mut Queue, offset: u64, lease: Lease) {
        queue.last_pop_ms = queue.last_pop_ms.max(lease.pop_time_ms);
        queue.put(offset, lease);
        self.changes.push(LedgerChange::Put(self.args.queue, offset, lease));
    }
}
