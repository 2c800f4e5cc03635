//! Reads for the console and for sidecars, whose cost does not grow with the number of leases.

use std::ops::Range;
use std::sync::Arc;

use super::Ledger;
use super::census::{CachedCensus, Census, EXPIRED_RANK, RecountBudget, RowKind};
use super::queue::Queue;
use super::types::Lease;

impl Queue {
    /// Returns the census of one kind of rows, and their present number.
    fn census_of(&mut self, kind: RowKind) -> (&mut CachedCensus, usize) {
        let (unreleased, released) = (self.unreleased_len(), self.released.len());
        match kind {
            RowKind::Unreleased => (&mut self.census, unreleased),
            RowKind::Released => (&mut self.released.census, released),
        }
    }

    /// Returns the rows of one kind among these offsets, in order.
    pub(in crate::core) fn rows_of(
        &self,
        kind: RowKind,
        offsets: Range<u64>,
    ) -> Box<dyn Iterator<Item = (u64, &Lease)> + '_> {
        match kind {
            RowKind::Unreleased => self.unreleased(offsets),
            RowKind::Released => Box::new(self.rows(offsets).filter(|(_, it)| it.is_released())),
        }
    }
}

impl Ledger {
    /// Returns the number of messages that consumers are working on.
    pub fn leases(&mut self, now_ms: i64) -> usize {
        let now = self.tick(now_ms);
        let leases = self.queues.values_mut().map(|queue| {
            queue.advance(now);
            queue.leased()
        });
        leases.sum()
    }

    /// Returns the rows that the latest [`Ledger::leases`] has counted, by queue and offset.
    pub(in crate::core) fn leased_rows(&self) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.queues
            .iter()
            .flat_map(|(id, queue)| queue.leased_rows().map(|(offset, lease)| (*id, offset, lease)))
    }

    /// Returns whether a holder has live leases from the receive with this attempt id.
    #[must_use]
    pub fn has_attempt(&self, now_ms: i64, holder: u32, attempt: u32) -> bool {
        let mut leases = self.queues.values().flat_map(|queue| queue.of_attempt(attempt));
        leases.any(|(_, lease)| lease.holder == holder && lease.is_leased(now_ms))
    }

    /// Returns the time of the latest event.
    pub(in crate::core) fn now_ms(&self) -> i64 {
        self.clock_ms
    }

    /// Returns a queue, unless the group has never read it.
    pub(in crate::core) fn queue(&self, id: u32) -> Option<&Queue> {
        self.queues.get(&id)
    }

    /// Returns whether a pull consumer may have a message, of which the ledger then has no row.
    pub(in crate::core) fn may_be_pulled(&self, queue: u32, offset: u64) -> bool {
        self.queues
            .get(&queue)
            .is_some_and(|it| it.pull.cursor.is_some() && offset < it.pull.reached)
    }

    /// Returns the census of each queue that has rows of this kind.
    pub(in crate::core) fn censuses(
        &mut self,
        kind: RowKind,
        now_ms: i64,
        max_attempts: u32,
        budget: &mut RecountBudget,
    ) -> Vec<(u32, Arc<Census>)> {
        let mut all = Vec::new();
        for (id, queue) in &mut self.queues {
            let (cached, rows) = queue.census_of(kind);
            if rows == 0 {
                *cached = CachedCensus::default();
            } else if budget.spend(cached, (kind, rows), now_ms, max_attempts) {
                let new =
                    CachedCensus::count(queue.rows_of(kind, 0..u64::MAX), now_ms, max_attempts);
                *queue.census_of(kind).0 = new;
            }
            all.extend(queue.census_of(kind).0.latest.clone().map(|census| (*id, census)));
        }
        all
    }

    /// Returns the number of messages that are snoozed or wait for a retry, due or not.
    pub(in crate::core) fn released_len(&self) -> usize {
        self.queues.values().map(|queue| queue.released.len()).sum()
    }

    /// Returns whether the delay of any of them has ended.
    pub(in crate::core) fn has_due_retries(&mut self, now_ms: i64) -> bool {
        let now = self.tick(now_ms);
        self.queues.values_mut().any(|queue| {
            queue.advance(now);
            queue.has_due_retries()
        })
    }

    /// Like [`Ledger::iter`], without the released rows. The in-flight limit bounds the others.
    pub(in crate::core) fn unreleased(&self) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.queues.iter().flat_map(|(id, queue)| {
            queue.unreleased(0..u64::MAX).map(|(offset, lease)| (*id, offset, lease))
        })
    }

    /// Like [`Ledger::unreleased`], followed by the rows whose holder may yet prove alive.
    pub(in crate::core) fn unsettled(&self) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.unreleased().chain(self.queues.iter().flat_map(|(id, queue)| {
            queue.presumed_dead().map(|(offset, lease)| (*id, offset, lease))
        }))
    }

    /// Like [`Ledger::iter`], from this queue and offset on.
    pub(in crate::core) fn iter_from(
        &self,
        (first, offset): (u32, u64),
    ) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.queues.range(first..).flat_map(move |(id, queue)| {
            let from = if *id == first { offset } else { 0 };
            queue.rows(from..u64::MAX).map(|(offset, lease)| (*id, offset, lease))
        })
    }

    /// Returns (queue, offset, lease) of the rows that a holder has not released, in order.
    pub(in crate::core) fn of_holder(
        &mut self,
        holder: u32,
    ) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.queues.iter_mut().flat_map(move |(id, queue)| {
            queue.of_holder(holder).map(|(offset, lease)| (*id, offset, lease))
        })
    }

    /// Returns the number of a queue's open rows.
    pub(in crate::core) fn open_len(&self, queue: u32) -> usize {
        self.queues.get(&queue).map_or(0, |queue| queue.open_len())
    }

    /// Returns the open rows among these offsets.
    pub(in crate::core) fn rows(
        &self,
        queue: u32,
        offsets: Range<u64>,
    ) -> impl Iterator<Item = (u64, &Lease)> {
        self.queues.get(&queue).map(|queue| queue.rows(offsets)).into_iter().flatten()
    }

    /// Visits (rank, offset) in deadline order, starting at `from`, while `visit` returns true.
    pub(in crate::core) fn walk_deadlines(
        &self,
        queue: u32,
        now_ms: i64,
        from: (i64, u64),
        mut visit: impl FnMut((i64, u64)) -> bool,
    ) {
        let Some(queue) = self.queues.get(&queue) else { return };
        if !queue.deadlines(from.max((now_ms + 1, 0))).all(&mut visit) {
            return;
        }
        // Deferred rows have the deadline 0.
        let from = (from.0.saturating_sub(EXPIRED_RANK), from.1).max((1, 0));
        for (deadline, offset) in queue.deadlines(from) {
            if deadline > now_ms || !visit((deadline + EXPIRED_RANK, offset)) {
                return;
            }
        }
    }
}
