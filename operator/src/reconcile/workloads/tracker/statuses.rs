//! Writes the state of a workload's pool, and the warnings about it, to the groups' statuses.

use kube::ResourceExt;

use super::super::availability::Availability;
use super::super::mistakes::Setup;
use super::super::plan::{Stage, Worker};
use super::super::releases::Releases;
use super::super::{Round, WorkloadKey, report_pool, rollouts, symptoms};
use super::{PATIENCE_MS, Tracker};
use crate::api::{GroupWarning, PoolStatus, Reason};
use crate::reconcile::{BrokerResource, group_warnings};

impl Tracker {
    /// Notes what the pods have proved by now.
    pub(super) fn record_releases(&mut self, now_ms: i64) {
        let Some(observed) = self.observed.as_ref().filter(|seen| seen.has_deployment) else {
            return;
        };
        let releases = self.releases.get_or_insert_with(|| {
            let status = self.groups.iter().find_map(|group| group.pool());
            self.availability = Availability::resume(status, observed, now_ms);
            Releases::resume(status, observed)
        });
        releases.record(observed, &self.residents, now_ms);
    }

    /// Updates `status.pool` of the groups. Returns false if that must be repeated.
    pub(super) async fn publish_pool(&mut self, key: &WorkloadKey, round: &Round<'_>) -> bool {
        // A new operator has not read the pods yet, or a missing broker may know their workers.
        if self.has_gap || (self.observed.is_none() && !self.is_lost(round.now_ms())) {
            return false;
        }
        let pool = self.pool_status(key, round.now_ms());
        let mut is_written = true;
        for group in &self.groups {
            let mut own = if group.is_pool() { pool.clone() } else { None };
            if let Some(own) = &mut own
                && own.reason == Reason::WorkersConnected
                && let Some(message) = self.availability.unserved(&group.name_any(), round.now_ms())
            {
                (own.reason, own.message) = (Reason::WorkersStarting, message);
            }
            is_written &= report_pool(group, own.as_ref(), round.kind).await;
        }
        is_written
    }

    fn pool_status(&mut self, key: &WorkloadKey, now_ms: i64) -> Option<PoolStatus> {
        let observed = self.observed.as_ref().filter(|seen| seen.has_deployment)?;
        let releases = self.releases.as_ref()?;
        let has_waiting_jobs = self
            .groups
            .iter()
            .any(|group| group.status.as_ref().is_some_and(|status| status.waiting > Some(0)));
        let (reason, message) =
            self.availability.judge(observed, &self.residents, has_waiting_jobs, now_ms);
        let works =
            |pod: &&Worker| pod.stage == Stage::Ready && self.residents.load(pod).is_connected;
        let count = |pods: usize| i32::try_from(pods).unwrap_or(i32::MAX);
        Some(PoolStatus {
            deployment: format!("{}/{}", key.namespace, key.name),
            desired_replicas: count(observed.scale.replicas),
            ready_replicas: count(observed.staying_pods().filter(works).count()),
            reason,
            message,
            tried_template: releases.tried.clone(),
        })
    }

    /// Returns whether a problem has lasted long enough to be reported.
    pub(super) fn is_lost(&self, now_ms: i64) -> bool {
        self.failing_since_ms.is_some_and(|since| now_ms - since >= PATIENCE_MS)
    }

    /// Notes the job queues of a shared pool whose jobs wait without any client.
    async fn record_unserved(&mut self, round: &Round<'_>) {
        let mut queues = Vec::new();
        for group in &self.groups {
            let has_waiting_jobs = group.status.as_ref().is_some_and(|seen| seen.waiting > Some(0));
            if self.groups.len() > 1
                && group.spec.job_queue
                && has_waiting_jobs
                && let Some(survey) = round.survey(group)
            {
                let views = survey.views(group, self.decides_replicas(), round.kind).await;
                if views.details.iter().all(|detail| detail.clients.is_empty()) {
                    queues.push(group.name_any());
                }
            }
        }
        if let Some(observed) = &self.observed {
            self.availability.record_unserved(queues, observed, &self.residents, round.now_ms());
        }
    }

