//! Follows one workload from round to round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kube::ResourceExt;
use tokio::task::JoinSet;
use waybill_admin::groups;
use waybill_protocol::internal::pools::{Pool, WorkloadReport};
use waybill_protocol::remoting::DrainList;

use super::activation::Activation;
use super::brokers::ask_all;
use super::claims::Claim;
use super::drains::{Announcement, draining};
use super::heartbeats::Heartbeats;
use super::mistakes::{GroupHistory, Setup};
use super::nodes::LeavingNodes;
use super::plan::{Holder, Policy, Sample, Worker, plan};
use super::pods::{self, ObservedWorkload};
use super::residents::Residents;
use super::scaling::{Facts, Scaling};
use super::symptoms::{self, Absences, LastJobs, Overrides};
use super::{
    RECHECK_MS, RETRY_MS, Round, WorkloadKey, depends_on_nodes, exits, report, rollouts, spend,
};
use crate::admin::AdminError;
use crate::api::{ConsumerGroup, GroupWarning, Reason, Replicas, Workload};
use crate::reconcile::broker_resource::{BrokerResource, BrokerTargets, brokers};
use crate::reconcile::{group_warnings, status};

/// Replaces [`RECHECK_MS`] while a pod that may be busy has no address, or a scaled Deployment
/// rolls out.
const PROVISIONAL_MS: i64 = 2_000;
/// The time that a problem must last to be reported. Brokers restart, and a group and its
/// Deployment are applied one after the other.
const PATIENCE_MS: i64 = 15_000;
/// The time after which pods that cannot be read or written are forgotten.
const FORGET_MS: i64 = 120_000;
const NODES_FORBIDDEN: &str = "spec.workload.protectBusyPods cannot release cordoned nodes: let \
                               the operator list and watch nodes, with the chart's rbac.readNodes";
const TAINTS_FORBIDDEN: &str = "spec.workload.moveOnTaints has no effect: let the operator list \
                                and watch nodes, with the chart's rbac.readNodes";

/// The state of one workload between rounds.
#[derive(Default)]
pub(super) struct Tracker {
    /// The groups that name the workload. A pod is busy if it works for any of them.
    pub(super) groups: Vec<Arc<ConsumerGroup>>,
    /// The time of the last comparison that the budget allowed to write.
    pub(super) served_ms: i64,
    /// The history of each group, by the name of its resource.
    histories: BTreeMap<String, GroupHistory>,
    /// The brokers by the name of their Broker, as of `targets_ms`. Reading them takes a Secret.
    targets: BTreeMap<String, BrokerTargets>,
    targets_ms: i64,
    /// The claim of the groups that name the Deployment from other namespaces.
    pub(super) foreign: Claim,
    /// The busy holders of `groups`, and whether some may be missing.
    own_busy: BTreeSet<Holder>,
    has_gap: bool,
    /// Whether a broker of `groups` did not answer in this round.
    is_broker_away: bool,
    /// The busy holders of all namespaces.
    busy: BTreeSet<Holder>,
    policy: Policy,
    /// The Deployment and its pods, as of `observed_ms`.
    observed: Option<ObservedWorkload>,
    observed_ms: i64,
    /// The clients of this round's sample in those pods.
    residents: Residents,
    heartbeats: Heartbeats,
    /// Whether the pods were read in this round.
    is_fresh: bool,
    /// Whether a draining pod has been marked since.
    has_new_costs: bool,
    /// At most one task, which ends when the pods must be read again.
    watch: JoinSet<()>,
    /// The time at which to compare the pods with `busy`; 0 for as soon as the budget allows.
    due_ms: i64,
    /// The time of each pod's last write, if it failed. A policy may deny all updates of some
    /// pods, so these come last, in turn.
    refused_ms: BTreeMap<String, i64>,
    /// Whether a busy pod cost no more than an idle one in the last comparison.
    is_misranked: bool,
    scaling: Scaling,
    /// Whether a ScaledObject scales the workload, and its bounds if it follows `scaling`.
    has_keda: bool,
    guided: Option<Replicas>,
    activation: Activation,
    last_jobs: LastJobs,
    absences: Absences,
    overrides: Overrides,
    /// The last report to the brokers.
    announcement: Announcement,
    /// The groups whose brokers may have a report.
    announced: Vec<Arc<ConsumerGroup>>,
    /// The time of the last check for mistakes.
    checked_ms: i64,
    /// The problem that the last comparison found.
    pod_problem: Option<String>,
    /// The time since which there has been a problem.
    failing_since_ms: Option<i64>,
}

