//! Turns the findings of one round into the inputs of the rule, and into warnings; pure.

use std::sync::Arc;

use super::super::WorkloadKey;
use super::super::drains::Announcement;
use super::super::nodes::Nodes;
use super::super::plan::{Policy, Sample, Stage, Worker};
use super::super::pods::{GROUP_NAMESPACE, ObservedWorkload};
use super::super::residents::Residents;
use super::super::scalers::Scalers;
use super::super::strategy::MaxUnavailable;
use super::super::symptoms::Absences;
use super::super::tracker::has_name_conflict;
use super::rollout::set_aside_new_pods;
use super::rule::{Bounds, Pod, Role, Situation};
use crate::api::{ConsumerGroup, Duration, GroupWarning, QUEUE_LABEL, Replicas};

/// A job whose pod ends within this time gets its next pod already.
const HEAD_START_MS: i64 = 30_000;
/// The longest time for which a scale-down waits for a pod to start.
const START_MS: i64 = 120_000;
/// Maximum workers named in a warning.
const NAMED_MAX: usize = 3;

/// The findings of one round.
pub(in super::super) struct Facts<'a> {
    pub(in super::super) now_ms: i64,
    pub(in super::super) key: &'a WorkloadKey,
    pub(in super::super) groups: &'a [Arc<ConsumerGroup>],
    /// Whether groups of another namespace name the Deployment too.
    pub(in super::super) is_shared: bool,
    pub(in super::super) scalers: Option<&'a Scalers>,
    /// The result of [`Scalers::guided`].
    pub(in super::super) guided: Option<Replicas>,
    pub(in super::super) is_paused: bool,
    /// Whether no pod has worked with the Deployment's template yet.
    pub(in super::super) is_on_trial: bool,
    pub(in super::super) observed: &'a ObservedWorkload,
    /// Whether `observed` was read after `sample`.
    pub(in super::super) is_fresh: bool,
    /// Whether a draining pod has been marked since.
    pub(in super::super) has_new_costs: bool,
    pub(in super::super) sample: &'a Sample,
    pub(in super::super) residents: &'a Residents,
    pub(in super::super) absences: &'a Absences,
    pub(in super::super) policy: &'a Policy,
    /// The last report to the brokers before `sample`.
    pub(in super::super) announced: &'a Announcement,
}

