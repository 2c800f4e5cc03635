//! The work that a group's workers could do now, for autoscalers.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::blocked::Backlog;
use waybill_protocol::group_settings as settings;
use waybill_protocol::internal::pools::{PoolMembers, ReplicaTarget};
use waybill_protocol::topic::perm;
use waybill_schedule::{KnownSize, WaitingJobs};

use crate::backend::{BackendError, JobCount, Jobs, MessageService};

/// An HPA ignores a change of up to one part in this many.
const HPA_TOLERANCE: u64 = 10;

/// The jobs that can run: those in flight, and those that another worker would start.
pub(crate) struct Demand {
    jobs: Jobs,
    startable: u64,
    workers: Workers,
    /// The operator's last decision for this autoscaler.
    target: Option<ReplicaTarget>,
    /// Whether the group has a Deployment whose busy pods no operator marks now.
    is_unattended: bool,
    /// The counted topics.
    pub(crate) topics: Vec<String>,
    /// The error of a broker whose jobs are missing.
    incomplete: Option<BackendError>,
}

/// The workers of the counted topics, as far as the brokers that answer know them.
#[derive(Default)]
struct Workers {
    /// The members that may get new jobs.
    serving: u64,
    /// Whether jobs wait that none of them takes.
    are_too_few: bool,
    /// The replicas that get no new job, but are not deleted yet.
    cordoned_busy: u64,
    cordoned_idle: u64,
    /// The jobs of those, and of deleted ones.
    draining_jobs: u64,
    /// The jobs of each pod that may get new ones. It is empty unless the group has a Deployment.
    pods: BTreeMap<u64, u64>,
    /// The waiting jobs that the workers are able to begin.
    deliverable: u64,
}

impl Workers {
    fn of(backlog: &Backlog, topics: &BTreeMap<String, Jobs>, pool: &PoolMembers) -> Self {
        let mut workers = Self::default();
        let mut draining_members: BTreeSet<u64> = BTreeSet::new();
        for load in backlog.draining.values() {
            let leases = topics.keys().filter_map(|topic| load.leases.get(topic).copied());
            let jobs = leases.fold(0, u64::saturating_add);
            workers.draining_jobs = workers.draining_jobs.saturating_add(jobs);
            workers.cordoned_busy += u64::from(!load.is_terminating && jobs > 0);
            workers.cordoned_idle += u64::from(!load.is_terminating && jobs == 0);
            draining_members.extend(&load.members);
        }
        for (id, member) in &backlog.members {
            let reads_topic = backlog.interests.get(id).is_none_or(|interest| {
                interest.topics.is_empty() || topics.keys().any(|it| interest.topics.contains(it))
            });
            if !reads_topic || draining_members.contains(id) {
                continue;
            }
            workers.serving += u64::from(member.is_connected);
            if let Some(pod) = pool.pods.get(id) {
                let jobs = workers.pods.entry(*pod).or_default();
                *jobs = jobs.saturating_add(member.leases);
            }
        }
        for jobs in topics.keys().filter_map(|topic| backlog.topics.get(topic)) {
            workers.are_too_few |= jobs.startable() > jobs.deliverable;
            workers.deliverable = workers.deliverable.saturating_add(jobs.deliverable);
        }
        workers
    }
}

impl Demand {
    /// Returns the demand in `count.topics`, which are all of the group's topics or one of them.
    pub(crate) async fn of(
        messages: &MessageService,
        group: &str,
        count: JobCount,
    ) -> Result<Self, BackendError> {
        let mut jobs = count.topics.values().copied().fold(Jobs::default(), Jobs::plus);
        let topics: Vec<_> = count.topics.keys().collect();
        let startable = match (&count.backlog, topics.as_slice()) {
            (Some(backlog), [topic]) => backlog.startable_in(topic),
            (Some(backlog), _all) => backlog.waiting().startable(),
            (None, _) => estimate_startable(messages, group, &count, jobs.in_flight).await?,
        };
        let pool = count.pool.unwrap_or_default();
        let workers =
            count.backlog.map(|it| Workers::of(&it, &count.topics, &pool)).unwrap_or_default();
        jobs.in_flight = jobs.in_flight.saturating_sub(workers.draining_jobs);
        let topics = count.topics.into_keys().collect();
        let PoolMembers { mut target, is_unattended, .. } = pool;
        let incomplete = count.incomplete;
        if let Some(target) = target.as_mut().filter(|_| is_unattended || incomplete.is_some()) {
            target.replicas = target.replicas.max(target.present);
        }
        Ok(Self { jobs, startable, workers, target, is_unattended, topics, incomplete })
    }

