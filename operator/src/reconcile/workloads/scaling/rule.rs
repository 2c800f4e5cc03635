//! From jobs and pods to replicas; pure.
//!
//! Only the ReplicaSet chooses the pods that a scale-down removes. So a surplus pod first gets no
//! more jobs and the lowest cost, and the number falls only by as many pods as are seen idle after
//! that, and are ahead of all others in the ReplicaSet's order.
//!
//! An HPA adds its own idle time, which any high number begins again. So its number cannot wait
//! for those steps. It keeps each need until the HPA has seen it, and the steps begin earlier.

use std::collections::{BTreeMap, BTreeSet};

use waybill_schedule::WaitingJobs;

use super::super::plan::Stage;
use super::super::strategy::MaxUnavailable;
use super::rollout::{Room, replicas_for_old_pods};

/// The time for which a terminating pod without a job counts against the maximum. One that ignores
/// SIGTERM would otherwise keep jobs waiting for its whole grace period.
const EXIT_MS: i64 = 30_000;
/// The longest wait for a ReplicaSet to carry out a scale-down.
const REMOVAL_MS: i64 = 30_000;
/// A time within which an HPA asks for its number. It does so every 15 s.
const HPA_PERIOD_MS: i64 = 16_000;
/// The time in which a surplus pod stops getting jobs, is seen idle and gets its cost.
const SEALING_MS: i64 = 5_000;

/// The settings of a workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) min: usize,
    pub(super) max: usize,
    pub(super) idle_ms: i64,
    /// The time for which a further pod must be needed.
    pub(super) delay_ms: i64,
    /// The jobs that one pod runs at once.
    pub(super) slots: u64,
    /// Whether an HPA with these settings sets the replicas.
    pub(super) has_hpa: bool,
}

/// Whether a pod can take jobs, and otherwise why not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Serving,
    /// Its node is leaving.
    Leaving,
    /// Its node has failed. It is still a replica, but uses nothing that the maximum protects.
    Lost,
    /// It is no replica any more.
    Terminating,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) stage: Stage,
    pub(super) cost: i32,
    pub(super) jobs: u64,
    /// Whether a rollout is to replace it.
    pub(super) is_outdated: bool,
    pub(super) is_connected: bool,
    /// Whether its worker was connected, and has been away for a while.
    pub(super) has_lost_worker: bool,
    /// Whether `jobs` is complete, and was counted while no broker gave the pod new ones.
    pub(super) is_sealed: bool,
}

/// A workload at one moment.
#[derive(Debug, Default)]
pub(super) struct Situation {
    pub(super) now_ms: i64,
    pub(super) replicas: usize,
    pub(super) pods: Vec<Pod>,
    pub(super) waiting: WaitingJobs,
    /// Whether a job has begun since the last situation. It may have ended unseen.
    pub(super) has_progressed: bool,
    /// Whether all brokers have answered.
    pub(super) is_complete: bool,
    /// Whether a pod must run even without jobs, to try a new template.
    pub(super) is_on_trial: bool,
    /// A new pod that has waited a while for resources.
    pub(super) cramped_pod: Option<String>,
    /// The new pods of a rollout that `pods` lacks, because none of them works.
    pub(super) pods_set_aside: usize,
    /// The old pods that such a rollout removes all the same. It is zero outside one.
    pub(super) max_unavailable: MaxUnavailable,
    /// Whether `pods` does not tell which would leave first: a rollout divides a scale-down among
    /// several ReplicaSets, or a cost has been lowered since they were read.
    pub(super) is_order_unknown: bool,
    /// Whether a pod is starting. A container's first process ignores SIGTERM until it has set its
    /// handler, so that pod could stay for its whole grace period.
    pub(super) has_starting_pod: bool,
}

/// The result of one round, and the memory for the next.
#[derive(Debug, Clone, Default)]
pub(super) struct Decision {
    pub(super) replicas: usize,
    /// A pod to delete. It cannot work and an HPA at its maximum cannot replace it, or it is idle
    /// and holds what a rollout needs.
    pub(super) obstacle: Option<String>,
    /// The serving pods that must get no new job, and the lowest cost once they are idle.
    pub(super) surplus: BTreeSet<String>,
    /// The last time at which each number of serving pods was needed.
    needs: BTreeMap<usize, i64>,
    /// The last time at which a pod was needed for anything but a trial.
    needed_ms: i64,
    /// The time since which at least each number of serving pods has been needed without a break.
    shortages: BTreeMap<usize, i64>,
    room: Room,
    /// The jobs of each pod when all brokers last answered.
    jobs: BTreeMap<String, u64>,
    /// The time since which each terminating pod has had no job.
    exits: BTreeMap<String, i64>,
    /// The time of this decision, if it removes pods.
    lowered_ms: Option<i64>,
}

