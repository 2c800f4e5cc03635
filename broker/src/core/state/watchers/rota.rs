//! Decides which sidecars to wake for a topic's jobs, and how many. Pure; times are in milliseconds.
//!
//! A wake-up leases nothing. It stays *open* until its sidecar pops a job, passes it on, watches
//! again or is overdue. While a job is available, a wake-up is open or nobody is in line.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The time that a sidecar has to fetch its job. A slower one keeps its chance, but gets a rival.
pub(crate) const PATIENCE_MS: i64 = 200;
/// The rank of a sidecar that has left the available job lying, as a busy worker leaves a suspect.
const LAST: i32 = i32::MAX;

#[derive(Clone, Copy, Debug)]
struct OpenWakeup {
    watcher: u64,
    due_ms: i64,
}

/// The watchers of one group on one topic.
#[derive(Debug, Default)]
pub(super) struct Rota {
    ranks: BTreeMap<u64, i32>,
    /// Rank and number of each watcher in line.
    line: BTreeSet<(i32, u64)>,
    /// Among equals, the watcher after this one is next.
    last_woken: u64,
    /// Oldest first.
    open: VecDeque<OpenWakeup>,
    /// The arrivals and deliveries since no job was available. An order or a limit may keep back
    /// all of a backlog but one job, so its length alone would wake a crowd.
    progress: u64,
    /// Since the last delivery: one for each wake-up that was passed on, and two for an overdue one.
    /// Two add a wake-up, so that a long row of full or frozen workers takes only a few rounds.
    misses: u64,
    /// Until then, a woken sidecar is expected to wait for its group's turn.
    held_until_ms: Option<i64>,
}

impl Rota {
    /// Returns whether nobody is in line or woken.
    pub(super) fn is_empty(&self) -> bool {
        self.ranks.is_empty() && self.open.is_empty()
    }

    /// Puts a watcher in line, in place of its earlier watch.
    pub(super) fn join(&mut self, watcher: u64, rank: i32) {
        let has_declined = self.close(watcher);
        self.place(watcher, if has_declined { LAST } else { rank });
    }

    /// Moves a watcher that is in line.
    pub(super) fn rerank(&mut self, watcher: u64, rank: i32) {
        if self.ranks.contains_key(&watcher) {
            self.place(watcher, rank);
        }
    }

    pub(super) fn leave(&mut self, watcher: u64) {
        if let Some(rank) = self.ranks.remove(&watcher) {
            self.line.remove(&(rank, watcher));
        }
    }

    /// Takes back the wake-up of a sidecar that has no free worker.
    pub(super) fn pass(&mut self, watcher: u64) {
        if self.close(watcher) {
            self.misses += 1;
        }
    }

    pub(super) fn record_arrival(&mut self) {
        self.progress += 1;
    }

    /// Records a pop that got jobs, and has left at most `rest`.
    pub(super) fn record_delivery(&mut self, watcher: Option<u64>, rest: u64) {
        if let Some(watcher) = watcher {
            self.close(watcher);
        }
        self.progress += 1;
        self.misses = 0;
        if rest == 0 {
            self.record_no_job();
        }
    }

    /// Records that no job is available, so that the next one gets a wake-up of its own.
    pub(super) fn record_no_job(&mut self) {
        self.open.clear();
        self.progress = 0;
        self.misses = 0;
    }

    /// Records that a limit of the group lets no turn begin for `wait_ms`.
    pub(super) fn hold(&mut self, now_ms: i64, wait_ms: i64) {
        let turn_ms = wait_ms.min(PATIENCE_MS);
        self.held_until_ms = Some(now_ms.saturating_add(wait_ms).saturating_add(turn_ms));
    }

    /// Returns the watchers to wake, now that at least one job and at most `jobs` are available.
    pub(super) fn offer(&mut self, now_ms: i64, jobs: u64) -> Vec<u64> {
        let overdue = self.open.iter().take_while(|wakeup| wakeup.due_ms <= now_ms).count();
        let mut wanted = jobs.min(self.progress).max(1);
        if self.held_until_ms.is_some_and(|until_ms| now_ms < until_ms) {
            // More sidecars would only wait for the same turn. One stands in for a dead one.
            wanted += u64::from(overdue > 0);
        } else {
            self.open.drain(..overdue);
            self.misses += 2 * overdue as u64;
        }
        wanted += self.misses / 2;
        let mut woken = Vec::new();
        while (self.open.len() as u64) < wanted
            && let Some(watcher) = self.next_in_line()
        {
            self.leave(watcher);
            self.last_woken = watcher;
            self.open.push_back(OpenWakeup { watcher, due_ms: now_ms + PATIENCE_MS });
            woken.push(watcher);
        }
        woken
    }

    /// Returns the time for the next offer, unless something happens before.
    pub(super) fn next_offer_ms(&self, now_ms: i64) -> i64 {
        let mut due_times = self.open.iter().map(|wakeup| wakeup.due_ms);
        due_times.find(|due_ms| *due_ms > now_ms).unwrap_or(now_ms + PATIENCE_MS)
    }

    fn next_in_line(&self) -> Option<u64> {
        let &(rank, first) = self.line.first()?;
        let from = self.last_woken.wrapping_add(1);
        let later = self.line.range((rank, from)..=(rank, u64::MAX)).next();
        Some(later.map_or(first, |(_, watcher)| *watcher))
    }

    fn place(&mut self, watcher: u64, rank: i32) {
        self.leave(watcher);
        self.ranks.insert(watcher, rank);
        self.line.insert((rank, watcher));
    }

    /// Returns whether the watcher had an open wake-up.
    fn close(&mut self, watcher: u64) -> bool {
        let index = self.open.iter().position(|wakeup| wakeup.watcher == watcher);
        index.and_then(|index| self.open.remove(index)).is_some()
    }
}
