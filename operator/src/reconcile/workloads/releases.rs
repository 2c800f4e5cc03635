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
}

impl Releases {
    /// Continues from a status, or else begins with the Deployment as it is.
    ///
    /// Only a Deployment that is just starting gets a trial then. Otherwise an upgrade of the
    /// operator would start a pod in every pool at zero.
    pub(super) fn resume(status: Option<&PoolStatus>, workload: &ObservedWorkload) -> Self {
        if let Some(status) = status {
            return Self { tried: status.tried_template.clone() };
        }
        let has_started = workload.staying_pods().any(|pod| pod.stage == Stage::Ready);
        if has_started || workload.scale.replicas == 0 {
            return Self { tried: workload.template.hash.clone() };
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