/// Returns the decision that follows `last`, which is the default for a new operator.
pub(super) fn decide(bounds: Bounds, now: &Situation, last: &Decision) -> Decision {
    let pods_in = |role| now.pods.iter().filter(move |pod| pod.role == role);
    let live = now.pods.len() - pods_in(Role::Terminating).count();
    // The ReplicaSet is about to delete surplus pods, so none may get a job again.
    let is_recent = last.lowered_ms.is_some_and(|ms| now.now_ms - ms < REMOVAL_MS);
    if is_recent && now.replicas == last.replicas && live > now.replicas {
        return last.clone();
    }
    let jobs = |pod: &Pod| match last.jobs.get(&pod.name) {
        Some(known) if !now.is_complete => pod.jobs.max(*known),
        _ => pod.jobs,
    };
    let busy_in = |role| pods_in(role).filter(|pod| jobs(pod) > 0).count();
    let (leaving, lost) = (pods_in(Role::Leaving).count(), pods_in(Role::Lost).count());
    let serving = now.replicas.saturating_sub(leaving + lost);
    let mut next = Decision { replicas: now.replicas, lowered_ms: None, ..last.clone() };

    let needed = now.waiting.pods_needed(bounds.slots, pods_in(Role::Serving).map(jobs));
    let mut needed = usize::try_from(needed).unwrap_or(usize::MAX);
    // The jobs that need an idle pod cannot use one without a worker.
    if needed > busy_in(Role::Serving) {
        let unusable = pods_in(Role::Serving).filter(|it| it.has_lost_worker && jobs(it) == 0);
        needed = needed.saturating_add(unusable.count());
    }
    let lasting = next.record_shortage(needed.min(bounds.max), now.now_ms, bounds.delay_ms);
    let needed = needed.min(lasting.max(serving).max(1));
    let without_trial = needed.max(bounds.min);
    let needed = without_trial.max(usize::from(now.is_on_trial)).min(bounds.max);
    // Nobody has seen the pods idle while the operator or a broker was away.
    let is_blind = last.needs.is_empty() || !now.is_complete;
    let unseen = if is_blind { serving } else { usize::from(now.has_progressed) };
    next.needs.insert(needed.max(unseen), now.now_ms);
    if without_trial.max(unseen) > 0 {
        next.needed_ms = now.now_ms;
    }
    let would_be_empty = now.now_ms - next.needed_ms >= bounds.idle_ms.max(1);
    let exiting = next.record_exits(pods_in(Role::Terminating).filter(|it| jobs(it) == 0), now);

    // Only a whole pod's worth of jobs counts, or one long job would idle the slots beside it.
    let ending_jobs = pods_in(Role::Terminating).map(jobs).fold(0, u64::saturating_add);
    let ending_pods = usize::try_from(ending_jobs / bounds.slots.max(1)).unwrap_or(usize::MAX);
    let allowed = bounds.max.saturating_sub(ending_pods.min(busy_in(Role::Terminating)));
    let serving_max = allowed.saturating_sub(busy_in(Role::Leaving));
    let mut idle_ms = bounds.idle_ms;
    if bounds.has_hpa {
        idle_ms = idle_ms.max(HPA_PERIOD_MS) - SEALING_MS;
        next.limit_needs(serving_max);
    }
    let kept = next.peak(now, idle_ms).min(serving_max);
    next.surplus = surplus(pods_in(Role::Serving).collect(), kept, &last.surplus);
    let wanted = (needed + leaving).min(allowed.saturating_sub(exiting)) + lost;
    if wanted > now.replicas || !now.is_complete || now.has_starting_pod {
        next.replicas = wanted.max(now.replicas);
    } else if !bounds.has_hpa {
        let wanted = now.replicas - removable(now, &next.surplus, kept);
        next.replicas = replicas_for_old_pods(now, wanted);
        next.lowered_ms = (next.replicas < now.replicas).then_some(now.now_ms);
    } else if !is_blind && !is_misordered(now, &next.surplus, &last.surplus) {
        next.replicas = fewest_replicas(now, next.peak(now, HPA_PERIOD_MS));
    }
    let is_blocked = now.replicas >= bounds.max && serving < needed.min(serving_max);
    let idle = pods_in(Role::Leaving).filter(|it| now.is_complete && it.is_sealed && it.jobs == 0);
    next.obstacle = None;
    if bounds.has_hpa && is_blocked {
        next.obstacle = pods_in(Role::Lost).chain(idle).next().map(|pod| pod.name.clone());
    } else if next.replicas == now.replicas
        && exiting == 0
        && let Some(pod) = next.room.choose(now, &last.surplus, would_be_empty)
    {
        next.surplus.insert(pod.name.clone());
        if pod.is_sealed {
            next.room.record_deletion(now.now_ms);
            next.obstacle = Some(pod.name.clone());
        }
    }
    if now.is_complete {
        next.jobs = now.pods.iter().map(|pod| (pod.name.clone(), pod.jobs)).collect();
    }
    next
}

impl Decision {
    /// Lowers the past needs for good: an HPA does not see what the maximum hides.
    fn limit_needs(&mut self, pods: usize) {
        let latest_ms = self.needs.split_off(&pods).into_values().max();
        self.needs.extend(latest_ms.map(|ms| (pods, ms)));
    }