impl Facts<'_> {
    /// Returns the settings of a group or of KEDA. An error is the reason not to apply them.
    pub(super) fn settings(&self) -> Result<Option<Replicas>, String> {
        // The pods may be from before the groups asked for replicas, which take a Deployment.
        if self.is_paused || !self.observed.has_deployment {
            return Ok(None);
        }
        let WorkloadKey { name, home, .. } = self.key;
        let mut all = self.groups.iter().filter_map(|it| it.spec.workload.as_ref()?.replicas);
        let Some(settings) = all.next().or(self.guided) else { return Ok(None) };
        // The right to write a group must not be a right to stop any Deployment.
        if !self.observed.template.has_sidecar && !self.observed.scale.names_home {
            return Err(format!(
                "the Deployment {name} is not marked as workers: give its pods the label \
                 {QUEUE_LABEL}, or itself the annotation {GROUP_NAMESPACE}: {home}"
            ));
        }
        let scalers = self.scalers.filter(|scalers| scalers.is_known);
        let scalers = scalers.ok_or("the autoscalers of the namespace cannot be read")?;
        if let Some(other) = scalers.all.iter().find(|scaler| scaler.deployment == *name)
            && self.guided.is_none()
        {
            let other = &other.name;
            return Err(format!("the autoscaler {other} scales the Deployment {name}: remove one"));
        }
        if all.any(|other| other != settings) {
            return Err(format!("another group has other bounds for {name}: set them in one only"));
        }
        if self.is_shared {
            return Err(format!(
                "a group of another namespace names {name} too: scale it with KEDA"
            ));
        }
        if self.groups.iter().any(|group| has_name_conflict(group)) {
            return Err(format!("a group that names {name} has a NameConflict: delete that group"));
        }
        self.sample.uncountable.map_or(Ok(Some(settings)), |why| Err(why.to_owned()))
    }

    pub(super) fn bounds(&self, settings: Replicas, stated_slots: Option<u64>) -> Bounds {
        let of_groups = self.groups.iter().filter_map(|group| group.concurrency()).map(u64::from);
        let of_template = self.observed.template.concurrency.map(|slots| slots as u64);
        Bounds {
            min: usize::try_from(settings.min).unwrap_or(0),
            max: usize::try_from(settings.max).unwrap_or(0),
            idle_ms: i64::try_from(settings.idle().as_millis()).unwrap_or(i64::MAX),
            delay_ms: settings.scale_up_delay.map_or(0, Duration::millis),
            slots: of_groups.chain(of_template).min().or(stated_slots).unwrap_or(1),
            has_hpa: self.guided.is_some(),
        }
    }

    pub(super) fn situation(&self, has_progressed: bool) -> Situation {
        let workers = &self.observed.workers;
        let is_ending = |worker: &&Worker| {
            let deadline_ms = worker.deadline_ms(&self.policy.nodes);
            self.policy.lost.contains(&worker.name)
                || deadline_ms.is_some_and(|ms| ms - self.now_ms <= HEAD_START_MS)
        };
        let moving = workers.iter().filter(is_ending).map(|it| self.residents.load(it).jobs);
        let strays = self.residents.strays_needing_pods(workers);
        let mut waiting = self.sample.waiting;
        waiting.startable = moving.chain([strays]).fold(waiting.startable, u64::saturating_add);
        // KEDA only carries out a number of replicas.
        let is_own = self.guided.is_none();
        let mut cramped = self.observed.staying_pods().filter(|pod| is_own && !pod.is_outdated);
        let cramped = cramped.find(|pod| pod.symptoms.lacks_resources(self.now_ms));
        let mut situation = Situation {
            now_ms: self.now_ms,
            replicas: self.observed.scale.replicas,
            pods: self.observed.own_pods().filter_map(|worker| self.pod(worker)).collect(),
            waiting,
            has_progressed,
            is_complete: self.policy.is_complete,
            is_on_trial: is_own && self.is_on_trial,
            cramped_pod: cramped.map(|pod| pod.name.clone()),
            pods_set_aside: 0,
            max_unavailable: MaxUnavailable::default(),
            is_order_unknown: self.has_new_costs,
            has_starting_pod: self.observed.own_pods().any(|worker| self.is_starting(worker)),
        };
        if self.observed.scale.is_rolling {
            let set_aside = if is_own { set_aside_new_pods(&mut situation.pods) } else { None };
            situation.pods_set_aside = set_aside.unwrap_or(0);
            situation.max_unavailable = self.observed.scale.max_unavailable;
            situation.is_order_unknown |= set_aside.is_none();
        }
        situation
    }

    fn is_starting(&self, worker: &Worker) -> bool {
        let load = self.residents.load(worker);
        let has_started = load.jobs > 0 || (load.is_connected && worker.stage == Stage::Ready);
        let is_young = worker.start_ms.is_some_and(|ms| self.now_ms - ms < START_MS);
        is_young
            && !has_started
            && !worker.is_terminating()
            && !self.policy.lost.contains(&worker.name)
    }

    /// Returns `None` for a deleted pod on a lost node, which stays as long as that node.
    fn pod(&self, worker: &Worker) -> Option<Pod> {
        let name = &worker.name;
        let role = match (self.policy.lost.contains(name), worker.is_terminating()) {
            (true, true) => return None,
            (true, false) => Role::Lost,
            (false, true) => Role::Terminating,
            _ if worker.is_draining(&self.policy.nodes) => Role::Leaving,
            _ => Role::Serving,
        };
        let listed = &self.announced.report.drains.workers;
        let is_drained = listed.contains_key(name)
            && self.announced.is_accepted()
            && self.sample.fewest_drains >= Some(listed.len());
        // A pod without a known client may be the home of an unknown one.
        let is_counted = self.residents.stray_jobs == 0
            || self.residents.pods.contains_key(name)
            || worker.stage == Stage::Unscheduled;
        let load = self.residents.load(worker);
        Some(Pod {
            name: name.clone(),
            role,
            stage: worker.stage,
            cost: worker.marks.cost(),
            jobs: load.jobs,
            is_outdated: worker.is_outdated,
            is_connected: load.is_connected,
            has_lost_worker: !load.is_connected && self.absences.is_lasting(worker, self.now_ms),
            is_sealed: is_drained && is_counted,
        })
    }

    /// Returns the reasons why scaling works less well than it could.
    pub(in super::super) fn warnings(&self, nodes: &Nodes) -> Vec<GroupWarning> {
        let mut warnings = Vec::from_iter(self.unready_busy_pod());
        warnings.extend(self.unprotected_workers());
        if !matches!(self.settings(), Ok(Some(_))) {
            warnings.extend(self.exceeded_maximum());
            return warnings;
        }
        if let Some(address) = &self.announced.old_broker {
            let message = format!("{address} is too old to fill busy pods first: upgrade it");
            warnings.push(GroupWarning::new("BrokerTooOld", message));
        }
        if nodes.is_forbidden {
            let message = "a pod on a lost node is replaced only once Kubernetes evicts it: let \
                           the operator list and watch nodes, with the chart's rbac.readNodes";
            warnings.push(GroupWarning::new("NodesUnreadable", message));
        }
        warnings
    }

    /// Returns the pods that have jobs, the terminating ones too.
    pub(super) fn busy_pods(&self) -> impl Iterator<Item = &Worker> {
        self.observed.own_pods().filter(|worker| self.residents.load(worker).jobs > 0)
    }

    fn exceeded_maximum(&self) -> Option<GroupWarning> {
        let scaler = self.scalers?.scaled_object(&self.key.name)?;
        self.busy_pods().nth(usize::try_from(scaler.bounds?.max).ok()?)?;
        let message = format!(
            "more pods have jobs than the ScaledObject {} allows, because it does not count \
             terminating pods: set spec.workload.concurrency, or spec.limits.maxLeases",
            scaler.name
        );
        Some(GroupWarning::new("MaximumExceeded", message))
    }

    /// A group that asks only for costs may well have consumers elsewhere.
    fn unprotected_workers(&self) -> Option<GroupWarning> {
        let is_pool =
            self.observed.has_deployment && self.groups.iter().any(|group| group.is_pool());
        let hosts = &self.residents.busy_strays;
        if !is_pool || hosts.is_empty() {
            return None;
        }
        let named: Vec<_> = hosts.iter().take(NAMED_MAX).map(|it| format!("{it:.100}")).collect();
        let message = format!(
            "jobs run outside the Deployment {}, where a scale-down may remove busy pods first, \
             on {}{}: if those pods are meant to run them, give them the labels of its selector",
            self.key.name,
            named.join(", "),
            if hosts.len() > NAMED_MAX { " and others" } else { "" }
        );
        Some(GroupWarning::new("WorkersUnprotected", message))
    }

    fn unready_busy_pod(&self) -> Option<GroupWarning> {
        let live = || self.observed.own_pods().filter(|it| !it.is_terminating());
        let jobs = |worker: &Worker| self.residents.load(worker).jobs;
        live().find(|it| it.stage == Stage::Ready && jobs(it) == 0)?;
        let mut unready = live().filter(|pod| !pod.symptoms.awaits_worker);
        let busy = unready.find(|it| it.stage == Stage::Unready && jobs(it) > 0)?;
        let message = format!(
            "idle pods cannot leave first, because the busy pod {} is not ready: let its \
             readiness probe pass during a job, for example with a further thread",
            busy.name
        );
        Some(GroupWarning::new("BusyPodUnready", message))
    }
}
