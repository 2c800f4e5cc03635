//! Tells a failing worker from bad jobs, for one group on one topic.
//!
//! A worker *is failing* once the first attempts of several jobs in a row have failed there. A
//! retry that fails says more about its job, so it does not count. Beside a member that is not
//! failing, such a worker gets one *trial* job at a time, after growing pauses. Without one, a
//! pause would save no job and only prolong a run of bad ones.
//!
//! Nor does a pause help while the other members are busy, perhaps for hours: a run of bad jobs
//! would hold up the good ones behind it. So once the queue *stands still*, the worker goes on with
//! first attempts, and leaves only the retries. That ends when another member receives a job.
//!
//! These attempts are *on credit*. A success of the worker shows that the jobs were bad. Until
//! then, a member that finds nothing to do gets them as first attempts, without their retry delay:
//! had the worker paused, they would have waited for that member. A delay that the worker has named
//! stays, since it may be the rate limit of another service.
//!
//! Before it is failing, a worker would use up the retries of its first few jobs. So from its first
//! failure on, it takes a job's last retry only if it finds nothing else and no other member comes
//! for it.

use std::collections::{BTreeMap, VecDeque};

use super::admission::LeftRetries;
use super::types::{DeliveryRef, Lease};

/// The jobs in a row after which a worker is failing.
const FAILED_JOBS_MIN: u32 = 5;
/// The pause by the number of failed trials. The first are short, as chance causes streaks too.
const PAUSES_MS: [i64; 6] = [0, 250, 1_000, 4_000, 16_000, 30_000];
/// The time for an idle member to receive a last retry. A worker that is probably sound must not
/// idle for much longer beside a job.
const HEAD_START_MS: i64 = 300;
/// The queue stands still if no other member receives a job for this long after a failing worker
/// was refused one. A member with a free slot, or with short jobs, comes sooner.
const STANDSTILL_MS: i64 = 1_500;
/// The longest time that a failing worker leaves to members that have shown a slower pace.
const STANDSTILL_MS_MAX: i64 = 30_000;
/// A job that runs this much longer than twice the slowest failure counts as a success. A healthy
/// worker would otherwise have one slot for as many hours as its trial takes.
const OUTLASTED_MS: i64 = 10_000;
/// The most attempts that a worker has on credit. So long a series is no run of bad jobs.
const CREDIT_MAX: usize = 10_000;
/// A streak is forgotten this long after its last failure, since its worker may have left.
const FORGOTTEN_MS: i64 = 3_600_000;
/// The most workers with a streak. A further one replaces the one that connected first.
const STREAKS_MAX: usize = 4_096;

/// A delivery that a failing worker got in place of a pause.
#[derive(Debug)]
struct Credit {
    delivery: DeliveryRef,
    has_named_delay: bool,
}

/// The failures of one worker since its last success. Times are lease times.
#[derive(Debug, Default)]
struct Streak {
    jobs: u32,
    failed_trials: usize,
    /// The delivery of the first of those jobs.
    began_ms: i64,
    failed_ms: i64,
    longest_run_ms: i64,
    /// The first time that it was refused a job since a sound member has received one.
    refused_ms: Option<i64>,
    /// The longest time from such a refusal until a sound member received a job.
    longest_gap_ms: i64,
    /// The deliveries that it got in place of a pause, oldest first.
    on_credit: VecDeque<Credit>,
    /// Whether it has failed a job that asked for no retries. No refund brings such a job back.
    has_ended_job: bool,
}

impl Streak {
    fn is_failing(&self) -> bool {
        self.jobs >= FAILED_JOBS_MIN
    }

    fn stands_still(&self, now_ms: i64) -> bool {
        // Beside a sound worker with jobs of 3 s, the queue would otherwise stand still during each
        // of them, and a broken worker would fail the first attempt of nearly every job.
        let patience_ms = (2 * self.longest_gap_ms).clamp(STANDSTILL_MS, STANDSTILL_MS_MAX);
        self.refused_ms.is_some_and(|refused_ms| now_ms - refused_ms >= patience_ms)
            && self.on_credit.len() < CREDIT_MAX
            && !self.has_ended_job
    }
}

