//! The four invariants of a mix. Times are in milliseconds.

use std::cmp::Reverse;
use std::ops::Range;

use waybill_protocol::remoting::OVERTAKING_MS;
use waybill_protocol::remoting::turns::GroupLimits;

use super::history::{History, Run};
use super::mix::{Fault, Mix, RETRY_MS};
use crate::cluster::TopicType;

/// The longest time for which a free thread may wait beside a job that may run.
const IDLE_MS: i64 = 1_200;
/// A job that is delivered this shortly before its sidecar is killed keeps only its first lease.
const UNCONFIRMED_MS: i64 = 500;
const LEASE_MS: i64 = 60_000;
const SAMPLE_MS: usize = 200;
/// The time by which deliveries may run ahead of a rate.
const BURST_MS: i64 = 100;
/// A lease whose response a fault has swallowed lasts this long.
const AFTERMATH_MS: i64 = 70_000;
/// The time in which sidecars notice a silent broker.
const NOTICE_MS: i64 = 8_000;
/// With one lease for the group, one tenant's jobs in a row while another waits: one for each
/// broker and topic, and as many again for turns that find nothing.
const STREAK_MAX: usize = 12;

/// The jobs that share a rate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Group,
    Tenant,
}

impl Scope {
    const ALL: [Self; 2] = [Self::Group, Self::Tenant];

    /// Returns 0 if there is no rate.
    fn interval_ms(self, limits: &GroupLimits) -> i64 {
        let rate = match (self, limits.max_rate) {
            (Self::Group, Some(per_s)) => return 1_000 / i64::from(per_s),
            (Self::Group, None) => limits.slow_rate,
            (Self::Tenant, _) => limits.key_rate,
        };
        rate.map_or(0, |rate| rate.interval_us() / 1_000)
    }
}

struct Judge<'a> {
    mix: &'a Mix,
    history: &'a History,
    /// Before and after the change.
    limits: [GroupLimits; 2],
    slack_ms: i64,
}

/// Returns the first violation of each invariant. An event is noted up to `slack_ms` late.
#[must_use]
pub fn judge(mix: &Mix, history: &History, slack_ms: i64) -> Vec<String> {
    // Under `auto`, a job is beyond limits and order once it is in a worker's buffer.
    let history = &if mix.is_auto() { history.without_buffers() } else { history.clone() };
    let limits = [&mix.attributes, &mix.later_attributes].map(GroupLimits::of);
    let judge = Judge { mix, history, limits, slack_ms };
    let runs = || history.runs.iter();
    let verdicts = [
        ("Once", (0..mix.jobs.len()).find_map(|job| judge.ends_not_once(job))),
        ("Limits", runs().find_map(|run| judge.excess(run).or_else(|| judge.haste(run)))),
        ("Idle", (0..mix.workers).find_map(|worker| judge.idleness(worker))),
        ("Oldest", runs().find_map(|run| judge.overtaking(run))),
    ];
    verdicts.into_iter().filter_map(|(name, what)| Some(format!("{name}: {}", what?))).collect()
}

