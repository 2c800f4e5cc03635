//! Lets idle old pods leave while the new pods of a rollout do not work; pure.

use std::collections::BTreeSet;

use super::super::plan::Stage;
use super::rule::{Pod, Role, Situation};

/// The old pods that are deleted for one new pod. The scheduler may prefer an old pod's
/// replacement, or the new pod may need more than any old one holds.
const DELETIONS_MAX: u32 = 3;
/// The time that the scheduler gets after each.
const PAUSE_MS: i64 = 60_000;

/// Leaves out the new pods of a rollout if none of them works, and then returns their number.
///
/// They are then no workers that the pool could keep, and the rest is one ReplicaSet whose order is
/// known.
pub(super) fn set_aside_new_pods(pods: &mut Vec<Pod>) -> Option<usize> {
    let is_live = |pod: &Pod| pod.role != Role::Terminating;
    let is_new = |pod: &Pod| is_live(pod) && !pod.is_outdated;
    let works = |pod: &Pod| pod.is_connected || pod.jobs > 0 || pod.stage == Stage::Ready;
    let is_stalled = pods.iter().any(|pod| is_live(pod) && pod.is_outdated)
        && !pods.iter().any(|pod| is_new(pod) && works(pod));
    if !is_stalled {
        return None;
    }
    let all = pods.len();
    pods.retain(|pod| !is_new(pod));
    Some(all - pods.len())
}

/// Returns the fewest replicas that leave the old ReplicaSet `wanted` pods, or all that it has.
///
/// A Deployment divides its replicas and its surge in proportion to the ReplicaSets' sizes. It
/// then shrinks the old one to the replicas less `maxUnavailable`, even if no new pod is ready.
pub(super) fn replicas_for_old_pods(now: &Situation, wanted: usize) -> usize {
    let old = now.pods.iter().filter(|pod| pod.role != Role::Terminating).count();
    let all = old + now.pods_set_aside;
    let surge = usize::from(all > now.replicas);
    let share = (wanted.min(old) * all).div_ceil(old.max(1)).saturating_sub(surge);
    let most = now.replicas.max(wanted);
    let is_enough = |replicas: &usize| now.max_unavailable.pods_kept(*replicas) >= wanted.min(old);
    (share.max(wanted)..most).find(is_enough).unwrap_or(most)
}

/// The attempts to free resources for a new pod.
///
/// An old pod is deleted, and not scaled away. If the new pod cannot use its resources, the old
/// ReplicaSet's replacement gets them back, so a release that fits nowhere costs no worker. A new
/// pod that fits and then crashes keeps them, so another pod must work meanwhile.
#[derive(Debug, Clone, Default)]
pub(super) struct Room {
    new_pod: String,
    deletions: u32,
    next_ms: i64,
}

impl Room {
    /// Returns the idle old pod that is to leave, preferring one that was chosen `before`.
    ///
    /// The last worker may leave only if the pool `would_be_empty` but for its trial. It would
    /// otherwise keep the only GPU for ever, in a pool that is meant to scale to zero.
    pub(super) fn choose<'a>(
        &mut self,
        now: &'a Situation,
        before: &BTreeSet<String>,
        would_be_empty: bool,
    ) -> Option<&'a Pod> {
        let new_pod = now.cramped_pod.as_ref()?;
        if *new_pod != self.new_pod {
            *self = Self { new_pod: new_pod.clone(), ..Self::default() };
        }
        let old = now.pods.iter().filter(|pod| pod.is_outdated && pod.role == Role::Serving);
        // Until the last replacement works, something else may have taken the resources.
        let is_whole = old.clone().all(|pod| pod.stage == Stage::Ready || pod.jobs > 0);
        let is_due = self.deletions < DELETIONS_MAX && now.now_ms >= self.next_ms;
        if !is_due || !is_whole || !now.is_complete || now.waiting.startable > 0 {
            return None;
        }
        let works = |pod: &&Pod| pod.role == Role::Serving && (pod.is_connected || pod.jobs > 0);
        let is_spare =
            |pod: &Pod| now.pods.iter().filter(works).any(|other| other.name != pod.name);
        old.filter(|pod| pod.jobs == 0 && (would_be_empty || is_spare(pod)))
            .min_by_key(|pod| !before.contains(&pod.name))
    }

    pub(super) fn record_deletion(&mut self, now_ms: i64) {
        self.deletions += 1;
        self.next_ms = now_ms + PAUSE_MS;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::super::strategy::MaxUnavailable;
    use super::*;

    #[test]
    fn a_stopped_rollout_shrinks_only_as_far_as_its_strategy_keeps_the_wanted_pods() {
        for (surge, unavailable, old, new, wanted, replicas) in [
            (json!(1), json!(0), 10, 1, 1, 1),
            (json!(1), json!(1), 9, 2, 1, 2),
            (json!(1), json!(1), 9, 2, 2, 3),
            (json!(0), json!(2), 8, 2, 1, 3),
            (json!(1), json!("10%"), 9, 2, 1, 1),
            (json!(1), json!(9), 1, 10, 1, 10),
        ] {
            let rolling = json!({ "maxSurge": surge, "maxUnavailable": unavailable });
            let strategy = json!({ "rollingUpdate": rolling });
            let spec = json!({ "selector": {}, "template": {}, "strategy": strategy });
            let now = Situation {
                replicas: 10,
                pods: vec![Pod { is_outdated: true, ..Pod::default() }; old],
                pods_set_aside: new,
                max_unavailable: MaxUnavailable::of(&serde_json::from_value(spec).unwrap()),
                ..Situation::default()
            };
            assert_eq!(replicas_for_old_pods(&now, wanted), replicas, "{rolling}");
        }
    }
}