/// The limit on a receive of a worker with a streak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Backoff {
    /// It is not failing yet, and only avoids last retries.
    Caution,
    /// It gets no job, because its pause or its trial has not ended.
    Wait,
    /// It would have to wait, but the queue stands still. It gets no retry.
    FirstAttempts,
    /// It gets one job. After a failed trial, that is no job's last retry.
    Trial { follows_failed_trial: bool },
}

impl Backoff {
    /// Returns the retries that are left to other members.
    pub(in crate::core) fn left_retries(self, may_find_other_job: bool) -> LeftRetries {
        match self {
            Self::FirstAttempts => LeftRetries::All,
            Self::Caution | Self::Trial { follows_failed_trial: false } if !may_find_other_job => {
                LeftRetries::Last { head_start_ms: HEAD_START_MS }
            }
            _ => LeftRetries::Last { head_start_ms: i64::MAX },
        }
    }
}

/// The streaks by holder.
#[derive(Debug, Default)]
pub(in crate::core) struct Streaks(BTreeMap<u32, Streak>);

impl Streaks {
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that the holder of a lease has reported a failure.
    pub(in crate::core) fn record_failure(&mut self, now_ms: i64, lease: &Lease) {
        let is_first_attempt = lease.attempts <= 1;
        // Holder 0 stands for all unknown clients.
        if lease.holder == 0 || !(is_first_attempt || self.failed_jobs(lease.holder).is_some()) {
            return;
        }
        if self.0.len() >= STREAKS_MAX && !self.0.contains_key(&lease.holder) {
            self.0.pop_first();
        }
        let first = Streak { began_ms: lease.pop_time_ms, ..Streak::default() };
        let streak = self.0.entry(lease.holder).or_insert(first);
        streak.has_ended_job |= lease.own_attempts == 1;
        if is_first_attempt && streak.stands_still(now_ms) {
            // Or a dozen bad jobs would hold up every retry for the longest pause.
            streak.failed_trials = streak.failed_trials.max(1);
        } else if streak.is_failing() && lease.pop_time_ms >= streak.failed_ms {
            // Jobs that ran together lengthen the pause only once.
            streak.failed_trials = (streak.failed_trials + 1).min(PAUSES_MS.len() - 1);
        }
        streak.jobs = streak.jobs.saturating_add(is_first_attempt.into());
        streak.failed_ms = now_ms;
        streak.longest_run_ms = streak.longest_run_ms.max(now_ms - lease.pop_time_ms);
    }

    pub(in crate::core) fn record_success(&mut self, holder: u32) {
        self.0.remove(&holder);
    }

    /// Records that a failing worker was refused a job that is due.
    pub(in crate::core) fn record_refusal(&mut self, now_ms: i64, holder: u32) {
        if let Some(streak) = self.0.get_mut(&holder) {
            streak.refused_ms.get_or_insert(now_ms);
        }
    }

    /// Records that a member that does not back off has received a job.
    pub(in crate::core) fn record_delivery(&mut self, now_ms: i64) {
        for streak in self.0.values_mut() {
            if let Some(refused_ms) = streak.refused_ms.take() {
                streak.longest_gap_ms = streak.longest_gap_ms.max(now_ms - refused_ms);
            }
        }
    }

    /// Records the deliveries that a failing worker has got in place of a pause.
    pub(in crate::core) fn record_credit(
        &mut self,
        holder: u32,
        deliveries: impl Iterator<Item = DeliveryRef>,
    ) {
        if let Some(streak) = self.0.get_mut(&holder) {
            let credits = deliveries.map(|delivery| Credit { delivery, has_named_delay: false });
            streak.on_credit.extend(credits);
        }
    }

    /// Records that a holder has chosen the delay after a delivery, which rules out a refund.
    pub(in crate::core) fn record_named_delay(&mut self, holder: u32, delivery: DeliveryRef) {
        if let Some(streak) = self.0.get_mut(&holder)
            && let Some(credit) =
                streak.on_credit.iter_mut().rfind(|credit| credit.delivery == delivery)
        {
            credit.has_named_delay = true;
        }
    }