impl Judge<'_> {
    fn ends_not_once(&self, job: usize) -> Option<String> {
        let ends = self.history.runs_of(job).filter(|run| run.is_done).count();
        let keeps_first_lease = |run: &&Run| {
            self.history
                .kills_ms
                .iter()
                .any(|ms| (0..=UNCONFIRMED_MS).contains(&(ms - run.received_ms)))
        };
        let most = 1 + self
            .history
            .runs_of(job)
            .filter(keeps_first_lease)
            .filter(|run| run.time.end - run.received_ms >= LEASE_MS)
            .count();
        (!(1..=most).contains(&ends)).then(|| format!("job {job} ended {ends} times"))
    }

    fn share_tenant(&self, one: usize, other: usize) -> bool {
        self.mix.jobs[one].tenant == self.mix.jobs[other].tenant
    }

    fn is_calm(&self, time: Range<i64>) -> bool {
        self.history
            .fault
            .as_ref()
            .is_none_or(|it| time.end < it.start || time.start > it.end + AFTERMATH_MS)
    }

    /// Returns the limits that any broker may have had in this time.
    fn limits(&self, time: Range<i64>) -> impl Iterator<Item = &GroupLimits> {
        match &self.history.change {
            Some(change) if time.start > change.end + self.slack_ms => &self.limits[1..],
            Some(change) if time.end >= change.start => &self.limits[..],
            _ => &self.limits[..1],
        }
        .iter()
    }

    fn jobs_of(&self, worker: usize, at_ms: i64) -> usize {
        self.history.running(at_ms).filter(|run| run.worker == worker).count()
    }

    /// Returns the least that the limits leave for a job.
    fn free_leases(&self, limits: &GroupLimits, at_ms: i64, job: usize) -> i64 {
        let running = || self.history.running(at_ms);
        let free = |max: Option<u32>, used: usize| i64::from(max.unwrap_or(u32::MAX)) - used as i64;
        let of_tenant = running().filter(|run| self.share_tenant(run.job, job)).count();
        free(limits.max_leases, running().count()).min(free(limits.max_key_leases, of_tenant))
    }

    fn excess(&self, run: &Run) -> Option<String> {
        let at_ms = run.time.start;
        let is_wrong =
            self.limits(run.received_ms..at_ms).all(|it| self.free_leases(it, at_ms, run.job) < 0)
                || (!self.mix.is_auto() && self.jobs_of(run.worker, at_ms) > self.mix.threads)
                || self.has_predecessor(at_ms, run.job);
        is_wrong.then(|| format!("job {} is one too many at {at_ms}", run.job))
    }

    /// Returns the deliveries that share a rate with a job, latest first.
    fn deliveries(&self, scope: Scope, job: usize, before_ms: i64) -> Vec<i64> {
        let runs = self.history.runs.iter().filter(|run| run.received_ms <= before_ms);
        let runs = runs.filter(|run| scope == Scope::Group || self.share_tenant(run.job, job));
        let mut times: Vec<_> = runs.map(|run| run.received_ms).collect();
        times.sort_by_key(|at_ms| Reverse(*at_ms));
        times
    }

    fn haste(&self, run: &Run) -> Option<String> {
        let at_ms = run.received_ms;
        for scope in Scope::ALL {
            for (count, from_ms) in (0..).zip(self.deliveries(scope, run.job, at_ms)) {
                let intervals = || self.limits(from_ms..at_ms).map(|it| scope.interval_ms(it));
                let interval_ms = intervals().min()?;
                // A broker that starts, or begins to give turns, allows a fast rate one delivery.
                let is_strict = interval_ms > 1_000 || self.is_calm(from_ms..at_ms);
                let spare = if is_strict { 0 } else { self.mix.brokers as i64 };
                if (count - spare) * interval_ms > at_ms - from_ms + BURST_MS + self.slack_ms {
                    return Some(format!("{} jobs arrived from {from_ms} to {at_ms}", count + 1));
                }
            }
        }
        None
    }

    fn has_credit(&self, scope: Scope, at_ms: i64, job: usize) -> bool {
        let Some(&last_ms) = self.deliveries(scope, job, at_ms).first() else { return true };
        // A new rate counts from the change at the latest.
        let changed_ms = self.history.change.as_ref().map(|change| change.end.max(last_ms));
        changed_ms.is_some_and(|since_ms| at_ms >= since_ms + scope.interval_ms(&self.limits[1]))
            || self.limits(last_ms..at_ms).all(|it| at_ms >= last_ms + scope.interval_ms(it))
    }

    fn has_predecessor(&self, at_ms: i64, job: usize) -> bool {
        let blocks = |other: usize| {
            self.share_tenant(job, other)
                && self.mix.jobs[job].topic == self.mix.jobs[other].topic
                && !self.history.is_done(other, at_ms)
        };
        self.mix.topic_type == TopicType::Fifo && (0..job).any(blocks)
    }

    fn may_run(&self, at_ms: i64, job: usize, worker: usize) -> bool {
        let is_away =
            |run: &Run| run.time.start <= at_ms && (run.is_done || at_ms < run.time.end + RETRY_MS);
        self.mix.topics_of(worker).contains(&self.mix.jobs[job].topic)
            && self.history.sent_ms.get(&job).is_some_and(|sent_ms| *sent_ms <= at_ms)
            && !self.history.runs_of(job).any(is_away)
            && self.jobs_of(worker, at_ms) < self.mix.threads
            && self.limits(at_ms..at_ms).all(|it| self.free_leases(it, at_ms, job) > 0)
            && !self.has_predecessor(at_ms, job)
            && Scope::ALL.into_iter().all(|scope| self.has_credit(scope, at_ms, job))
    }

    /// Returns whether a broker is known to be silent that neither job nor worker depends on.
    fn is_spared(&self, at_ms: i64, job: usize, worker: usize) -> bool {
        let Some(fault) = &self.history.fault else { return false };
        let is_reachable =
            |job| self.history.brokers.get(&job).is_some_and(|it| *it != self.mix.victim);
        let is_stuck = |run: &Run| {
            run.worker == worker
                && !is_reachable(run.job)
                && run.time.start < at_ms
                && run.time.end + self.slack_ms > fault.start
        };
        self.mix.fault == Fault::Silence
            && (fault.start + NOTICE_MS..fault.end).contains(&at_ms)
            && self.limits(at_ms..at_ms).all(|it| it.max_leases.or(it.max_key_leases).is_none())
            && is_reachable(job)
            && !self.history.runs.iter().any(is_stuck)
    }

    fn idleness(&self, worker: usize) -> Option<String> {
        let mut since_ms = *self.history.sent_ms.get(&0)?;
        for at_ms in (since_ms..self.history.runs.last()?.time.start).step_by(SAMPLE_MS) {
            let waiting = (0..self.mix.jobs.len()).find(|job| {
                (self.is_calm(at_ms..at_ms) || self.is_spared(at_ms, *job, worker))
                    && self.may_run(at_ms, *job, worker)
            });
            let has_progress =
                self.history.runs.iter().any(|run| (since_ms..at_ms).contains(&run.time.start));
            match waiting.filter(|_| !has_progress) {
                None => since_ms = at_ms,
                Some(job) if at_ms - since_ms > IDLE_MS + 2 * self.slack_ms => {
                    return Some(format!("worker {worker} waits beside job {job} from {since_ms}"));
                }
                Some(_) => {}
            }
        }
        None
    }

    fn largest_batch(&self) -> usize {
        let batches = self
            .history
            .runs
            .chunk_by(|one, next| next.received_ms - one.received_ms < self.slack_ms);
        batches.map(<[_]>::len).max().unwrap_or(1)
    }

    /// Checks the jobs that began while this run waited.
    fn overtaking(&self, run: &Run) -> Option<String> {
        let History { runs, sent_ms, brokers, .. } = self.history;
        let own = self.mix.jobs[run.job];
        let before =
            self.history.runs_of(run.job).filter(|it| it.time.start < run.time.start).last();
        let since_ms = before.map_or(*sent_ms.get(&run.job)?, |it| it.time.end + RETRY_MS);
        let wait = since_ms + self.slack_ms..run.time.start - self.slack_ms;
        // Message groups take turns.
        if !self.is_calm(wait.clone()) || self.mix.topic_type == TopicType::Fifo {
            return None;
        }
        let GroupLimits { is_fair, priority_factor, .. } = self.limits[0];
        let compares_brokers = !self.mix.is_auto()
            || is_fair
            || self.mix.topic_type == TopicType::Priority
            || self.limits(wait.clone()).all(GroupLimits::has_limit);
        let batch = if self.mix.is_auto() { self.largest_batch() } else { self.mix.threads };
        // With one lease and spare slots, a receive waits on every topic all the time.
        let topics_compete = self.limits(wait.clone()).all(|it| it.max_leases == Some(1))
            && self.mix.threads > 1
            && !self.mix.shares_workers
            && self.mix.topic_type == TopicType::Normal;
        let are_topics_alike =
            topics_compete && !is_fair && self.mix.jobs.iter().all(|it| !it.fails_once);
        let meanwhile: Vec<_> = runs.iter().filter(|it| wait.contains(&it.time.start)).collect();
        let (mut new, mut retries, mut lower) = (0, 0, 0);
        let lower_max = priority_factor.map_or(0, |factor| {
            (meanwhile.len() * (100 - factor as usize) / 100 + self.mix.sidecars) * batch
        });
        for other in &meanwhile {
            let job = self.mix.jobs[other.job];
            if (job.topic != own.topic && !are_topics_alike)
                || (is_fair && job.tenant != own.tenant)
                || job.level > own.level
                || (!compares_brokers && brokers.get(&run.job) != brokers.get(&other.job))
            {
                continue;
            }
            let is_wrong = if job.level < own.level {
                lower += 1;
                lower > lower_max
            } else if run.is_first {
                other.is_first && *sent_ms.get(&other.job)? > wait.start + OVERTAKING_MS
            } else {
                new += usize::from(other.is_first);
                retries += usize::from(!other.is_first);
                // One pop in four, of each sidecar, takes new jobs first.
                new > (retries + 2 * self.mix.sidecars) * batch
            };
            if is_wrong {
                return Some(format!(
                    "job {} overtook {} at {}",
                    other.job, run.job, other.time.start
                ));
            }
        }
        let streaks = meanwhile.chunk_by(|one, next| self.share_tenant(one.job, next.job));
        let streak =
            streaks.filter(|it| !self.share_tenant(it[0].job, run.job)).map(<[_]>::len).max()?;
        (topics_compete && is_fair && streak > STREAK_MAX)
            .then(|| format!("job {} waited for {streak} of one other tenant", run.job))
    }
}