    /// Returns whether all brokers have answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.incomplete.is_none()
    }

    /// Returns whether [`Self::total`] depends on `jobs_per_worker`.
    pub(crate) fn counts_replicas(&self) -> bool {
        self.cordoned() > 0
            || !self.is_complete()
            || !self.workers.pods.is_empty()
            || self.is_unattended
            || self.target.as_ref().is_some_and(|target| target.replicas > 0)
    }

    /// Returns the number of jobs, in which a replica that takes no more counts as full. It is
    /// changed if an HPA would derive the wrong number of pods from it.
    ///
    /// `last` is the previous result, which keeps its replicas while the operator or a broker is
    /// away. A partial count of nothing is an error.
    pub(crate) fn total(
        &self,
        jobs_per_worker: u64,
        last: Option<u64>,
    ) -> Result<u64, BackendError> {
        let mut running = self.jobs.in_flight;
        // Workers that leave jobs waiting are busy with those of the missing broker. If others
        // counted each time, pods with several members would multiply.
        if !self.is_complete() && (self.workers.are_too_few || last.is_none()) {
            running = running.max(self.workers.serving.saturating_mul(jobs_per_worker));
        }
        let cordoned = self.cordoned().saturating_mul(jobs_per_worker);
        let seen = running.saturating_add(self.startable).saturating_add(cordoned);
        let mut seen = seen.max(self.least_for_pods(jobs_per_worker));
        let ReplicaTarget { mut replicas, is_exact, present, .. } =
            self.target.clone().unwrap_or_default();
        if self.is_unattended {
            let size = KnownSize {
                reported: self.target.as_ref().map(|target| target.replicas),
                answered: last.map(|jobs| jobs.div_ceil(jobs_per_worker.max(1))),
                connected: self.connected_pods(),
            };
            replicas = size.replicas();
        } else if is_exact {
            // A pod may have turned busy since the operator's last round.
            let busy = self.workers.pods.values().filter(|jobs| **jobs > 0).count() as u64;
            (seen, replicas) = (0, replicas.max(busy.min(present)));
        }
        let seen = seen.max(least_for_replicas(replicas, present, jobs_per_worker));
        let Some(error) = &self.incomplete else { return Ok(seen) };
        match seen.max(last.unwrap_or(0)) {
            0 => Err(error.clone()),
            jobs => Ok(jobs),
        }
    }

    /// Returns the least number for which an HPA provides the pods that a Deployment needs.
    fn least_for_pods(&self, slots: u64) -> u64 {
        let Workers { ref pods, deliverable, .. } = self.workers;
        if pods.is_empty() {
            return 0;
        }
        let waiting = WaitingJobs { startable: self.startable, deliverable };
        let serving = waiting.pods_needed(slots, pods.values().copied());
        let needed = serving.saturating_add(self.cordoned());
        least_for_replicas(needed, self.connected_pods(), slots)
    }

    fn connected_pods(&self) -> u64 {
        self.workers.pods.len() as u64 + self.cordoned()
    }

    /// An idle one counts only while jobs wait, which would otherwise wait for it.
    fn cordoned(&self) -> u64 {
        let idle = if self.startable > 0 { self.workers.cordoned_idle } else { 0 };
        self.workers.cordoned_busy + idle
    }

    /// Returns whether any worker is needed. A partial count can prove only that one is.
    pub(crate) fn is_active(&self, threshold: u64) -> Result<bool, BackendError> {
        // The threshold is for the whole backlog: a lower limit must not keep a group asleep.
        let has_backlog = self.startable > 0 && self.jobs.ready > threshold;
        let is_active = self.jobs.in_flight > 0
            || self.workers.cordoned_busy > 0
            || has_backlog
            || self.target.as_ref().is_some_and(|it| it.replicas.min(it.present) > 0)
            || (self.is_unattended && !self.workers.pods.is_empty());
        match &self.incomplete {
            // Its members may have jobs of the missing broker.
            Some(_) if self.workers.serving > 0 => Ok(true),
            Some(error) if !is_active => Err(error.clone()),
            _ => Ok(is_active),
        }
    }
}

/// Returns the least number for which an HPA goes from `present` replicas to `needed` ones.
fn least_for_replicas(needed: u64, present: u64, slots: u64) -> u64 {
    let Some(others) = needed.checked_sub(1) else { return 0 };
    let mut too_few = others.saturating_mul(slots);
    if needed > present {
        let full = present.saturating_mul(slots);
        too_few = too_few.max(full.saturating_add(full / HPA_TOLERANCE));
    }
    too_few.saturating_add(1)
}

/// Applies the group's settings to the ready jobs, for brokers that do not say why jobs wait.
async fn estimate_startable(
    messages: &MessageService,
    group: &str,
    count: &JobCount,
    in_flight: u64,
) -> Result<u64, BackendError> {
    let first_topic = count.topics.keys().next().map(String::as_str);
    let config = messages.current_group_config(group, first_topic).await?;
    if !config.consume_enable {
        return Ok(0);
    }
    let mut ready: u64 = 0;
    for (topic, jobs) in &count.topics {
        if jobs.ready > 0 && is_readable(messages, topic).await {
            ready = ready.saturating_add(jobs.ready);
        }
    }
    let max = settings::MAX_LEASES.number(&config.attributes).map_or(u64::MAX, i64::unsigned_abs);
    Ok(ready.min(max.saturating_sub(in_flight)))
}

async fn is_readable(messages: &MessageService, topic: &str) -> bool {
    let config = messages.current_topic_config(topic).await.ok();
    config.is_none_or(|config| config.perm & perm::READ != 0)
}
