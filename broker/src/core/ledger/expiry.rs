//! Ends expired jobs without a poll. The reader knows the deadlines, and collects those jobs.

use super::Ledger;
use super::queue::Queue;
use super::reader::{MessageReader, Verdict};
use super::types::{DeliveryRef, LedgerChange};

/// One step of the sweep of a queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct SweepArgs {
    pub(in crate::core) now_ms: i64,
    pub(in crate::core) queue: u32,
    /// The open rows below this offset are done with.
    pub(in crate::core) from: u64,
    /// Maximum number of messages to examine.
    pub(in crate::core) scan_max: usize,
    /// Whether to leave the unread messages, as the positions of a lite group choose those.
    pub(in crate::core) rows_only: bool,
}

impl Ledger {
    /// Ends the jobs that the reader rejects: rows without a holder, then the oldest unread ones.
    ///
    /// Returns the `from` of the next step, if one is needed.
    pub(in crate::core) fn sweep(
        &mut self,
        args: SweepArgs,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> Option<u64> {
        let now_ms = self.tick(args.now_ms);
        let ids = args.queue..args.queue + 1;
        let added = self.refresh_queues(now_ms, ids.clone(), reader);
        // A pull consumer may be working on any message of its queue.
        let queue = self.queues.get_mut(&args.queue).filter(|queue| !queue.is_claimed())?;
        let start = queue.progress.next;
        let mut next = sweep_rows(queue, args, &self.leaving.rows, reader, changes);
        if next.is_none() && !args.rows_only && sweep_unread(queue, args, reader) {
            next = Some(u64::MAX);
        }
        if queue.progress.next == start {
            // A sweep that ends nothing must not decide where the group starts.
            self.forget_queues(&added);
        }
        self.flush_queues(ids, changes);
        next
    }
}

/// Returns the offset of the first row that it has not examined.
fn sweep_rows(
    queue: &mut Queue,
    args: SweepArgs,
    leaving: &[DeliveryRef],
    reader: &mut dyn MessageReader,
    changes: &mut Vec<LedgerChange>,
) -> Option<u64> {
    let idle = queue.rows(args.from..u64::MAX).filter(|(_, row)| !row.is_leased(args.now_ms));
    let offsets: Vec<u64> = idle.map(|(offset, _)| offset).take(args.scan_max + 1).collect();
    for &offset in offsets.iter().take(args.scan_max) {
        let Some(row) = queue.get(offset) else { continue };
        // The copy of a job that is on its way to another broker expires there.
        let delivery = DeliveryRef { queue: args.queue, offset, pop_time_ms: row.pop_time_ms };
        if leaving.contains(&delivery) {
            continue;
        }
        match reader.examine_row(args.queue, offset, row) {
            Verdict::Stop => return Some(offset),
            Verdict::Deliver | Verdict::Left => {}
            Verdict::Filtered | Verdict::Gone => {
                if let Some((lease, _)) = queue.remove(offset) {
                    reader.dropped(args.queue, offset, &lease);
                }
                changes.push(LedgerChange::Delete(args.queue, offset));
            }
        }
    }
    offsets.get(args.scan_max).copied()
}

/// Passes messages up to the first that can be delivered. Returns whether it stopped before that.
fn sweep_unread(queue: &mut Queue, args: SweepArgs, reader: &mut dyn MessageReader) -> bool {
    for _ in 0..args.scan_max {
        let lowest = queue.lanes.lowest();
        let offset = match lowest {
            Some((from, lane)) => match queue.lane_head(args.queue, lane, reader) {
                Some(head) if head == from => head,
                // The lane has moved up, so another may be the lowest.
                Some(_) => continue,
                None => return true,
            },
            None if queue.progress.next < queue.end => queue.progress.next,
            None => return false,
        };
        match (reader.examine(args.queue, offset), lowest) {
            (Verdict::Stop, _) => return true,
            (Verdict::Deliver, _) => return false,
            (_, Some((_, lane))) => queue.pass_lane_head(args.queue, lane, reader),
            (_, None) => queue.pass(offset),
        }
    }
    true
}
