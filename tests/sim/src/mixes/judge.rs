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

struct Judge<'a> {
    mix: &'a Mix,
    history: &'a History,
    limits: GroupLimits,
    slack_ms: i64,
}

/// Returns the first violation of each invariant. An event is noted up to `slack_ms` late.
#[must_use]
pub fn judge(mix: &Mix, history: &History, slack_ms: i64) -> Vec<String> {
    let judge = Judge { mix, history, limits: GroupLimits::of(&mix.attributes), slack_ms };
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
        (ends != 1).then(|| format!("job {job} ended {ends} times"))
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

    /// Returns the least that slots and limits leave for a job at a worker.
    fn free_leases(&self, at_ms: i64, job: usize, worker: usize) -> i64 {
        let running = || self.history.running(at_ms);
        let free = |max: Option<u32>, used: usize| i64::from(max.unwrap_or(u32::MAX)) - used as i64;
        let of_worker = running().filter(|run| run.worker == worker).count();
        let of_tenant = running().filter(|run| self.share_tenant(run.job, job)).count();
        free(Some(self.mix.slots as u32), of_worker)
            .min(free(self.limits.max_leases, running().count()))
            .min(free(self.limits.max_key_leases, of_tenant))
    }

    fn excess(&self, run: &Run) -> Option<String> {
        let at_ms = run.time.start;
        let is_wrong = self.free_leases(at_ms, run.job, run.worker) < 0
            || self.has_predecessor(at_ms, run.job);
        is_wrong.then(|| format!("job {} is one too many at {at_ms}", run.job))
    }

    /// Returns the interval of each rate of a job, and the deliveries under it, latest first.
    fn rates(&self, job: usize, before_ms: i64) -> Vec<(i64, Vec<i64>)> {
        let per_s = self.limits.max_rate.map(|per_s| 1_000 / i64::from(per_s));
        let of_group = per_s.or(self.limits.slow_rate.map(|rate| rate.interval_us() / 1_000));
        let of_key = self.limits.key_rate.map(|rate| rate.interval_us() / 1_000);
        let deliveries = |is_keyed: bool| {
            let runs = self.history.runs.iter().filter(|run| run.received_ms <= before_ms);
            let runs = runs.filter(|run| !is_keyed || self.share_tenant(run.job, job));
            let mut times: Vec<_> = runs.map(|run| run.received_ms).collect();
            times.sort_by_key(|at_ms| Reverse(*at_ms));
            times
        };
        let rates = [(of_group, false), (of_key, true)].into_iter();
        rates
            .filter_map(|(interval_ms, is_keyed)| Some((interval_ms?, deliveries(is_keyed))))
            .collect()
    }

    fn haste(&self, run: &Run) -> Option<String> {
        let at_ms = run.received_ms;
        for (interval_ms, deliveries) in self.rates(run.job, at_ms) {
            for (count, from_ms) in (0..).zip(deliveries) {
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
        let has_credit = |(interval_ms, deliveries): &(i64, Vec<i64>)| {
            deliveries.first().is_none_or(|last_ms| at_ms >= last_ms + interval_ms)
        };
        self.mix.jobs[job].topic == self.mix.topic_of(worker)
            && self.history.sent_ms.get(&job).is_some_and(|sent_ms| *sent_ms <= at_ms)
            && !self.history.runs_of(job).any(is_away)
            && self.free_leases(at_ms, job, worker) > 0
            && !self.has_predecessor(at_ms, job)
            && self.rates(job, at_ms).iter().all(has_credit)
    }

    /// Returns whether a broker is known to be silent that neither job nor worker depends on.
    fn is_spared(&self, at_ms: i64, job: usize, worker: usize) -> bool {
        let Some(fault) = &self.history.fault else { return false };
        let is_elsewhere =
            |job| self.history.brokers.get(&job).is_some_and(|it| *it != self.mix.victim);
        let is_stuck = |run: &Run| {
            run.worker == worker
                && !is_elsewhere(run.job)
                && run.time.start < at_ms
                && run.time.end + self.slack_ms > fault.start
        };
        self.mix.fault == Fault::Silence
            && (fault.start + NOTICE_MS..fault.end).contains(&at_ms)
            && self.limits.max_leases.or(self.limits.max_key_leases).is_none()
            && is_elsewhere(job)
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

    /// Checks the jobs that began while this run waited.
    fn overtaking(&self, run: &Run) -> Option<String> {
        let History { runs, sent_ms, .. } = self.history;
        let own = self.mix.jobs[run.job];
        let before =
            self.history.runs_of(run.job).filter(|it| it.time.start < run.time.start).last();
        let since_ms = before.map_or(*sent_ms.get(&run.job)?, |it| it.time.end + RETRY_MS);
        let wait = since_ms + self.slack_ms..run.time.start - self.slack_ms;
        // Message groups take turns.
        if !self.is_calm(wait.clone()) || self.mix.topic_type == TopicType::Fifo {
            return None;
        }
        // With one lease and spare slots, a receive waits on every topic all the time.
        let topics_compete = self.limits.max_leases == Some(1)
            && self.mix.slots > 1
            && self.mix.topic_type == TopicType::Normal;
        let are_topics_alike =
            topics_compete && !self.limits.is_fair && self.mix.jobs.iter().all(|it| !it.fails_once);
        let meanwhile: Vec<_> = runs.iter().filter(|it| wait.contains(&it.time.start)).collect();
        let (mut new, mut retries) = (0, 0);
        for other in &meanwhile {
            let job = self.mix.jobs[other.job];
            if (job.topic != own.topic && !are_topics_alike)
                || (self.limits.is_fair && job.tenant != own.tenant)
                || job.level > own.level
            {
                continue;
            }
            new += usize::from(other.is_first);
            retries += usize::from(!other.is_first);
            let is_wrong = if run.is_first {
                other.is_first && *sent_ms.get(&other.job)? > wait.start + OVERTAKING_MS
            } else {
                // One pop in four, of each sidecar, takes new jobs first.
                new > (retries + 2 * self.mix.sidecars) * self.mix.slots
            };
            if is_wrong || job.level < own.level {
                return Some(format!(
                    "job {} overtook {} at {}",
                    other.job, run.job, other.time.start
                ));
            }
        }
        let streaks = meanwhile.chunk_by(|one, next| self.share_tenant(one.job, next.job));
        let streak =
            streaks.filter(|it| !self.share_tenant(it[0].job, run.job)).map(<[_]>::len).max()?;
        (topics_compete && self.limits.is_fair && streak > STREAK_MAX)
            .then(|| format!("job {} waited for {streak} of one other tenant", run.job))
    }
}
