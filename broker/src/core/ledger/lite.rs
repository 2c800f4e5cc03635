//! Leases for a lite group, whose positions choose the messages.
//!
//! The rows are ordinary leases. Only `next` differs: it is above all offsets ever delivered, and
//! the messages below it need not be done.

use super::Ledger;
use super::queue::Queue;
use super::types::{
    ChangedBy, Lease, LeasedBatch, LeasedMessage, LedgerChange, MAX_COUNT, MAX_MS, Progress,
};

/// The parent's queue that has the messages of all its lite topics.
pub(in crate::core) const LITE_QUEUE: u32 = 0;

/// The terms of the leases of one pop.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct LeaseTerms {
    pub(in crate::core) invisible_ms: i64,
    pub(in crate::core) holder: u32,
    /// Hash of the attempt id, or 0.
    pub(in crate::core) attempt: u32,
    /// Whether the client chose `invisible_ms` itself.
    pub(in crate::core) named: bool,
    /// Whether the delivery is no attempt.
    pub(in crate::core) uncounted: bool,
}

impl Ledger {
    /// Advances the clock. Returns it, and the offsets whose rows ended since the last call.
    ///
    /// The first call of a ledger cannot know them, and returns `None`.
    pub(in crate::core) fn take_ended(&mut self, now_ms: i64) -> (i64, Option<Vec<u64>>) {
        if self.ordered {
            // Positions keep the order. Message groups would only make rows look blocked.
            let leases: Vec<_> = self.iter().map(|(id, at, lease)| (id, at, *lease)).collect();
            *self = Self::restore(false, self.progress().collect::<Vec<_>>(), leases);
        }
        let now = self.tick(now_ms);
        let queue = self.queues.entry(LITE_QUEUE).or_insert_with(|| {
            let mut queue = Queue::new(Progress::default(), false);
            queue.dirty = true;
            queue
        });
        queue.advance(now);
        (now, queue.ended.replace(Vec::new()))
    }

    /// Returns the offsets whose deadlines are from `since_ms` to `now_ms`, both included.
    pub(in crate::core) fn expired_since(&self, since_ms: i64, now_ms: i64) -> Vec<u64> {
        let rows = self.queues.get(&LITE_QUEUE).map(|queue| queue.deadlines((since_ms, 0)));
        let expired = rows.into_iter().flatten().take_while(|(deadline, _)| *deadline <= now_ms);
        expired.map(|(_, offset)| offset).collect()
    }

    /// Returns the offsets that an earlier try of this receive leased, if its response was lost.
    pub(in crate::core) fn lost_in_transit(&self, now_ms: i64, terms: &LeaseTerms) -> Vec<u64> {
        let queue =
            self.queues.get(&LITE_QUEUE).filter(|_| terms.attempt != 0 && terms.holder != 0);
        let rows = queue.into_iter().flat_map(|queue| queue.of_attempt(terms.attempt));
        let rows: Vec<_> = rows.filter(|(_, lease)| lease.holder == terms.holder).collect();
        let by_client = |by| matches!(by, ChangedBy::Client | ChangedBy::Extension);
        if rows.iter().any(|(_, lease)| by_client(lease.changed_by)) {
            return Vec::new();
        }
        rows.iter().filter(|(_, lease)| lease.is_live(now_ms)).map(|(offset, _)| *offset).collect()
    }

    /// Returns the number of live rows as of the last [`Ledger::take_ended`].
    pub(in crate::core) fn lite_in_flight(&self) -> usize {
        self.queues.get(&LITE_QUEUE).map_or(0, Queue::in_flight)
    }

    /// Returns the most leases that the next holder of this message may have.
    pub(in crate::core) fn load_limit_at(&self, offset: u64, max_attempts: u32) -> usize {
        let lease = self.get(LITE_QUEUE, offset);
        lease.map_or(usize::MAX, |lease| lease.load_limit(lease.counted(), max_attempts))
    }

    /// Leases these messages under one pop time. A live row is repeated as the same attempt.
    pub(in crate::core) fn lease_chosen(
        &mut self,
        now_ms: i64,
        terms: &LeaseTerms,
        offsets: &[u64],
        changes: &mut Vec<LedgerChange>,
    ) -> LeasedBatch {
        let now = self.tick(now_ms);
        let Some(queue) = self.queues.get_mut(&LITE_QUEUE) else { return LeasedBatch::default() };
        let earlier = offsets.iter().filter_map(|at| queue.get(*at)).map(|it| it.pop_time_ms);
        let pop_time_ms = now.max(earlier.fold(queue.progress.pop_floor_ms, i64::max) + 1);
        let invisible_ms = now + terms.invisible_ms.clamp(1, MAX_MS) - pop_time_ms;
        let mut messages = Vec::with_capacity(offsets.len());
        for &offset in offsets {
            let mut before = queue.get(offset).copied().unwrap_or(Lease::DEFERRED);
            before.uncounted |= before.is_live(now);
            let lease = Lease {
                pop_time_ms,
                invisible_ms,
                first_pop_ms: if before.is_deferred() { now } else { before.first_pop_ms },
                attempts: (before.counted() + 1).min(MAX_COUNT),
                changes: 0,
                renewals: 0,
                changed_by: ChangedBy::Unknown,
                holder: terms.holder,
                uncounted: terms.uncounted,
                attempt_id_hash: terms.attempt,
                client_chose_duration: terms.named,
                ..before
            };
            queue.put(offset, lease);
            queue.last_pop_ms = queue.last_pop_ms.max(pop_time_ms);
            queue.dirty |= offset >= queue.progress.next;
            queue.progress.next = queue.progress.next.max(offset.saturating_add(1));
            changes.push(LedgerChange::Put(LITE_QUEUE, offset, lease));
            messages.push(LeasedMessage::new(LITE_QUEUE, offset, &lease));
        }
        if std::mem::take(&mut queue.dirty) {
            changes.push(LedgerChange::Progress(LITE_QUEUE, queue.progress));
        }
        LeasedBatch { pop_time_ms, invisible_ms, messages, ..LeasedBatch::default() }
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
