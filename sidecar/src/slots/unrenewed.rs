//! Bounds the jobs of a consumer whose leases nobody renews. Pure.
//!
//! Time in a buffer uses up such a lease, and the job then runs twice. This bound therefore rests
//! only on what acks have shown: the proven threads, and the longest of the recent jobs. A job may
//! wait for half of the time that its lease has to spare; the other half is for longer jobs.

use std::collections::{BTreeMap, BTreeSet};

use super::window::FinishedJob;

/// The most jobs that wait for one thread, however short the earlier ones were.
const WAITING_MAX: i64 = 2;
/// A [`Period`] has this many jobs, plus this many for each thread.
const PERIOD_JOBS: usize = 16;
const PERIOD_ROUNDS: usize = 4;
/// Jobs count as equal while the slowest takes at most this percentage of the quickest.
const EQUAL_PERCENT: i64 = 130;
/// A thread that lacks at most this much counts, or its own buffer would discount a small pool.
const ROUND_UP_PERCENT: usize = 30;

/// The extremes among consecutive jobs.
#[derive(Clone, Copy, Debug)]
struct Period {
    finished: usize,
    /// The longest time on a thread.
    longest_ms: i64,
    /// The shortest and the longest time from a delivery to its ack.
    quickest_ms: i64,
    slowest_ms: i64,
}

impl Default for Period {
    fn default() -> Self {
        Self { finished: 0, longest_ms: 1, quickest_ms: i64::MAX, slowest_ms: 1 }
    }
}

/// A consumer's jobs, by their numbers, as its proven threads alone would run them.
#[derive(Debug, Default)]
pub(super) struct UnrenewedJobs {
    /// The jobs that have a thread, each with the latest time at which it can have begun.
    running: BTreeMap<u64, i64>,
    buffered: BTreeSet<u64>,
    /// Older periods are forgotten, or one unusual job would slow the consumer for good.
    current: Period,
    previous: Period,
    /// The most jobs that a later one has overtaken. Each proves a further thread for certain.
    overtaken: usize,
    /// The threads that jobs of similar length prove by ending close together.
    overlapping: usize,
}

impl UnrenewedJobs {
    /// Adds a job that needs a thread.
    pub(super) fn insert(&mut self, now: i64, number: u64) {
        self.buffered.insert(number);
        self.assign(now);
    }

    /// Removes a job. Even one that has expired shows how long jobs can be.
    pub(super) fn remove(&mut self, now: i64, number: u64) {
        if let Some(begun_ms) = self.running.remove(&number) {
            self.current.longest_ms = self.current.longest_ms.max(now - begun_ms);
        }
        self.buffered.remove(&number);
        self.assign(now);
    }

    /// Learns from the ack or nack of a removed job. `parallel` jobs seemed to run side by side.
    pub(super) fn finish(&mut self, now: i64, job: FinishedJob, parallel: usize) {
        let Self { current, previous, .. } = self;
        current.finished += 1;
        current.quickest_ms = current.quickest_ms.min(job.took_ms);
        current.slowest_ms = current.slowest_ms.max(job.took_ms);
        // The more jobs differ, the more often they end close together even on one thread.
        let percent = EQUAL_PERCENT * current.quickest_ms.min(previous.quickest_ms)
            / current.slowest_ms.max(previous.slowest_ms);
        self.overlapping =
            (parallel * usize::try_from(percent.min(100)).unwrap_or(0) + ROUND_UP_PERCENT) / 100;
        self.overtaken = self.overtaken.max(job.older);
        if self.current.finished >= PERIOD_JOBS + PERIOD_ROUNDS * self.threads() {
            self.previous = std::mem::take(&mut self.current);
        }
        self.assign(now);
    }

    /// Returns the most jobs that the consumer may have, if a new one gets a lease of `lease_ms`.
    pub(super) fn limit(&self, now: i64, lease_ms: i64) -> usize {
        let threads = self.threads();
        let Some(job_ms) = self.job_ms() else { return threads };
        let waiting = |ran_ms: i64| {
            // Nothing says that a job which is longer than all before it will end soon.
            let (job_ms, done_ms) = if ran_ms > job_ms { (ran_ms, 0) } else { (job_ms, ran_ms) };
            let jobs = (wait_ms(lease_ms, job_ms) + done_ms) / job_ms;
            usize::try_from(jobs.min(WAITING_MAX)).unwrap_or(0)
        };
        let idle = threads.saturating_sub(self.running.len());
        let busy = self.running.values().rev().take(threads);
        threads + idle * waiting(0) + busy.map(|begun_ms| waiting(now - begun_ms)).sum::<usize>()
    }

    /// Returns the next time at which a running job is so near its end that the limit rises.
    pub(super) fn next_growth(&self, now: i64, lease_ms: i64) -> Option<i64> {
        let job_ms = self.job_ms().filter(|ms| *ms < lease_ms)?;
        let wait_ms = Some(wait_ms(lease_ms, job_ms)).filter(|ms| ms / job_ms < WAITING_MAX)?;
        let after_ms = job_ms - wait_ms % job_ms;
        self.running.values().map(|begun_ms| begun_ms + after_ms).find(|at| *at > now)
    }

    /// Gives the free threads to the oldest jobs.
    fn assign(&mut self, now: i64) {
        while self.running.len() < self.threads()
            && let Some(number) = self.buffered.pop_first()
        {
            self.running.insert(number, now);
        }
    }

    fn threads(&self) -> usize {
        self.overlapping.max(self.overtaken + 1)
    }

    /// Returns the length to expect of a job, once one has finished.
    fn job_ms(&self) -> Option<i64> {
        let Self { current, previous, .. } = self;
        (current.finished + previous.finished > 0)
            .then(|| current.longest_ms.max(previous.longest_ms))
    }
}

/// Returns the time for which a job may wait for a thread.
fn wait_ms(lease_ms: i64, job_ms: i64) -> i64 {
    lease_ms.saturating_sub(job_ms) / 2
}
