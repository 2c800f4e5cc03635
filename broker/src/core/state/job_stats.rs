//! Counts what becomes of a group's jobs on a topic, and how long they wait and run.
//!
//! The counters are part of the state that a request has at hand, so counting needs no lookup.

use parking_lot::{Mutex, MutexGuard};
use waybill_protocol::blocked::RecentLoss;

use super::counters::Counters;
use super::function_table::FunctionTable;
use crate::core::ledger::{Ending, Lease};

/// The time for which a loss is reported.
const RECENT_MS: i64 = 3_600_000;
/// Jobs that are lost within this time are taken for those of one worker, or of one node.
const ONE_DEATH_MS: i64 = 2_000;

/// A number of events, of which each has followed the last within [`RECENT_MS`].
#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    count: u64,
    last_ms: i64,
}

impl Streak {
    fn recent(self, now_ms: i64) -> u64 {
        if now_ms - self.last_ms < RECENT_MS { self.count } else { 0 }
    }

    fn add(&mut self, now_ms: i64, count: u64) {
        *self = Self { count: self.recent(now_ms) + count, last_ms: now_ms };
    }
}

#[derive(Debug, Default)]
struct Losses {
    dropped: Streak,
    deaths: Streak,
    /// The successes before those deaths.
    successes: u64,
}

/// The counters of one group on one topic, since the store was opened.
#[derive(Debug)]
pub(crate) struct JobStats {
    pub(crate) all: Counters,
    /// Present in a job queue. Elsewhere a tag is no function, and may have any number of values.
    pub(crate) functions: Option<Box<FunctionTable>>,
    /// No other lock is taken under this one.
    losses: Mutex<Losses>,
}

impl JobStats {
    pub(super) fn new(has_functions: bool) -> Self {
        let functions = has_functions.then(Box::default);
        Self { all: Counters::default(), functions, losses: Mutex::default() }
    }

    /// Counts endings that have no run time.
    pub(in crate::core) fn count(&self, ending: Ending, jobs: u64) {
        self.all.count(ending, jobs);
    }

    /// Counts an attempt that its holder has ended.
    pub(in crate::core) fn count_attempt(&self, ending: Ending, lease: &Lease, now_ms: i64) {
        self.all.count(ending, 1);
        self.all.runs.observe(now_ms - lease.pop_time_ms);
    }

    /// Counts an attempt that has left its job unfinished.
    pub(in crate::core) fn count_release(&self, ending: Ending, lease: &Lease, now_ms: i64) {
        match ending {
            Ending::Failed => self.count_attempt(ending, lease, now_ms),
            Ending::Lost => {
                self.count(ending, 1);
                let deaths = &mut self.losses().deaths;
                deaths.add(now_ms, u64::from(now_ms - deaths.last_ms >= ONE_DEATH_MS));
            }
            _ => self.count(ending, 1),
        }
    }

    /// Records unfinished jobs that retention has dropped.
    pub(in crate::core) fn note_dropped(&self, now_ms: i64, jobs: u64) {
        self.losses().dropped.add(now_ms, jobs);
    }

    /// Returns the recent losses, without names.
    pub(in crate::core) fn recent_loss(&self, now_ms: i64) -> RecentLoss {
        let Losses { dropped, deaths, .. } = *self.losses();
        RecentLoss {
            dropped: dropped.recent(now_ms),
            deaths: deaths.recent(now_ms),
            ..RecentLoss::default()
        }
    }

    /// Locks the losses. A success ends a streak of deaths here, so that an ack need not.
    fn losses(&self) -> MutexGuard<'_, Losses> {
        let successes = self.all.successes();
        let mut losses = self.losses.lock();
        if std::mem::replace(&mut losses.successes, successes) != successes {
            losses.deaths = Streak::default();
        }
        losses
    }
}
