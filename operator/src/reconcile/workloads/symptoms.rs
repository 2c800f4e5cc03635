//! Names the pods that do not begin to work, work with another concurrency, or do not end; pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition};
use kube::api::ObjectMeta;

use super::plan::{Stage, Worker};
use super::pods::ObservedWorkload;
use super::residents::Residents;
use crate::api::{GroupWarning, QUEUE_LABEL};
use crate::manifests::SIDECAR;
use crate::manifests::injectable::CONCURRENCY;
use crate::manifests::teams::WORKER_GATE;
use crate::manifests::worker::{PREFIX, WORKER};
use crate::reconcile::pods::container_failure;

/// The time that a start or a shutdown may take before it is reported.
pub(super) const PATIENCE_MS: i64 = 30_000;
/// The time that a worker may take to connect before it is reported.
const CONNECT_MS: i64 = 120_000;
/// Maximum characters quoted from a pod or a Deployment.
const QUOTED_MAX: usize = 600;

/// The facts about one pod.
#[derive(Debug, Default)]
pub(super) struct Symptoms {
    /// The time of its deletion, and a container that still runs.
    stopping: Option<(i64, String)>,
    /// The start of its injected worker and the problem, if only that container is not ready.
    stuck: Option<(i64, String)>,
    /// The problems of the application's containers, each with its start if it runs again.
    failures: Vec<(Option<i64>, String)>,
    /// The concurrency that a pod with the label of a job queue was given.
    concurrency: Option<u64>,
    /// The time since which the scheduler has found no node, and its reason.
    unschedulable: Option<(i64, String)>,
    /// Whether its readiness gate waits for the operator to see its worker.
    pub(super) has_closed_gate: bool,
    /// Whether only that gate or its sidecar's probe keeps it unready, until a worker connects.
    pub(super) awaits_worker: bool,
}

/// Returns the time at which a terminating pod was deleted.
pub(super) fn deleted_ms(pod: &ObjectMeta) -> Option<i64> {
    let end_ms = pod.deletion_timestamp.as_ref()?.0.as_millisecond();
    Some(end_ms.saturating_sub(pod.deletion_grace_period_seconds?.saturating_mul(1_000)))
}

impl Symptoms {
    pub(super) fn of(
        pod: &ObjectMeta,
        conditions: &[PodCondition],
        ordinary: &[ContainerStatus],
        init: &[ContainerStatus],
    ) -> Self {
        // In the order in which they stop. The application may be a native sidecar.
        let all = ordinary.iter().chain(init.iter().rev().take_while(|it| it.name != SIDECAR));
        let containers: Vec<_> = all.collect();
        let running = containers.iter().find(|it| it.state.iter().any(|it| it.running.is_some()));
        let stopping = deleted_ms(pod).zip(running.map(|container| container.name.clone()));
        // Without the label, a pod may start before its topic exists, and is expected to restart.
        let is_labelled = pod.labels.iter().any(|labels| labels.contains_key(QUEUE_LABEL));
        let application = containers.iter().copied().filter(|it| is_labelled && it.name != WORKER);
        let failures = application.filter_map(failure).collect();
        let given = pod.annotations.as_ref().filter(|_| is_labelled);
        let concurrency = given.and_then(|all| all.get(CONCURRENCY)?.parse().ok());
        let has_closed_gate = pod.labels.iter().any(|labels| labels.contains_key(WORKER_GATE))
            && !conditions.iter().any(|one| one.type_ == WORKER_GATE && one.status == "True");
        let has_unready_sidecar = init.iter().any(|status| status.name == SIDECAR && !status.ready);
        let awaits_worker = (has_closed_gate || has_unready_sidecar)
            && containers.iter().all(|status| status.ready);
        Self {
            stopping,
            stuck: stuck(pod, &containers),
            failures,
            concurrency,
            unschedulable: unschedulable(conditions),
            has_closed_gate,
            awaits_worker,
        }
    }

    /// Returns the scheduler's reason, if the pod has been without a node for a while.
    fn lasting_refusal(&self, now_ms: i64) -> Option<&str> {
        let (since_ms, reason) = self.unschedulable.as_ref()?;
        if now_ms.saturating_sub(*since_ms) >= PATIENCE_MS { Some(reason) } else { None }
    }

    /// Returns whether the pod has waited a while for a resource that other pods may hold.
    pub(super) fn lacks_resources(&self, now_ms: i64) -> bool {
        self.lasting_refusal(now_ms).is_some_and(|reason| reason.contains("Insufficient "))
    }
}

fn unschedulable(conditions: &[PodCondition]) -> Option<(i64, String)> {
    let refusal = conditions.iter().find(|condition| {
        condition.type_ == "PodScheduled" && condition.reason.as_deref() == Some("Unschedulable")
    })?;
    let since_ms = refusal.last_transition_time.as_ref()?.0.as_millisecond();
    Some((since_ms, refusal.message.clone().unwrap_or_default()))
}

