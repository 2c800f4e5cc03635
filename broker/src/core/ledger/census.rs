//! A digest of one queue's open rows, which spares the console's pages a scan.
//!
//! Readers compute it. A delivery or an ack only marks it as outdated, and so pays for no index.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::types::{Lease, MAX_MS};

/// Rows per block. A page reads at most about one block for each of its rows.
const BLOCK_ROWS: usize = 128;
/// A message on this attempt or a later one counts as failing.
const FAILING_ATTEMPTS: u32 = 3;
/// Added to the rank of expired rows, to put them behind every possible deadline.
pub(in crate::core) const EXPIRED_RANK: i64 = 4 * MAX_MS;

/// A census of more released rows than this is used for [`LARGE_CENSUS_MS`], as pops wait for it.
const LARGE_CENSUS_ROWS: usize = 10_000;
const LARGE_CENSUS_MS: i64 = 60_000;

/// The two parts of a queue's open rows, each with its own census.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum RowKind {
    Unreleased,
    Released,
}

impl RowKind {
    pub(in crate::core) const ALL: [Self; 2] = [Self::Unreleased, Self::Released];
}

/// The orders in which leases are listed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum LeaseOrder {
    Deadline,
    Age,
    Attempts,
}

impl LeaseOrder {
    /// Returns a lease's sort key; the lowest comes first.
    pub(in crate::core) fn rank(self, lease: &Lease, now_ms: i64) -> i64 {
        match self {
            Self::Deadline if lease.is_live(now_ms) => lease.deadline_ms(),
            Self::Deadline => lease.deadline_ms() + EXPIRED_RANK,
            Self::Age => lease.pop_time_ms,
            Self::Attempts => -i64::from(lease.attempts),
        }
    }
}

/// Counts of delivered, unfinished messages.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Tally {
    pub(in crate::core) total: u64,
    pub(in crate::core) live: u64,
    /// Live, but released for a retry.
    pub(in crate::core) waiting: u64,
    /// Live and on their last attempt.
    pub(in crate::core) last_attempts: u64,
    /// The earliest delivery that is neither released nor expired.
    pub(in crate::core) oldest_ms: Option<i64>,
}

impl Tally {
    pub(in crate::core) fn of(lease: &Lease, now_ms: i64, max_attempts: u32) -> Self {
        let (live, released) = (lease.is_live(now_ms), lease.is_released());
        Self {
            total: 1,
            live: live.into(),
            waiting: (live && released).into(),
            last_attempts: (live && lease.is_exhausted(max_attempts)).into(),
            oldest_ms: (live && !released).then_some(lease.pop_time_ms),
        }
    }

    pub(in crate::core) fn add(&mut self, other: &Self) {
        self.total += other.total;
        self.live += other.live;
        self.waiting += other.waiting;
        self.last_attempts += other.last_attempts;
        self.oldest_ms = match (self.oldest_ms, other.oldest_ms) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
    }
}

/// Adjacent rows, described well enough for a search to skip them.
#[derive(Debug)]
pub(in crate::core) struct Block {
    pub(in crate::core) offsets: Range<u64>,
    /// The lowest (rank, offset), indexed by [`LeaseOrder`].
    pub(in crate::core) first: [(i64, u64); 3],
    pub(in crate::core) holders: Vec<u32>,
}

/// The digest of a queue. Deferred rows are left out.
#[derive(Debug, Default)]
pub(in crate::core) struct Census {
    at_ms: i64,
    max_attempts: u32,
    pub(in crate::core) all: Tally,
    pub(in crate::core) by_holder: Vec<(u32, Tally)>,
    pub(in crate::core) failing: u64,
    /// Leases in the last tenth of their time that no sidecar has renewed.
    pub(in crate::core) ending_soon: u64,
    /// The blocks cover all offsets, so that rows that are added later lie in one.
    pub(in crate::core) blocks: Vec<Block>,
}

/// A queue's latest census.
#[derive(Clone, Debug, Default)]
pub(super) struct CachedCensus {
    pub(super) latest: Option<Arc<Census>>,
    /// The time at which the clock alone changes a count; 0 after a change of the rows.
    pub(super) valid_until_ms: i64,
}