    /// Rolls out outdated pods, and returns the warnings about those that do not start or end.
    pub(super) async fn examine_pods(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
    ) -> Vec<GroupWarning> {
        self.record_unserved(round).await;
        let (Some(observed), context) = (&self.observed, &round.kind.context) else {
            return Vec::new();
        };
        let residents = &self.residents;
        let pods = &observed.workers;
        let has_other_jobs = !self.foreign.busy.is_empty();
        let now_ms = context.clock.now_ms();
        self.last_jobs.record(pods, |pod| has_other_jobs || residents.load(pod).jobs > 0, now_ms);
        let heartbeats = &self.heartbeats;
        let is_scaled = self.decides_replicas();
        let mut warnings = symptoms::failures(observed, self.observed_ms);
        let is_pool = self.groups.iter().all(|group| group.is_pool()) && !self.foreign.has_groups;
        if warnings.is_empty() && is_pool {
            let has_had_worker =
                |pod: &Worker| heartbeats.has_had_worker(pod) || residents.load(pod).is_connected;
            warnings.extend(symptoms::unconnected_pod(observed, has_had_worker, now_ms));
        }
        warnings.extend(symptoms::unschedulable_pod(observed, self.observed_ms));
        warnings.extend(symptoms::lingering_pod(observed, &self.last_jobs, self.observed_ms));
        // A queue's clients are seen only while it has jobs, so the warning stays with the pod.
        self.other_queue = self.other_queue.take().filter(|(name, queue)| {
            pods.iter().any(|pod| pod.name == *name)
                && self.groups.iter().all(|group| group.name_on_brokers() != queue)
        });
        warnings.extend(self.other_queue.as_ref().map(|(pod, queue)| {
            let message = format!(
                "the pod {pod} works for the job queue {queue}, which does not name {0} as its \
                 workers: correct the queue's name or WAYBILL_NAMESPACE in the pod, or set \
                 spec.workers.name of that JobQueue to {0}",
                key.name
            );
            GroupWarning::new("OtherQueueServed", message)
        }));
        let is_absent = |pod: &Worker| {
            let load = residents.load(pod);
            is_scaled && heartbeats.has_had_worker(pod) && !load.is_connected && load.jobs == 0
        };
        warnings.extend(self.absences.check(pods, is_absent, now_ms));
        // The workers of several groups may share one concurrency, and each state all of it.
        if self.groups.len() == 1 {
            warnings.extend(self.overrides.check(pods, residents, now_ms));
        }
        if self.is_paused() {
            return warnings;
        }
        match rollouts::start_if_outdated(key, &self.groups, observed, residents, context).await {
            Ok(true) => self.due_ms = 0,
            Ok(false) => {}
            Err(problem) => warnings.push(GroupWarning::new("WorkersOutdated", problem)),
        }
        warnings
    }

    /// Updates the warnings of the groups.
    pub(super) async fn check(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
        more: &[GroupWarning],
        now_ms: i64,
    ) {
        let is_lost = self.is_lost(now_ms);
        let scalers = round.scalers.get(&key.namespace);
        for group in &self.groups {
            let mut warnings =
                match (&self.observed, scalers, self.histories.get(&group.name_any())) {
                    (Some(workload), Some(scalers), Some(history)) => {
                        let setup = Setup {
                            group: group.name_on_brokers(),
                            history,
                            resource: group,
                            groups: &self.groups,
                            key,
                            workload,
                            scalers,
                            nodes: &self.policy.nodes,
                            is_misranked: self.is_misranked,
                        };
                        setup.warnings()
                    }
                    _ if is_lost => {
                        let warn = |problem| GroupWarning::new("WorkloadProblem", problem);
                        self.pod_problem.iter().cloned().map(warn).collect()
                    }
                    _ => continue,
                };
            if let Some(message) = self.availability.unserved(&group.name_any(), now_ms) {
                warnings.push(GroupWarning::new("QueueNotServed", message));
            }
            warnings.extend_from_slice(more);
            self.checked_ms = now_ms;
            group_warnings::report(group, &warnings, round.kind).await;
        }
    }
}
