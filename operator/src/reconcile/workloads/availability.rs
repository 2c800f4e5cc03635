//! Decides whether a pool has workers, and otherwise why not; pure.

use std::collections::BTreeMap;

use super::plan::Stage;
use super::pods::ObservedWorkload;
use super::residents::Residents;
use super::symptoms::{self, PATIENCE_MS};
use crate::api::{PoolStatus, Reason};

/// The time that a pool has been without a worker.
#[derive(Debug, Default)]
pub(super) struct Availability {
    /// Its start, and the hash of the pod template. A new template may be the remedy.
    since: Option<(i64, String)>,
    /// The cause, once waiting is unlikely to help. A container that crashes also runs at times.
    failure: Option<String>,
    /// The time since which the pool's workers have left each of its queues alone, by resource.
    unserved_since_ms: BTreeMap<String, i64>,
}

impl Availability {
    /// Continues from the status of the previous operator.
    pub(super) fn resume(
        status: Option<&PoolStatus>,
        workload: &ObservedWorkload,
        now_ms: i64,
    ) -> Self {
        let failed = status.filter(|status| status.reason == Reason::WorkersFailing);
        Self {
            since: failed.map(|_| (now_ms, workload.template.hash.clone())),
            failure: failed.map(|status| status.message.clone()),
            unserved_since_ms: BTreeMap::new(),
        }
    }

    /// Takes note of the `queues` that have waiting jobs and no client.
    ///
    /// A busy worker may ask for a queue's jobs later, so only an idle one starts the time.
    pub(super) fn record_unserved(
        &mut self,
        queues: Vec<String>,
        workload: &ObservedWorkload,
        residents: &Residents,
        now_ms: i64,
    ) {
        let before = std::mem::take(&mut self.unserved_since_ms);
        let loads = workload.staying_pods().map(|pod| residents.load(pod));
        let fewest_jobs = loads.filter(|load| load.is_connected).map(|load| load.jobs).min();
        let Some(fewest_jobs) = fewest_jobs else { return };
        for queue in queues {
            if let Some(since_ms) = before.get(&queue) {
                self.unserved_since_ms.insert(queue, *since_ms);
            } else if fewest_jobs == 0 {
                self.unserved_since_ms.insert(queue, now_ms);
            }
        }
    }

    /// Returns a message if the pool has workers, but has long had none for this queue.
    pub(super) fn unserved(&self, queue: &str, now_ms: i64) -> Option<String> {
        if now_ms - self.unserved_since_ms.get(queue)? < PATIENCE_MS {
            return None;
        }
        Some(format!(
            "jobs wait, but the Deployment's workers serve only its other queues: add {queue} to \
             the worker's code or command, or correct spec.workers.name"
        ))
    }

    /// Returns the reason and the message of the condition.
    pub(super) fn judge(
        &mut self,
        workload: &ObservedWorkload,
        residents: &Residents,
        has_waiting_jobs: bool,
        now_ms: i64,
    ) -> (Reason, String) {
        let mut staying = workload.workers.iter().filter(|pod| !pod.is_terminating());
        if residents.has_connected_stray || staying.any(|pod| residents.load(pod).is_connected) {
            (self.since, self.failure) = (None, None);
            return (Reason::WorkersConnected, "workers are connected".to_owned());
        }
        if workload.scale.replicas == 0 {
            (self.since, self.failure) = (None, None);
            return (Reason::ScaledToZero, "the Deployment has no replicas".to_owned());
        }
        let template = &workload.template.hash;
        if self.since.as_ref().is_none_or(|(_, last)| last != template) {
            (self.since, self.failure) = (Some((now_ms, template.clone())), None);
        }
        let waited_ms = self.since.as_ref().map_or(0, |(since_ms, _)| now_ms - since_ms);
        let (reason, message) = match symptoms::unschedulable_pod(workload, now_ms) {
            Some(warning) => (Reason::WorkersUnschedulable, warning.message),
            None => (Reason::WorkersStarting, "no worker has connected yet".to_owned()),
        };
        // A ready pod may connect only now and then, which harms nobody while no job waits.
        let is_missed =
            has_waiting_jobs || workload.staying_pods().all(|pod| pod.stage < Stage::Ready);
        let failure = symptoms::failures(workload, now_ms).into_iter().next();
        // Pods are rejected for a moment if a JobQueue and its Deployment are applied together.
        if let Some(failure) = failure
            && waited_ms >= PATIENCE_MS
        {
            self.failure = Some(failure.message);
        } else if is_missed && waited_ms >= workload.scale.progress_deadline_ms {
            let overdue =
                || format!("the Deployment's progress deadline has passed, and {message}");
            self.failure.get_or_insert_with(overdue);
        }
        self.failure.clone().map_or((reason, message), |cause| (Reason::WorkersFailing, cause))
    }
}
