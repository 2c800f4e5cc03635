//! The released rows of a queue: the jobs that are snoozed or wait for a retry, due or not.
//!
//! The in-flight limit bounds all other rows, so code may scan those. These can be a million, and
//! have indexes of their own to keep them out of such scans.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use super::Queue;
use crate::core::ledger::census::CachedCensus;
use crate::core::ledger::types::{Lease, LeaseState};

/// Deadline and offset of a row.
pub(in crate::core::ledger) type Deadline = (i64, u64);

#[derive(Clone, Debug, Default)]
pub(in crate::core::ledger) struct Released {
    pub(super) rows: BTreeSet<Deadline>,
    /// The number of those whose delay has not ended.
    pub(super) resting: usize,
    /// Those that have used up `max_attempts`.
    exhausted: BTreeSet<Deadline>,
    /// `None` until the first search for exhausted rows.
    max_attempts: Option<u32>,
    pub(in crate::core::ledger) census: CachedCensus,
}

impl Released {
    pub(in crate::core::ledger) fn len(&self) -> usize {
        self.rows.len()
    }

    #[inline(never)]
    pub(super) fn add(&mut self, offset: u64, lease: &Lease, now_ms: i64) {
        self.rows.insert((lease.deadline_ms(), offset));
        if self.max_attempts.is_some_and(|max| lease.is_exhausted(max)) {
            self.exhausted.insert((lease.deadline_ms(), offset));
        }
        self.resting += usize::from(lease.is_live(now_ms));
        self.census.valid_until_ms = 0;
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, offset: u64, lease: &Lease, now_ms: i64) {
        self.rows.remove(&(lease.deadline_ms(), offset));
        self.exhausted.remove(&(lease.deadline_ms(), offset));
        self.resting -= usize::from(lease.is_live(now_ms));
        self.census.valid_until_ms = 0;
    }
}

/// Merges two ascending sequences.
pub(super) fn merge<'a>(
    one: impl Iterator<Item = &'a Deadline>,
    other: impl Iterator<Item = &'a Deadline>,
) -> impl Iterator<Item = Deadline> {
    let (mut one, mut other) = (one.copied().peekable(), other.copied().peekable());
    std::iter::from_fn(move || match other.peek() {
        None => one.next(),
        Some(rival) => one.next_if(|row| row < rival).or_else(|| other.next()),
    })
}

impl Queue {
    /// Ends the delays that lie between the queue's clock and `now_ms`.
    #[inline(never)]
    pub(super) fn end_delays(&mut self, now_ms: i64) {
        for &(deadline, offset) in self.released.rows.range((self.clock_ms + 1, 0)..(now_ms + 1, 0))
        {
            self.expired += 1;
            self.released.resting -= 1;
            if let Some(order) = &mut self.order
                && let Some(group) = self.open.get(&offset).and_then(|lease| lease.order_group)
            {
                order.expire(group, deadline);
            }
        }
    }

    /// Returns the earliest end of a retry delay.
    pub(in crate::core::ledger) fn first_retry_ms(&self) -> Option<i64> {
        self.released.rows.range((self.clock_ms + 1, 0)..).next().map(|(deadline, _)| *deadline)
    }

    /// Returns whether the delay of any released row has ended.
    pub(in crate::core) fn has_due_retries(&self) -> bool {
        self.released.len() > self.released.resting
    }

    /// Returns the released rows after `cursor` whose delay has ended, earliest first.
    pub(in crate::core) fn due_retries(
        &self,
        cursor: Option<Deadline>,
    ) -> impl Iterator<Item = Deadline> {
        let from = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let rows = self.released.rows.range((from, Bound::Unbounded));
        rows.copied().take_while(|(deadline, _)| *deadline <= self.clock_ms)
    }

    /// Returns the rows among `offsets` that are not released, in order.
    pub(in crate::core::ledger) fn unreleased(
        &self,
        offsets: Range<u64>,
    ) -> Box<dyn Iterator<Item = (u64, &Lease)> + '_> {
        if self.released.len() <= self.due.len() {
            return Box::new(self.rows(offsets).filter(|(_, lease)| !lease.is_released()));
        }
        let all = self.due.iter().map(|(_, offset)| *offset);
        let mut found: Vec<_> = all.filter(|offset| offsets.contains(offset)).collect();
        found.sort_unstable();
        Box::new(found.into_iter().filter_map(|offset| Some((offset, self.get(offset)?))))
    }

    /// Returns the released rows whose holder may yet prove alive.
    pub(in crate::core::ledger) fn presumed_dead(&self) -> impl Iterator<Item = (u64, &Lease)> {
        let rows = self.suspects.iter().filter_map(|(_, at)| Some((*at, self.get(*at)?)));
        rows.filter(|(_, lease)| matches!(lease.state, LeaseState::PresumedDead(_)))
    }

    /// Returns the rows without attempts left, earliest deadline first.
    ///
    /// Scans the released rows only if `max_attempts` is new.
    pub(in crate::core::ledger) fn exhausted(
        &mut self,
        max_attempts: u32,
    ) -> impl Iterator<Item = (i64, u64, &Lease)> {
        if self.released.max_attempts.replace(max_attempts) != Some(max_attempts) {
            let rows =
                self.iter().filter(|(_, it)| it.is_released() && it.is_exhausted(max_attempts));
            self.released.exhausted = rows.map(|(at, lease)| (lease.deadline_ms(), at)).collect();
        }
        let open = &self.open;
        merge(self.due.iter(), self.released.exhausted.iter())
            .filter_map(|(deadline, offset)| Some((deadline, offset, open.get(&offset)?)))
            .filter(move |(.., lease)| lease.is_exhausted(max_attempts))
    }
}