/// The text stays the same through a cycle of restarts, so that it causes only one event.
fn failure(container: &ContainerStatus) -> Option<(Option<i64>, String)> {
    let (name, state) = (&container.name, container.state.as_ref()?);
    let last =
        state.terminated.as_ref().or_else(|| container.last_state.as_ref()?.terminated.as_ref());
    let Some(end) = last else {
        container_failure(container)?;
        return Some((None, format!("its container {name} cannot start; see the pod's events")));
    };
    let run = end.started_at.as_ref().zip(end.finished_at.as_ref());
    let was_brief =
        run.is_none_or(|(from, to)| to.0.as_millisecond() - from.0.as_millisecond() < PATIENCE_MS);
    // An init container that has completed counts as ready.
    let has_completed = container.ready && state.terminated.is_some();
    let is_looping = container.restart_count > 1
        && !has_completed
        && (was_brief || container_failure(container).is_some());
    let advice = match end.exit_code {
        0 => "a worker must keep running, as a queue's work() does",
        _ => "see its log",
    };
    let problem =
        format!("its container {name} keeps exiting with code {}; {advice}", end.exit_code);
    let started = state.running.as_ref().and_then(|it| it.started_at.as_ref());
    is_looping.then_some((started.map(|time| time.0.as_millisecond()), problem))
}

fn stuck(pod: &ObjectMeta, containers: &[&ContainerStatus]) -> Option<(i64, String)> {
    let worker = containers.iter().find(|it| it.name == WORKER && !it.ready)?;
    if let Some(failure) = container_failure(worker) {
        return Some((0, failure));
    }
    let started = worker.state.as_ref()?.running.as_ref()?.started_at.as_ref()?;
    let setting = |name: &str| pod.annotations.as_ref()?.get(&format!("{PREFIX}{name}"));
    let problem = format!(
        "its worker finds no handler at port {} and path {}; correct them, or see the reason in \
         the pod's events or the log of {WORKER}",
        setting("port")?,
        setting("path")?
    );
    let is_alone = containers.iter().all(|it| it.ready || it.name == WORKER);
    is_alone.then_some((started.0.as_millisecond(), problem))
}

/// The last time at which each terminating pod had a job.
#[derive(Debug, Default)]
pub(super) struct LastJobs(BTreeMap<String, i64>);

impl LastJobs {
    pub(super) fn record(
        &mut self,
        pods: &[Worker],
        is_busy: impl Fn(&Worker) -> bool,
        now_ms: i64,
    ) {
        let last_job = |pod: &Worker| {
            let at_ms = if is_busy(pod) { now_ms } else { *self.0.get(&pod.name)? };
            Some((pod.name.clone(), at_ms))
        };
        self.0 = pods.iter().filter(|pod| pod.is_terminating()).filter_map(last_job).collect();
    }
}

/// The time since which each pod has been without its worker.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<String, i64>);

impl Absences {
    /// Returns whether a pod's worker has been away for longer than a restart takes.
    pub(super) fn is_lasting(&self, pod: &Worker, now_ms: i64) -> bool {
        self.0.get(&pod.name).is_some_and(|since_ms| now_ms - since_ms >= PATIENCE_MS)
    }

    /// Records the absences, and warns of one that lasts although its pod looks healthy.
    pub(super) fn check(
        &mut self,
        pods: &[Worker],
        is_absent: impl Fn(&Worker) -> bool,
        now_ms: i64,
    ) -> Option<GroupWarning> {
        let since_ms = |pod: &Worker| self.0.get(&pod.name).copied().unwrap_or(now_ms);
        let absent = pods.iter().filter(|pod| !pod.is_terminating() && is_absent(pod));
        self.0 = absent.map(|pod| (pod.name.clone(), since_ms(pod))).collect();
        let mut ready = pods.iter().filter(|pod| pod.stage == Stage::Ready);
        let name = &ready.find(|pod| self.is_lasting(pod, now_ms))?.name;
        let message = format!(
            "the pod {name} is ready, but its worker has disconnected: see its log, and delete \
             the pod if it hangs"
        );
        Some(GroupWarning::new("WorkerDisconnected", message))
    }
}

/// The time since which each pod has had another concurrency than it was given.
#[derive(Debug, Default)]
pub(super) struct Overrides(BTreeMap<String, i64>);