impl Tracker {
    /// Returns whether any of the groups asks to keep node autoscalers from busy pods.
    fn is_protected(&self) -> bool {
        self.asks_for_protection() || self.foreign.is_protected
    }

    /// Returns what `groups` need: nothing if the Deployment has not admitted them.
    pub(super) fn claim(&self) -> Claim {
        if self.observed.is_none() {
            return Claim { has_gap: self.served_ms == 0, ..Claim::default() };
        }
        let is_protected = self.asks_for_protection();
        Claim {
            busy: self.own_busy.clone(),
            has_gap: self.has_gap,
            is_broker_away: self.is_broker_away,
            is_protected,
            has_groups: !self.groups.is_empty(),
        }
    }

    fn workloads(&self) -> impl Iterator<Item = &Workload> {
        self.groups.iter().filter_map(|group| group.spec.workload.as_ref())
    }

    fn asks_for_protection(&self) -> bool {
        self.workloads().any(|workload| workload.protect_busy_pods)
    }

    fn decides_replicas(&self) -> bool {
        self.guided.is_some() || self.workloads().any(|workload| workload.replicas.is_some())
    }

    fn needs_nodes(&self) -> bool {
        self.workloads().any(depends_on_nodes) || self.foreign.is_protected || self.guided.is_some()
    }

    /// Returns whether a group names the workload, or its pods may still have marks.
    pub(super) fn is_needed(&self, now_ms: i64) -> bool {
        let is_retrying = self.failing_since_ms.is_some_and(|since| now_ms - since < FORGET_MS);
        !self.groups.is_empty() || self.due_ms == 0 || is_retrying
    }

    pub(super) async fn update(&mut self, key: &WorkloadKey, round: &Round<'_>) {
        let (context, now_ms) = (&round.kind.context, round.kind.context.clock.now_ms());
        let scalers = round.scalers.get(&key.namespace);
        let has_keda = scalers.is_some_and(|it| it.scaled_object(&key.name).is_some());
        let guided = scalers.and_then(|it| it.guided(&key.name, &self.groups));
        if (has_keda, guided) != (self.has_keda, self.guided) {
            (self.has_keda, self.guided, self.due_ms) = (has_keda, guided, 0);
        }
        // Without the nodes, a new operator would undo the work of the previous one.
        if self.needs_nodes() && round.nodes.is_loading {
            return;
        }
        let sample = self.sample(round, now_ms).await;
        (self.own_busy, self.has_gap) = (sample.busy(&self.own_busy), sample.gap.is_some());
        let busy = &self.own_busy | &self.foreign.busy;
        if let Some(ObservedWorkload { workers, .. }) = &self.observed {
            self.residents = Residents::of(workers, &sample);
            self.heartbeats.refresh(workers, &self.residents, &context.client, now_ms).await;
        }
        let policy = self.current_policy(round);
        if self.watch.try_join_next().is_some() || busy != self.busy || policy != self.policy {
            (self.busy, self.policy, self.due_ms) = (busy, policy, 0);
        }
        self.is_fresh = false;
        if self.facts(key, &sample, round).is_some_and(|facts| self.scaling.is_due(&facts)) {
            self.due_ms = 0;
        }
        let may_write = round.writes.load(Ordering::Relaxed) > 0;
        if now_ms >= self.due_ms && may_write && spend(&round.lists) {
            self.pod_problem = self.compare(key, &sample, round, now_ms).await.err();
            if self.pod_problem.is_some() {
                self.due_ms = self.due_ms.min(now_ms + RETRY_MS);
                self.observed.take_if(|_| now_ms - self.observed_ms >= FORGET_MS);
            }
        }
        self.scale(key, &sample, round).await;
        self.withdraw_reports(round).await;
        self.announce(round).await;
        self.keep_keda_active(key, round).await;
        let refusal = self.announcement.problem();
        if now_ms - self.checked_ms >= RETRY_MS && !self.has_gap {
            let facts = self.facts(key, &sample, round);
            let mut more = facts.map(|facts| facts.warnings(&round.nodes)).unwrap_or_default();
            more.extend(refusal.clone().map(|refusal| GroupWarning::new("DrainRefused", refusal)));
            more.extend(self.examine_pods(key, round).await);
            more.extend(self.give_keys_to_keda(key, round).await);
            self.check(key, round, &more, now_ms).await;
        }
        // A group that asks for nothing but costs is healthy without drains.
        let refusal = refusal.filter(|_| self.needs_nodes());
        let mut problem =
            self.pod_problem.clone().or(sample.gap).or(self.scaling.problem()).or(refusal);
        if round.nodes.is_forbidden {
            if self.policy.is_protected {
                problem.get_or_insert_with(|| NODES_FORBIDDEN.to_owned());
            } else if self.workloads().any(|workload| !workload.move_on_taints.is_empty()) {
                problem.get_or_insert_with(|| TAINTS_FORBIDDEN.to_owned());
            }
        }
        self.failing_since_ms = problem.as_ref().map(|_| self.failing_since_ms.unwrap_or(now_ms));
        if self.failing_since_ms.is_none_or(|since| now_ms - since >= PATIENCE_MS) {
            for group in &self.groups {
                report(group, problem.as_deref(), context).await;
            }
        }
    }

