//! Ends messages that have no attempts left, independently of polls.

use super::Ledger;
use super::reader::{MessageReader, Verdict};
use super::types::{ExhaustedBatch, Lease, LeasedMessage, LedgerChange};

/// Retry delay when the store cannot be read.
const RETRY_MS: i64 = 1_000;

impl LeasedMessage {
    /// Describes a dead letter. Deaths are reported only if they are the reason for it.
    pub(super) fn dead(queue: u32, offset: u64, lease: &Lease, max_attempts: u32) -> Self {
        Self { deaths: lease.fatal_deaths(max_attempts), ..Self::new(queue, offset, lease) }
    }
}

impl Ledger {
    /// Ends up to `max` messages whose last attempt has expired.
    ///
    /// Scans the unreleased rows by deadline, up to the next exhausted message.
    pub fn end_exhausted(
        &mut self,
        now_ms: i64,
        max_attempts: u32,
        max: usize,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> ExhaustedBatch {
        let now = self.tick(now_ms);
        self.find_groups(reader);
        let mut ended = ExhaustedBatch::default();
        for (id, queue) in &mut self.queues {
            queue.advance(now);
            let mut due = Vec::new();
            for (deadline, offset, lease) in queue.exhausted(max_attempts) {
                if deadline > now || due.len() + ended.dead.len() >= max {
                    let next = deadline.max(now);
                    ended.next_ms = Some(ended.next_ms.map_or(next, |earlier| earlier.min(next)));
                    break;
                }
                due.push(LeasedMessage::dead(*id, offset, lease, max_attempts));
            }
            // Keep the order in which the messages were sent.
            due.sort_unstable_by_key(|taken| taken.offset);
            for taken in due {
                queue.refund_followers(*id, taken.offset, now, changes);
                let row = queue.get(taken.offset).filter(|row| row.is_exhausted(max_attempts));
                let Some(row) = row else { continue };
                match reader.examine_row(*id, taken.offset, row) {
                    Verdict::Stop | Verdict::Left => {
                        // The batch is full, or nothing can be read now.
                        let next = if ended.dead.is_empty() { now + RETRY_MS } else { now };
                        ended.next_ms =
                            Some(ended.next_ms.map_or(next, |earlier| earlier.min(next)));
                        return ended;
                    }
                    Verdict::Deliver => ended.dead.push(taken),
                    Verdict::Filtered | Verdict::Gone => {}
                }
                if let Some((lease, _)) = queue.remove(taken.offset) {
                    reader.failed(now, *id, taken.offset, &lease);
                }
                changes.push(LedgerChange::Delete(*id, taken.offset));
            }
        }
        ended
    }
}
