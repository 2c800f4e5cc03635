//! Which running workers have which schedules in their code, as their lists say. Pure.
//!
//! A list counts until its worker drains or its session ends, or else until the next is overdue.

use std::collections::{BTreeMap, BTreeSet};

/// The time within which a running worker sends its next list.
pub(super) const LIST_GAP_MS: i64 = 75_000;
/// Stands for all workers that give no name, and so cannot withdraw their lists.
pub(crate) const UNNAMED: &str = "";
/// The most entries of each table. Further workers count as [`UNNAMED`].
const ENTRIES_MAX: usize = 50_000;

/// A worker has a schedule as it is stored.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Hold {
    schedule: String,
    worker: String,
}

impl Hold {
    fn new(schedule: &str, worker: &str) -> Self {
        Self { schedule: schedule.to_owned(), worker: worker.to_owned() }
    }
}

/// The workers of one queue. Times are lease times.
#[derive(Default)]
pub(crate) struct Workers {
    /// The time of each worker's latest list.
    lists: BTreeMap<String, i64>,
    /// The time of the latest list that has confirmed each hold.
    holds: BTreeMap<Hold, i64>,
    /// The schedules that any list has confirmed. After a restart, the others' workers are unknown.
    known: BTreeSet<String>,
    swept_ms: i64,
}

impl Workers {
    /// Records that a list has arrived.
    pub(crate) fn listed(&mut self, worker: &str, now_ms: i64) {
        if !is_current(self.swept_ms, now_ms) {
            self.swept_ms = now_ms;
            self.lists.retain(|_, listed_ms| is_current(*listed_ms, now_ms));
            self.holds.retain(|_, listed_ms| is_current(*listed_ms, now_ms));
        }
        let worker = if self.lists.len() < ENTRIES_MAX { worker } else { UNNAMED };
        self.lists.insert(worker.to_owned(), now_ms);
    }

    /// Withdraws the list of a worker that takes no more jobs.
    pub(crate) fn leave(&mut self, worker: &str) {
        if self.lists.remove(worker).is_some() {
            self.holds.retain(|hold, _| hold.worker != worker);
        }
    }

    pub(super) fn hold(&mut self, schedule: &str, worker: &str, now_ms: i64) {
        let worker = if self.holds.len() < ENTRIES_MAX { worker } else { UNNAMED };
        self.holds.insert(Hold::new(schedule, worker), now_ms);
        self.known.insert(schedule.to_owned());
    }

    /// Forgets who has a schedule, because it is deleted or has a new definition.
    pub(crate) fn forget(&mut self, schedule: &str) {
        if self.known.remove(schedule) {
            self.holds.retain(|hold, _| hold.schedule != schedule);
        }
    }

    /// Returns whether a worker that has a schedule may still take jobs.
    pub(crate) fn is_held(&self, schedule: &str, now_ms: i64) -> bool {
        let following = self.holds.range(Hold::new(schedule, UNNAMED)..);
        let mut holds = following.take_while(|(hold, _)| hold.schedule == schedule);
        holds.any(|(_, listed_ms)| is_current(*listed_ms, now_ms))
    }

    pub(super) fn is_known(&self, schedule: &str) -> bool {
        self.known.contains(schedule)
    }

    /// Returns whether any worker may still take jobs.
    pub(super) fn has_any(&self, now_ms: i64) -> bool {
        self.lists.values().any(|listed_ms| is_current(*listed_ms, now_ms))
    }
}

fn is_current(listed_ms: i64, now_ms: i64) -> bool {
    now_ms <= listed_ms + LIST_GAP_MS
}
