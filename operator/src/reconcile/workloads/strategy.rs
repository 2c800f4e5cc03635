//! Reads how many pods a Deployment may take away before new ones are ready; pure.

use k8s_openapi::api::apps::v1::DeploymentSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// A Deployment's `maxUnavailable`: the larger of a number and a part of its replicas.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MaxUnavailable {
    pub(super) pods: usize,
    pub(super) percent: usize,
}

impl MaxUnavailable {
    pub(super) fn of(spec: &DeploymentSpec) -> Self {
        let rolling = spec.strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let Some(rolling) = rolling else { return Self::default() };
        let (pods, percent) = pods_and_percent(rolling.max_unavailable.as_ref());
        // Without a surge, Kubernetes takes one pod even if the percentage rounds down to none.
        let has_no_surge = pods_and_percent(rolling.max_surge.as_ref()) == (0, 0);
        Self { pods: pods.max(usize::from(has_no_surge)), percent }
    }

    /// Returns the ready pods that a rollout leaves of this many replicas.
    pub(super) fn pods_kept(self, replicas: usize) -> usize {
        replicas.saturating_sub(self.pods.max(replicas.saturating_mul(self.percent) / 100))
    }
}

fn pods_and_percent(value: Option<&IntOrString>) -> (usize, usize) {
    match value {
        Some(IntOrString::Int(pods)) => (usize::try_from(*pods).unwrap_or(0), 0),
        Some(IntOrString::String(text)) => (0, text.trim_end_matches('%').parse().unwrap_or(0)),
        None => (0, 0),
    }
}
