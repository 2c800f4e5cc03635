//! Scales a Deployment whose groups set `spec.workload.replicas`, or decides for its KEDA.
//!
//! - `rule`: the decision
//! - `rollout`: its part for a rollout whose new pods do not work
//! - `facts`: its inputs, and the reasons not to scale

mod facts;
#[cfg(test)]
mod histories;
#[cfg(test)]
mod release_histories;
mod rollout;
mod rule;

use std::collections::BTreeSet;

use tracing::{info, warn};
use waybill_protocol::internal::pools::ReplicaTarget;

pub(super) use self::facts::Facts;
use self::rule::{Decision, decide, fewest_replicas};
use super::plan::Stage;
use super::{RETRY_MS, pods};
use crate::api::Replicas;
use crate::reconcile::Context;

/// The state of one workload's scaling between rounds.
#[derive(Default)]
pub(super) struct Scaling {
    last: Decision,
    /// The replicas that KEDA is to set.
    pub(super) target: Option<ReplicaTarget>,
    /// Whether the autoscalers had been read when `target` was decided.
    pub(super) knows_scalers: bool,
    /// The slots of one pod, as its workers last stated them.
    stated_slots: Option<u64>,
    /// The brokers' progress at the last decision.
    progress: u64,
    /// The replicas that the operator has written, until someone else changes them.
    written: Option<usize>,
    /// The reason why the replicas are not as they should be.
    problem: Option<String>,
    /// The time before which a failed write is not repeated.
    retry_ms: i64,
}

impl Scaling {
    /// Returns the pods that must get no new job, so that they can leave.
    pub(super) fn surplus(&self) -> BTreeSet<String> {
        self.last.surplus.clone()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.problem.as_ref().map(|why| format!("spec.workload.replicas has no effect: {why}"))
    }

    /// Returns whether [`Self::apply`] would write, for which the pods must be read again.
    pub(super) fn is_due(&self, facts: &Facts<'_>) -> bool {
        let Ok(Some(settings)) = facts.settings() else { return false };
        facts.guided.is_none()
            && facts.now_ms >= self.retry_ms
            && self.decide(settings, facts).replicas != facts.observed.scale.replicas
    }

    fn decide(&self, settings: Replicas, facts: &Facts<'_>) -> Decision {
        let situation = facts.situation(facts.announced.progress != self.progress);
        decide(facts.bounds(settings, self.stated_slots), &situation, &self.last)
    }

    /// Decides, and sets the replicas if the pods were read in this round.
    ///
    /// Returns whether the Deployment has changed since.
    pub(super) async fn apply(&mut self, facts: &Facts<'_>, context: &Context) -> bool {
        let knows_scalers = facts.scalers.is_some_and(|scalers| scalers.is_known);
        let settings = match facts.settings() {
            Ok(Some(settings)) => settings,
            other => {
                // KEDA can go on with the number of jobs.
                let problem = other.err().filter(|_| facts.guided.is_none());
                *self = Self { problem, target: floor(facts), knows_scalers, ..Self::default() };
                return false;
            }
        };
        self.knows_scalers = knows_scalers;
        let stated = facts.observed.own_pods().map(|pod| facts.residents.load(pod).slots).max();
        self.stated_slots = stated.filter(|slots| *slots > 0).or(self.stated_slots);
        (self.last, self.progress) = (self.decide(settings, facts), facts.announced.progress);
        if facts.guided.is_some() {
            return self.guide(facts, context).await;
        }
        self.target = None;
        let (from, to) = (&facts.observed.scale, self.last.replicas);
        if self.written.take_if(|own| facts.is_fresh && *own != from.replicas).is_some() {
            report_other_writer(facts, context).await;
        }
        if to == from.replicas {
            self.problem = None;
            return self.delete_obstacle(facts, context).await;
        }
        if !facts.is_fresh || facts.now_ms < self.retry_ms {
            return false;
        }
        let written = pods::scale(&context.client, facts.key, from, to).await;
        match written {
            Ok(true) => announce(facts, to, context).await,
            Ok(false) => {}
            Err(_) => self.retry_ms = facts.now_ms + RETRY_MS,
        }
        self.written = (written == Ok(true)).then_some(to);
        self.problem = written.err();
        true
    }