    /// Returns the most pods that have been needed for the whole of `delay_ms`.
    fn record_shortage(&mut self, needed: usize, now_ms: i64, delay_ms: i64) -> usize {
        let since_ms = self.shortages.split_off(&needed).into_values().min();
        self.shortages.insert(needed, since_ms.unwrap_or(now_ms));
        let lasting = self.shortages.iter().rfind(|(_, since_ms)| now_ms - **since_ms >= delay_ms);
        lasting.map_or(0, |(pods, _)| *pods)
    }

    /// Returns the most pods that are needed, or were within this time.
    fn peak(&self, now: &Situation, within_ms: i64) -> usize {
        let recent = self.needs.iter().rfind(|(_, ms)| now.now_ms - **ms < within_ms.max(1));
        recent.map_or(0, |(pods, _)| *pods)
    }

    /// Returns how many of the idle terminating pods still count against the maximum.
    fn record_exits<'a>(&mut self, pods: impl Iterator<Item = &'a Pod>, now: &Situation) -> usize {
        let since_ms = |pod: &Pod| self.exits.get(&pod.name).copied().unwrap_or(now.now_ms);
        self.exits = pods.map(|pod| (pod.name.clone(), since_ms(pod))).collect();
        self.exits.values().filter(|since_ms| now.now_ms - **since_ms < EXIT_MS).count()
    }
}

/// Chooses the pods beyond `kept`. Busy ones are among them only above the maximum.
fn surplus(mut serving: Vec<&Pod>, kept: usize, before: &BTreeSet<String>) -> BTreeSet<String> {
    serving.sort_by_key(|it| {
        (it.jobs > 0, !it.has_lost_worker, it.stage, !before.contains(&it.name), it.jobs, it.cost)
    });
    serving.iter().rev().skip(kept).map(|pod| pod.name.clone()).collect()
}

/// Returns by how much the replicas can fall, so that only sealed idle pods leave.
fn removable(now: &Situation, surplus: &BTreeSet<String>, kept: usize) -> usize {
    let may_leave = |pod: &&Pod| {
        pod.is_sealed && pod.jobs == 0 && (pod.role != Role::Serving || surplus.contains(&pod.name))
    };
    let live = now.pods.iter().filter(|pod| pod.role != Role::Terminating);
    let (ready, others): (Vec<&Pod>, Vec<&Pod>) = live.partition(may_leave);
    if others.is_empty() && kept == 0 {
        return now.replicas;
    }
    let missing = now.replicas.checked_sub(ready.len() + others.len());
    let Some(missing) = missing.filter(|_| !now.is_order_unknown) else { return 0 };
    // The pods that do not exist yet, as under a quota, are the first that a lower number cancels.
    let serving = now.pods.iter().filter(|pod| pod.role == Role::Serving).count();
    let awaited = kept.saturating_sub(serving).min(missing);
    if awaited > 0 {
        return missing - awaited;
    }
    let stage = others.iter().map(|pod| pod.stage).min().unwrap_or(Stage::Ready);
    let cost = others.iter().map(|pod| pod.cost).min().unwrap_or(i32::MAX);
    missing + ready.iter().filter(|pod| pod.stage <= stage && pod.cost < cost).count()
}

/// Returns whether a pod that may get jobs could leave before an idle one that gets none.
fn is_misordered(now: &Situation, surplus: &BTreeSet<String>, before: &BTreeSet<String>) -> bool {
    let live = now.pods.iter().filter(|pod| pod.role != Role::Terminating);
    let (open, closed): (Vec<&Pod>, Vec<&Pod>) =
        live.partition(|pod| pod.role == Role::Serving && !surplus.contains(&pod.name));
    let stage = closed.iter().filter(|pod| pod.jobs == 0).map(|pod| pod.stage).max();
    // A pod that gets jobs again has the lowest cost for one more round.
    open.iter().any(|pod| before.contains(&pod.name) || (pod.jobs == 0 && Some(pod.stage) < stage))
}

/// Returns the fewest replicas at which all busy pods stay, and `kept` serving ones.
pub(super) fn fewest_replicas(now: &Situation, kept: usize) -> usize {
    let live = || now.pods.iter().filter(|pod| pod.role != Role::Terminating);
    let serving: Vec<&Pod> = live().filter(|pod| pod.role == Role::Serving).collect();
    if kept > serving.len() {
        return now.replicas.min(live().count() + kept - serving.len());
    }
    let surplus = surplus(serving, kept, &BTreeSet::new());
    let stays =
        |pod: &Pod| pod.jobs > 0 || (pod.role == Role::Serving && !surplus.contains(&pod.name));
    let stage = live().filter(|pod| stays(pod)).map(|pod| pod.stage).min().unwrap_or(Stage::Ready);
    now.replicas.min(live().filter(|pod| stays(pod) || pod.stage > stage).count())
}
