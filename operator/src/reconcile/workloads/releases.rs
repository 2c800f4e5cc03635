//! Remembers what the workers of a Deployment have proved; pure.
//!
//! The groups' statuses pass this on to the next operator. If it is lost, as in a restore, the
//! running pods prove it again.

use super::plan::{Stage, Worker};
use super::pods::ObservedWorkload;
use super::residents::Residents;
use crate::api::PoolStatus;

#[derive(Debug, Default)]
pub(super) struct Releases {
    /// The hash of the last pod template that needs no trial.
    pub(super) tried: String,
    /// Whether a worker has been connected to the sidecar of every pod at once.
    pub(super) waits_for_workers: bool,
}

impl Releases {
    /// Continues from a status, or else begins with the Deployment as it is.
    ///
    /// Only a Deployment that is just starting gets a trial then. Otherwise an upgrade of the
    /// operator would start a pod in every pool at zero.
    pub(super) fn resume(status: Option<&PoolStatus>, workload: &ObservedWorkload) -> Self {
        if let Some(status) = status {
            let tried = status.tried_template.clone();
            return Self { tried, waits_for_workers: status.waits_for_workers };
        }
        let has_started = workload.staying_pods().any(|pod| pod.stage == Stage::Ready);
        if has_started || workload.scale.replicas == 0 {
            return Self { tried: workload.template.hash.clone(), waits_for_workers: false };
        }
        Self::default()
    }

    /// Returns whether the Deployment must keep a pod, because none has worked with its template.
    pub(super) fn is_on_trial(&self, workload: &ObservedWorkload) -> bool {
        self.tried != workload.template.hash
    }

    pub(super) fn record(
        &mut self,
        workload: &ObservedWorkload,
        residents: &Residents,
        now_ms: i64,
    ) {
        let connects = |pod: &Worker| residents.load(pod).uses_own_sidecar;
        self.waits_for_workers |=
            workload.staying_pods().next().is_some() && workload.staying_pods().all(connects);
        // The brokers cannot tell the pod of every kind of consumer, so a ready pod passes too.
        let deadline_ms = workload.scale.progress_deadline_ms;
        let has_lasted = |pod: &Worker| pod.start_ms.is_some_and(|ms| now_ms - ms >= deadline_ms);
        let passes = |pod: &Worker| {
            residents.load(pod).is_connected || (pod.stage == Stage::Ready && has_lasted(pod))
        };
        if !workload.scale.is_rolling && workload.staying_pods().any(passes) {
            self.tried.clone_from(&workload.template.hash);
        }
    }
}
