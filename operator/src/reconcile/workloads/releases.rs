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
    trial: Option<Trial>,
}

/// A pod template that the Deployment has been asked to run, so far without a worker.
#[derive(Debug)]
struct Trial {
    template: String,
    since_ms: i64,
}

impl Releases {
    /// Continues from a status, or else begins with the Deployment as it is.
    ///
    /// Only a Deployment that is just starting gets a trial then. Otherwise an upgrade of the
    /// operator would start a pod in every pool at zero.
    pub(super) fn resume(status: Option<&PoolStatus>, workload: &ObservedWorkload) -> Self {
        if let Some(status) = status {
            return Self { tried: status.tried_template.clone(), trial: None };
        }
        let has_started = workload.staying_pods().any(|pod| pod.stage == Stage::Ready);
        if has_started || workload.scale.replicas == 0 {
            return Self { tried: workload.template.hash.clone(), trial: None };
        }
        Self::default()
    }

    /// Returns whether the Deployment must keep a pod, because its template is being tried.
    pub(super) fn is_on_trial(&self, workload: &ObservedWorkload) -> bool {
        self.tried != workload.template.hash && !workload.scale.is_paused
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
        // The pods of a paused Deployment may have an older template, and so prove nothing.
        let is_current = !workload.scale.is_rolling && !workload.scale.is_paused;
        let has_passed = is_current && workload.staying_pods().any(passes);
        // A new pod that never fits or never works would keep an old one for ever, with its GPU, in
        // a pool that is meant to scale to zero.
        let has_failed = self.time_trial(workload, now_ms) >= deadline_ms;
        if has_passed || has_failed {
            self.tried.clone_from(&workload.template.hash);
        }
    }

    /// Returns how long the present template has been on trial with at least one replica.
    fn time_trial(&mut self, workload: &ObservedWorkload, now_ms: i64) -> i64 {
        if !self.is_on_trial(workload) || workload.scale.replicas == 0 {
            self.trial = None;
            return 0;
        }
        let template = &workload.template.hash;
        if let Some(trial) = &self.trial
            && trial.template == *template
        {
            return now_ms - trial.since_ms;
        }
        self.trial = Some(Trial { template: template.clone(), since_ms: now_ms });
        0
    }
}