impl Overrides {
    /// Warns of a lasting difference. The sum of a pod also differs while its processes start.
    pub(super) fn check(
        &mut self,
        pods: &[Worker],
        residents: &Residents,
        now_ms: i64,
    ) -> Option<GroupWarning> {
        let (before, mut message) = (std::mem::take(&mut self.0), None);
        for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
            let (name, slots) = (&pod.name, residents.load(pod).slots);
            let Some(given) = pod.symptoms.concurrency.filter(|it| slots > 0 && *it != slots)
            else {
                continue;
            };
            let since_ms = before.get(name).copied().unwrap_or(now_ms);
            self.0.insert(name.clone(), since_ms);
            if message.is_none() && now_ms - since_ms >= PATIENCE_MS {
                message = Some(format!(
                    "the pod {name} has a concurrency of {slots}, but scaling counts on {given}: \
                     remove the number from the worker's code or command, or set the JobQueue's \
                     workers.concurrency to {slots}"
                ));
            }
        }
        message.map(|message| GroupWarning::new("ConcurrencyDiffers", message))
    }
}

/// Returns the warnings about pods that will not work until somebody acts, as of `observed_ms`.
pub(super) fn failures(workload: &ObservedWorkload, observed_ms: i64) -> Vec<GroupWarning> {
    let is_overdue = |since_ms: i64| observed_ms.saturating_sub(since_ms) >= PATIENCE_MS;
    let rejected = workload.scale.rejection.as_ref().map(|reason| {
        let message = format!("the Deployment cannot create pods: {reason:.QUOTED_MAX$}");
        GroupWarning::new("PodsRejected", message)
    });
    let stuck = workload.workers.iter().filter(|pod| !pod.is_terminating()).find_map(|pod| {
        let mut failures = pod.symptoms.failures.iter();
        if let Some((_, problem)) = failures.find(|it| !it.0.is_some_and(is_overdue)) {
            let message = format!("the pod {} is failing: {problem}", pod.name);
            return Some(GroupWarning::new("WorkerFailing", message));
        }
        let (_, problem) = pod.symptoms.stuck.as_ref().filter(|it| is_overdue(it.0))?;
        let message = format!("the pod {} gets no job: {problem:.QUOTED_MAX$}", pod.name);
        Some(GroupWarning::new("WorkerNotReady", message))
    });
    rejected.into_iter().chain(stuck).collect()
}

/// Names a pod that has been without a node for a while.
pub(super) fn unschedulable_pod(workload: &ObservedWorkload, now_ms: i64) -> Option<GroupWarning> {
    let mut staying = workload.workers.iter().filter(|pod| !pod.is_terminating());
    let (pod, reason) =
        staying.find_map(|pod| Some((pod, pod.symptoms.lasting_refusal(now_ms)?)))?;
    let remedy = if workload.scale.is_rolling && pod.symptoms.lacks_resources(now_ms) {
        "; if older pods hold what it needs, delete one of them, or give the Deployment's strategy \
         maxSurge: 0 and maxUnavailable: 1"
    } else {
        ""
    };
    let reason = reason.trim_end_matches('.');
    let message = format!("the pod {} finds no node: {reason:.QUOTED_MAX$}{remedy}", pod.name);
    Some(GroupWarning::new("WorkerUnschedulable", message))
}

/// Names a pod that has run for a while, although its worker has never connected.
pub(super) fn unconnected_pod(
    workload: &ObservedWorkload,
    has_had_worker: impl Fn(&Worker) -> bool,
    now_ms: i64,
) -> Option<GroupWarning> {
    let is_overdue = |pod: &Worker| pod.start_ms.is_some_and(|ms| now_ms - ms >= CONNECT_MS);
    let pod = workload.staying_pods().find(|pod| is_overdue(pod) && !has_had_worker(pod))?;
    let message = format!(
        "no worker of this queue has connected from the pod {} in the two minutes since its start: \
         unless it is still loading, see its events and its log",
        pod.name
    );
    Some(GroupWarning::new("WorkerNotConnected", message))
}

/// Names a deleted pod that still ran at `observed_ms`, although it had no job.
pub(super) fn lingering_pod(
    workload: &ObservedWorkload,
    last_jobs: &LastJobs,
    observed_ms: i64,
) -> Option<GroupWarning> {
    let is_overdue = |since_ms: i64| observed_ms.saturating_sub(since_ms) >= PATIENCE_MS;
    workload.workers.iter().find_map(|pod| {
        let (_, container) = pod.symptoms.stopping.as_ref().filter(|it| is_overdue(it.0))?;
        let message = format!(
            "the pod {} is deleted and has no job, but its container {container} still runs: \
             unless its node is down, make the application exit on SIGTERM, which the first \
             process of a container ignores by default; if it does, see in the pod's logs \
             whether a broker is unreachable or rejects its keys",
            pod.name
        );
        let is_idle = last_jobs.0.get(&pod.name).copied().is_none_or(is_overdue);
        is_idle.then(|| GroupWarning::new("PodLingers", message))
    })
}
