//! Decides whether a pool has workers, and otherwise why not; pure.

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
        }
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
            *self = Self::default();
            return (Reason::WorkersConnected, "workers are connected".to_owned());
        }
        if workload.scale.replicas == 0 {
            *self = Self::default();
            return (Reason::ScaledToZero, "the Deployment has no replicas".to_owned());
        }
        let template = &workload.template.hash;
        if self.since.as_ref().is_none_or(|(_, last)| last != template) {
            *self = Self { since: Some((now_ms, template.clone())), failure: None };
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