    /// Passes the last decision on to KEDA. Returns whether a pod has changed.
    async fn guide(&mut self, facts: &Facts<'_>, context: &Context) -> bool {
        let (scale, mut replicas) = (&facts.observed.scale, self.last.replicas);
        // A rollout divides a scale-down among its ReplicaSets, whichever has the busy pods.
        if scale.is_rolling && facts.busy_pods().any(|pod| !pod.is_terminating()) {
            replicas = replicas.max(scale.replicas);
        }
        (self.target, self.problem) = (target(facts, replicas, true), None);
        self.delete_obstacle(facts, context).await
    }

    /// Returns whether a pod has changed.
    async fn delete_obstacle(&mut self, facts: &Facts<'_>, context: &Context) -> bool {
        let obstacle = self.last.obstacle.take().filter(|_| facts.now_ms >= self.retry_ms);
        let (Some(pod), namespace) = (&obstacle, &facts.key.namespace) else { return false };
        match pods::delete(&context.client, namespace, pod).await {
            Ok(()) if facts.guided.is_some() => {
                info!(namespace, pod, "deleted a worker whose node is lost or leaving");
            }
            Ok(()) => {
                let note = format!("deleted the idle old pod {pod}, as a new one lacks resources");
                info!(namespace, "{note}");
                for group in facts.groups {
                    context.events.about_workers(group, "Normal", "OldPodDeleted", &note).await;
                }
            }
            Err(problem) => {
                warn!(namespace, pod, "{problem}, retrying");
                self.retry_ms = facts.now_ms + RETRY_MS;
            }
        }
        true
    }
}

/// Returns the replicas below which KEDA would remove a busy pod, because that is not ready.
///
/// A floor of 0 still passes on the Deployment's size, which the scaler keeps in an outage.
fn floor(facts: &Facts<'_>) -> Option<ReplicaTarget> {
    let unready = facts.busy_pods().find(|pod| !pod.is_terminating() && pod.stage < Stage::Ready);
    target(facts, unready.map_or(0, |_| fewest_replicas(&facts.situation(false), 0)), false)
}

fn target(facts: &Facts<'_>, replicas: usize, is_exact: bool) -> Option<ReplicaTarget> {
    let scaler = facts.scalers?.scaled_object(&facts.key.name)?;
    Some(ReplicaTarget {
        replicas: replicas as u64,
        is_exact,
        present: facts.observed.scale.replicas as u64,
        scaled_object: format!("{}/{}", facts.key.namespace, scaler.name),
    })
}

async fn report_other_writer(facts: &Facts<'_>, context: &Context) {
    let (name, replicas) = (&facts.key.name, facts.observed.scale.replicas);
    for group in facts.groups {
        let note = format!(
            "something else set the replicas of the Deployment {name} to {replicas}, which can \
             remove busy pods: leave replicas out of its manifest"
        );
        context.events.about_workers(group, "Warning", "ReplicasOverwritten", &note).await;
    }
}

async fn announce(facts: &Facts<'_>, to: usize, context: &Context) {
    let (from, name) = (facts.observed.scale.replicas, &facts.key.name);
    let (direction, reason) = if to > from { ("up", "ScaledUp") } else { ("down", "ScaledDown") };
    context.metrics.scaling(direction);
    let (namespace, waiting) = (&facts.key.namespace, facts.sample.waiting.startable);
    info!(namespace, deployment = name, from, to, waiting, "scaled the workers");
    for group in facts.groups {
        let note = format!("scaled the Deployment {name} from {from} to {to}");
        context.events.about_workers(group, "Normal", reason, &note).await;
    }
}
