//! The rows of a lite group, whose positions choose the messages.
//!
//! The rows are ordinary leases. Only `next` differs: it is above all offsets ever delivered, and
//! the messages below it need not be done.

use super::Ledger;
use super::queue::Queue;
use super::types::{LedgerChange, QueuePosition};

/// The parent's queue that has the messages of all its lite topics.
pub(in crate::core) const LITE_QUEUE: u32 = 0;

impl Ledger {
    /// Returns the queue of all lite topics.
    pub(in crate::core) fn lite_queue(&mut self) -> &mut Queue {
        self.queues.entry(LITE_QUEUE).or_insert_with(|| {
            let mut queue = Queue::new(QueuePosition::default(), false);
            queue.dirty = true;
            queue
        })
    }

    /// Advances the clock. Returns it, and the offsets whose rows ended since the last call.
    ///
    /// The first call of a ledger cannot know them, and returns `None`.
    pub(in crate::core) fn take_ended(&mut self, now_ms: i64) -> (i64, Option<Vec<u64>>) {
        if self.ordered {
            // Positions keep the order. Message groups would only make rows look blocked.
            let leases: Vec<_> = self.iter().map(|(id, at, lease)| (id, at, *lease)).collect();
            let leaving = self.leaving().to_vec();
            *self = Self::restore(false, self.progress().collect::<Vec<_>>(), leases);
            self.add_leaving(&leaving);
        }
        let now = self.tick(now_ms);
        let queue = self.lite_queue();
        queue.advance(now);
        (now, queue.ended.replace(Vec::new()))
    }

    /// Returns the offsets whose deadlines are from `since_ms` to `now_ms`, both included.
    pub(in crate::core) fn expired_since(&self, since_ms: i64, now_ms: i64) -> Vec<u64> {
        let rows = self.queues.get(&LITE_QUEUE).map(|queue| queue.deadlines((since_ms, 0)));
        let expired = rows.into_iter().flatten().take_while(|(deadline, _)| *deadline <= now_ms);
        expired.map(|(_, offset)| offset).collect()
    }

    /// Ends these rows without an ack. Their handles do not match any later delivery.
    pub(in crate::core) fn discard(
        &mut self,
        offsets: impl IntoIterator<Item = u64>,
        changes: &mut Vec<LedgerChange>,
    ) {
        let Some(queue) = self.queues.get_mut(&LITE_QUEUE) else { return };
        for offset in offsets {
            if let Some((lease, _)) = queue.remove(offset) {
                queue.progress.pop_floor_ms = queue.progress.pop_floor_ms.max(lease.pop_time_ms);
                changes.push(LedgerChange::Delete(LITE_QUEUE, offset));
                changes.push(LedgerChange::Progress(LITE_QUEUE, queue.progress));
            }
        }
    }
}