    /// Takes up to `max` attempts on credit that have failed, and whose retry is not due yet.
    pub(in crate::core) fn take_refunds<'a>(
        &mut self,
        now_ms: i64,
        max: usize,
        lease_at: impl Fn(u32, u64) -> Option<&'a Lease>,
    ) -> Vec<DeliveryRef> {
        let mut refunds = Vec::new();
        for Streak { on_credit, .. } in self.0.values_mut() {
            let mut running = Vec::new();
            while refunds.len() < max
                && let Some(credit) = on_credit.pop_front()
            {
                if credit.has_named_delay {
                    continue;
                }
                let delivery = credit.delivery;
                let lease = lease_at(delivery.queue, delivery.offset);
                match lease.filter(|lease| lease.pop_time_ms == delivery.pop_time_ms) {
                    Some(lease) if lease.is_leased(now_ms) => running.push(credit),
                    Some(lease) if lease.is_live(now_ms) => refunds.push(delivery),
                    _ => {}
                }
            }
            on_credit.extend(running);
        }
        refunds
    }

    /// Records that all members are failing, so that none has a long pause when the cause ends.
    pub(in crate::core) fn record_common_failure(&mut self, holder: u32) {
        self.0.entry(holder).and_modify(|streak| streak.failed_trials = 0);
    }

    /// Ends the streaks that are old, or that a running job has outlasted.
    pub(in crate::core) fn review<'a>(
        &mut self,
        now_ms: i64,
        running: impl Iterator<Item = &'a Lease>,
    ) {
        self.0.retain(|_, streak| now_ms - streak.failed_ms < FORGOTTEN_MS);
        if !self.0.values().any(Streak::is_failing) {
            return;
        }
        for lease in running {
            if let Some(streak) = self.0.get(&lease.holder)
                && lease.pop_time_ms >= streak.began_ms
                && now_ms - lease.pop_time_ms > 2 * streak.longest_run_ms + OUTLASTED_MS
            {
                self.record_success(lease.holder);
            }
        }
    }

    /// Returns the length of a holder's streak; 0 without one.
    pub(in crate::core) fn length(&self, holder: u32) -> u32 {
        self.0.get(&holder).map_or(0, |streak| streak.jobs)
    }

    /// Returns the length of a holder's streak, if the holder is failing.
    pub(in crate::core) fn failed_jobs(&self, holder: u32) -> Option<u32> {
        self.0.get(&holder).filter(|streak| streak.is_failing()).map(|streak| streak.jobs)
    }

    /// Returns whether a worker is failing while one that is not, and that stays, runs a job.
    ///
    /// The lists of members lack a poller that works in silence, and cannot tell that a worker with
    /// free slots will ask again.
    pub(in crate::core) fn has_sound_holder<'a>(
        &self,
        mut running: impl Iterator<Item = &'a Lease>,
        is_draining: impl Fn(u32) -> bool,
    ) -> bool {
        self.0.values().any(Streak::is_failing)
            && running.any(|it| {
                (it.client_chose_duration || it.is_adoptable())
                    && self.failed_jobs(it.holder).is_none()
                    && !is_draining(it.holder)
            })
    }

    /// Decides on a receive beside a sound member. `running` has the holder's jobs.
    pub(in crate::core) fn backoff<'a>(
        &self,
        now_ms: i64,
        holder: u32,
        mut running: impl Iterator<Item = &'a Lease>,
    ) -> Option<Backoff> {
        let streak = self.0.get(&holder).filter(|streak| streak.is_failing())?;
        let waits = now_ms < streak.failed_ms + PAUSES_MS.get(streak.failed_trials)?
            || running.any(|lease| lease.pop_time_ms >= streak.began_ms);
        Some(match (waits, streak.stands_still(now_ms)) {
            (false, _) => Backoff::Trial { follows_failed_trial: streak.failed_trials > 0 },
            (true, true) => Backoff::FirstAttempts,
            (true, false) => Backoff::Wait,
        })
    }
}