impl CachedCensus {
    pub(super) fn count<'a>(
        rows: impl Iterator<Item = (u64, &'a Lease)>,
        now_ms: i64,
        max_attempts: u32,
    ) -> Self {
        let mut census = Census { at_ms: now_ms, max_attempts, ..Census::default() };
        let (mut by_holder, mut valid_until_ms) = (BTreeMap::<u32, Tally>::new(), i64::MAX);
        let mut rows = rows.filter(|(_, lease)| !lease.is_deferred()).peekable();
        let (mut chunk, mut start) = (Vec::with_capacity(BLOCK_ROWS), 0);
        while rows.peek().is_some() {
            chunk.clear();
            chunk.extend(rows.by_ref().take(BLOCK_ROWS));
            let mut holders = Vec::new();
            for run in chunk.chunk_by(|(_, one), (_, other)| one.holder == other.holder) {
                let holder = run.first().map_or(0, |(_, lease)| lease.holder);
                holders.push(holder);
                let tally = by_holder.entry(holder).or_default();
                for (_, lease) in run {
                    tally.add(&Tally::of(lease, now_ms, max_attempts));
                    valid_until_ms = valid_until_ms.min(census.count_warnings(lease));
                }
            }
            let first =
                [LeaseOrder::Deadline, LeaseOrder::Age, LeaseOrder::Attempts].map(|order| {
                    let ranks =
                        chunk.iter().map(|(offset, lease)| (order.rank(lease, now_ms), *offset));
                    ranks.min().unwrap_or_default()
                });
            let end = rows.peek().map_or(u64::MAX, |(offset, _)| *offset);
            census.blocks.push(Block { offsets: start..end, first, holders });
            start = end;
        }
        by_holder.values().for_each(|tally| census.all.add(tally));
        census.by_holder = by_holder.into_iter().collect();
        Self { latest: Some(Arc::new(census)), valid_until_ms }
    }

    /// Returns the census if it is exact at this time.
    fn current(&self, now_ms: i64) -> Option<&Census> {
        self.latest
            .as_deref()
            .filter(|census| (census.at_ms..self.valid_until_ms).contains(&now_ms))
    }
}

impl Census {
    /// Counts a lease that needs attention. Returns the time at which its state next changes.
    fn count_warnings(&mut self, lease: &Lease) -> i64 {
        self.failing += u64::from(lease.attempts >= FAILING_ATTEMPTS);
        if !lease.is_live(self.at_ms) {
            return i64::MAX;
        }
        let deadline = lease.deadline_ms();
        if !lease.is_released() && !lease.is_adoptable() {
            let soon = deadline - lease.invisible_ms / 10 + 1;
            if self.at_ms < soon {
                return soon.min(deadline);
            }
            self.ending_soon += 1;
        }
        deadline
    }
}

/// The rows that one request may still count again.
pub(in crate::core) struct RecountBudget {
    rows: usize,
    /// The time of the oldest census that was used although it is outdated.
    pub(in crate::core) outdated_ms: Option<i64>,
}

impl RecountBudget {
    /// For one page. The console's sampler recounts the rest at its own pace.
    pub(in crate::core) const PAGE: Self = Self { rows: 32_768, outdated_ms: None };
    pub(in crate::core) const EXACT: Self = Self { rows: usize::MAX, outdated_ms: None };

    /// Decides whether to count a queue of this size. A first census is always taken.
    pub(super) fn spend(
        &mut self,
        cached: &CachedCensus,
        (kind, rows): (RowKind, usize),
        now_ms: i64,
        max_attempts: u32,
    ) -> bool {
        if cached.current(now_ms).is_some_and(|census| census.max_attempts == max_attempts) {
            return false;
        }
        // Without a block, a search would find none of the rows that were added since.
        let usable = cached.latest.as_ref().filter(|old| !old.blocks.is_empty());
        let is_large = kind == RowKind::Released && rows > LARGE_CENSUS_ROWS;
        let suffices = |old: &&Arc<Census>| match is_large {
            true => now_ms - old.at_ms < LARGE_CENSUS_MS && old.all.total > rows as u64 / 2,
            false => rows > self.rows,
        };
        if let Some(old) = usable.filter(suffices) {
            self.outdated_ms = Some(old.at_ms.min(self.outdated_ms.unwrap_or(i64::MAX)));
            return false;
        }
        self.rows = self.rows.saturating_sub(rows);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_census_of_only_deferred_rows_is_replaced_beyond_the_budget() {
        let delivered = Lease::next(&Lease::DEFERRED, &Default::default(), 0, 0);
        for (row, is_replaced) in [(Lease::DEFERRED, true), (delivered, false)] {
            let mut cached = CachedCensus::count(std::iter::once((0, &row)), 0, 3);
            cached.valid_until_ms = 0;
            let mut budget = RecountBudget::PAGE;
            assert_eq!(budget.spend(&cached, (RowKind::Unreleased, usize::MAX), 1, 3), is_replaced);
        }
    }
}