    /// Returns the nodes that this workload leaves, even if it has no pod there.
    fn leaving_nodes(&self, round: &Round<'_>) -> LeavingNodes {
        let move_on: Vec<_> = self.workloads().flat_map(|it| &it.move_on_taints).collect();
        round.nodes.leaving(self.is_protected(), &move_on)
    }

    fn current_policy(&self, round: &Round<'_>) -> Policy {
        let workers = self.observed.as_ref().map_or(&[][..], |observed| &observed.workers);
        let mut nodes = self.leaving_nodes(round);
        nodes.retain(|name, _| workers.iter().any(|worker| worker.node == *name));
        // A node that only the control plane has lost keeps working.
        let missing = workers.iter().filter(|worker| !self.residents.load(worker).is_connected);
        let lost =
            missing.filter(|it| round.nodes.has_failed(&it.node) || self.heartbeats.is_silent(it));
        Policy {
            is_complete: !self.has_gap && !self.foreign.has_gap,
            is_protected: self.is_protected(),
            nodes,
            lost: lost.map(|worker| worker.name.clone()).collect(),
            surplus: self.scaling.surplus(),
        }
    }

    fn facts<'a>(
        &'a self,
        key: &'a WorkloadKey,
        sample: &'a Sample,
        round: &'a Round<'_>,
    ) -> Option<Facts<'a>> {
        let observed = self.observed.as_ref()?;
        Some(Facts {
            now_ms: round.kind.context.clock.now_ms(),
            key,
            groups: &self.groups,
            is_shared: self.foreign.has_groups,
            scalers: round.scalers.get(&key.namespace).map(|scalers| &**scalers),
            guided: self.guided,
            observed,
            is_fresh: self.is_fresh,
            has_new_costs: self.has_new_costs,
            sample,
            residents: &self.residents,
            absences: &self.absences,
            policy: &self.policy,
            announced: &self.announcement,
        })
    }

    /// Sets the replicas, and chooses the pods that are to leave next.
    async fn scale(&mut self, key: &WorkloadKey, sample: &Sample, round: &Round<'_>) {
        // Outdated pods could let one get a job that the ReplicaSet is about to delete.
        if self.due_ms == 0 && !self.is_fresh {
            return;
        }
        let mut scaling = std::mem::take(&mut self.scaling);
        let Some(facts) = self.facts(key, sample, round) else { return };
        let has_changed = scaling.apply(&facts, &round.kind.context).await;
        if has_changed || scaling.surplus() != self.policy.surplus {
            (self.policy.surplus, self.due_ms) = (scaling.surplus(), 0);
        }
        self.scaling = scaling;
    }

    /// Asks all brokers of all groups for their clients.
    async fn sample(&mut self, round: &Round<'_>, now_ms: i64) -> Sample {
        if now_ms - self.targets_ms >= RETRY_MS {
            (self.targets, self.targets_ms) = (BTreeMap::new(), now_ms);
        }
        self.histories.retain(|name, _| self.groups.iter().any(|it| it.name_any() == *name));
        let (mut sample, is_scaled) = (Sample::default(), self.decides_replicas());
        self.is_broker_away = false;
        for group in &self.groups {
            let broker = &group.broker_ref().name;
            if !self.targets.contains_key(broker)
                && let Ok(Some(targets)) = brokers(&**group, round.kind).await
            {
                self.targets.insert(broker.clone(), targets);
            }
            let Some(targets) = self.targets.get(broker) else {
                sample.gap = Some(format!("the Broker {broker} cannot be found"));
                continue;
            };
            let request = groups::workers(group.name_on_brokers(), is_scaled);
            let mut views = Vec::new();
            for (address, answer) in ask_all(targets, &request, &round.kind.context).await {
                match answer {
                    Ok(view) => views.extend(view),
                    Err(error) => {
                        self.is_broker_away |= matches!(error, AdminError::Unreachable(_));
                        sample.gap = Some(format!("cannot ask {address} for its jobs: {error}"));
                    }
                }
            }
            let (details, backlogs): (Vec<_>, Vec<_>) = views.into_iter().unzip();
            if is_scaled {
                sample.add_backlogs(backlogs);
            }
            let reported = group.status.as_ref().map_or(&[][..], |status| &status.warnings);
            let resume = || GroupHistory::resume(reported, now_ms);
            self.histories.entry(group.name_any()).or_insert_with(resume).record(&details, now_ms);
            details.into_iter().for_each(|detail| sample.add(detail));
        }
        // An idle pod that is unknown so far may run on a leaving node.
        if !self.leaving_nodes(round).is_empty() {
            self.due_ms = self.due_ms.min(self.served_ms + RETRY_MS);
        }
        sample
    }

    /// Reads the pods, and annotates as many of those that changed as the budget allows.
    async fn compare(
        &mut self,
        key: &WorkloadKey,
        sample: &Sample,
        round: &Round<'_>,
        now_ms: i64,
    ) -> Result<(), String> {
        let (context, waiting_since_ms) = (&round.kind.context, self.served_ms);
        (self.due_ms, self.served_ms) = (now_ms + RECHECK_MS, now_ms);
        if !context.scope.has(&key.namespace) {
            return Err(format!("the operator does not watch the namespace {}", key.namespace));
        }
        let observed = pods::list(&context.client, key).await?;
        self.residents = Residents::of(&observed.workers, sample);
        (self.observed, self.observed_ms) = (Some(observed), now_ms);
        (self.policy, self.is_fresh) = (self.current_policy(round), true);
        let Some(observed) = &self.observed else { return Ok(()) };
        // A workload at rest needs no connection, unless KEDA may wake it.
        let is_draining = observed.workers.iter().any(|it| it.is_draining(&self.policy.nodes));
        let is_awake = observed.scale.replicas + observed.workers.len() > 0;
        if (self.decides_replicas() && is_awake) || self.has_keda {
            self.watch = JoinSet::new();
            self.watch.spawn(observed.next_change(&context.client, &key.namespace, true));
            // No pod changes when the Deployment's status does.
            if observed.scale.is_rolling {
                self.due_ms = now_ms + PROVISIONAL_MS;
            }
        } else if self.watch.is_empty() && (is_draining || !self.busy.is_empty()) {
            self.watch.spawn(observed.next_change(&context.client, &key.namespace, false));
        }
        let mut plan = plan(&observed.workers, &self.busy, &self.policy);
        self.is_misranked = plan.is_misranked;
        self.has_new_costs = plan.changes.iter().any(|(pod, _)| self.policy.drains(pod));
        if plan.is_provisional {
            self.due_ms = now_ms + PROVISIONAL_MS;
        }
        self.refused_ms.retain(|name, _| observed.workers.iter().any(|pod| pod.name == *name));
        plan.changes.sort_by_key(|(pod, _)| self.refused_ms.get(&pod.name).copied());
        for (written, (pod, edits)) in plan.changes.iter().enumerate() {
            if !spend(&round.writes) {
                self.due_ms = 0;
                if written == 0 {
                    self.served_ms = waiting_since_ms;
                }
                break;
            }
            let was_refused = self.refused_ms.remove(&pod.name).is_some();
            match pods::annotate(&context.client, &key.namespace, pod, edits).await {
                Ok(true) => {}
                Ok(false) => self.due_ms = 0,
                Err(problem) => {
                    self.refused_ms.insert(pod.name.clone(), now_ms);
                    if !was_refused {
                        self.due_ms = 0;
                    }
                    return Err(problem);
                }
            }
        }
        // The clients of another namespace are not for these groups to see.
        match plan.stranger.and(self.own_busy.first()).map(|holder| holder.id.as_str()) {
            Some("") => Err("brokers do not know which remoting consumer has a job".to_owned()),
            Some(client) => Err(format!(
                "no pod of the Deployment {} matches a consumer that has jobs, such as {client:?}",
                key.name
            )),
            None => Ok(()),
        }
    }

    /// Clears the reports of groups that no longer name the workload. If that fails, they lapse.
    async fn withdraw_reports(&mut self, round: &Round<'_>) {
        for group in std::mem::take(&mut self.announced) {
            if self.groups.iter().any(|it| it.metadata.name == group.metadata.name) {
                self.announced.push(group);
            } else if let Ok(Some(targets)) = brokers(&*group, round.kind).await {
                let context = &round.kind.context;
                Announcement::default().send(group.name_on_brokers(), &targets, context).await;
            }
        }
    }

    /// Reports the pods again and again, as brokers do not store them.
    async fn announce(&mut self, round: &Round<'_>) {
        let (context, now_ms) = (&round.kind.context, round.kind.context.clock.now_ms());
        let Some(ObservedWorkload { workers: pods, .. }) = &self.observed else {
            self.announcement = Announcement::default();
            return;
        };
        let workers = draining(pods, &self.residents, &self.policy, now_ms);
        let is_scaled = self.decides_replicas();
        // The response tells of short jobs, which keep the last pod.
        let is_urgent = !workers.is_empty() || (is_scaled && !pods.is_empty());
        let (aliases, target) = (self.residents.aliases.clone(), self.scaling.target.clone());
        let report = WorkloadReport {
            drains: DrainList { group: String::new(), workers },
            exits: exits::latest(pods.iter().flat_map(|pod| &pod.symptoms.exits)),
            pool: Some(Pool {
                is_pending: !self.scaling.knows_scalers,
                is_scaled,
                aliases,
                target,
            }),
        };
        let last = &self.announcement;
        let is_known = report == last.report && !last.is_incomplete && !self.has_gap;
        if is_known && !is_urgent && now_ms - last.sent_ms < RETRY_MS {
            return;
        }
        let mut announcement = Announcement { report, sent_ms: now_ms, ..Announcement::default() };
        for group in self.groups.iter().filter(|group| !has_name_conflict(group)) {
            match self.targets.get(&group.broker_ref().name) {
                Some(targets) => announcement.send(group.name_on_brokers(), targets, context).await,
                None => announcement.is_incomplete = true,
            }
        }
        (self.announcement, self.announced) = (announcement, self.groups.clone());
    }

    /// Rolls out outdated pods, and returns the warnings about those that do not start or end.
    async fn examine_pods(&mut self, key: &WorkloadKey, round: &Round<'_>) -> Vec<GroupWarning> {
        let (Some(observed), context) = (&self.observed, &round.kind.context) else {
            return Vec::new();
        };
        let (residents, pods) = (&self.residents, &observed.workers);
        let has_other_jobs = !self.foreign.busy.is_empty();
        let now_ms = context.clock.now_ms();
        self.last_jobs.record(pods, |pod| has_other_jobs || residents.load(pod).jobs > 0, now_ms);
        let mut warnings = symptoms::warnings(observed, &self.last_jobs, self.observed_ms);
        let (heartbeats, is_scaled) = (&self.heartbeats, self.decides_replicas());
        let is_absent = |pod: &Worker| {
            let load = residents.load(pod);
            is_scaled && heartbeats.has_had_worker(pod) && !load.is_connected && load.jobs == 0
        };
        warnings.extend(self.absences.check(pods, is_absent, now_ms));
        // The workers of several groups may share one concurrency, and each state all of it.
        if self.groups.len() == 1 {
            warnings.extend(self.overrides.check(pods, residents, now_ms));
        }
        match rollouts::start_if_outdated(key, &self.groups, observed, context).await {
            Ok(true) => self.due_ms = 0,
            Ok(false) => {}
            Err(problem) => warnings.push(GroupWarning::new("WorkersOutdated", problem)),
        }
        warnings
    }

    async fn keep_keda_active(&mut self, key: &WorkloadKey, round: &Round<'_>) {
        let (context, now_ms) = (&round.kind.context, round.kind.context.clock.now_ms());
        self.activation.record(self.is_broker_away || self.foreign.is_broker_away, now_ms);
        if let (Some(observed), Some(scalers)) = (&self.observed, round.scalers.get(&key.namespace))
        {
            let has_workers = observed.scale.replicas > 0 && !self.groups.is_empty();
            self.activation.apply(key, scalers, has_workers, &context.client, now_ms).await;
        }
    }

    /// Adds the variables that a trigger asks for to the pod template, or returns the obstacle.
    async fn give_keys_to_keda(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
    ) -> Option<GroupWarning> {
        let scalers = &round.scalers.get(&key.namespace)?.all;
        let request = scalers.iter().find(|it| it.deployment == key.name)?.keys.as_ref()?;
        let template = &self.observed.as_ref()?.template.pod;
        let result = request.fulfil(key, &self.groups, template, &round.kind.context.client).await;
        if result == Ok(true) {
            self.due_ms = 0;
        }
        let message = format!("KEDA cannot get the keys of the workers: {}", result.err()?);
        Some(GroupWarning::new("ScalerWithoutKeys", message))
    }

    /// Updates the warnings of the groups.
    async fn check(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
        more: &[GroupWarning],
        now_ms: i64,
    ) {
        let is_lost = self.failing_since_ms.is_some_and(|since| now_ms - since >= PATIENCE_MS);
        let scalers = round.scalers.get(&key.namespace);
        for group in &self.groups {
            let mut warnings =
                match (&self.observed, scalers, self.histories.get(&group.name_any())) {
                    (Some(workload), Some(scalers), Some(history)) => {
                        let setup = Setup {
                            group: group.name_on_brokers(),
                            history,
                            resource: group,
                            groups: &self.groups,
                            key,
                            workload,
                            scalers,
                            nodes: &self.policy.nodes,
                            is_misranked: self.is_misranked,
                        };
                        setup.warnings()
                    }
                    _ if is_lost => {
                        let warn = |problem| GroupWarning::new("WorkloadProblem", problem);
                        self.pod_problem.iter().cloned().map(warn).collect()
                    }
                    _ => continue,
                };
            warnings.extend_from_slice(more);
            self.checked_ms = now_ms;
            group_warnings::report(group, &warnings, round.kind).await;
        }
    }
}

/// Returns whether the group on the brokers belongs to another resource.
pub(super) fn has_name_conflict(group: &ConsumerGroup) -> bool {
    let ready = group.status.as_ref().and_then(|it| status::ready(&it.applied.conditions));
    ready.is_some_and(|ready| ready.reason == Reason::NameConflict)
}
