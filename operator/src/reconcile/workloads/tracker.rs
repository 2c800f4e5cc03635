//! Follows one workload from round to round.

mod reports;
mod statuses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use kube::ResourceExt;
use tokio::task::JoinSet;

use super::activation::Activation;
use super::availability::Availability;
use super::claims::Claim;
use super::drains::Announcement;
use super::heartbeats::Heartbeats;
use super::mistakes::GroupHistory;
use super::nodes::LeavingNodes;
use super::orphans::WorkloadView;
use super::plan::{Holder, Policy, Sample, Worker, plan};
use super::pods::{self, ObservedWorkload};
use super::releases::Releases;
use super::residents::Residents;
use super::rollouts::Replacements;
use super::scaling::{Facts, Scaling};
use super::symptoms::{Absences, LastJobs, Overrides};
use super::{RECHECK_MS, RETRY_MS, Round, WorkloadKey, depends_on_nodes, report, spend};
use crate::api::{ConsumerGroup, GroupWarning, Reason, Replicas, Workload};
use crate::reconcile::teams::broker_key;
use crate::reconcile::{BrokerResource, requests_pause, status};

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
    groups: Vec<Arc<ConsumerGroup>>,
    /// Whether it has no pods and nothing to report, so that only a job or a change concerns it.
    is_at_rest: bool,
    /// The time of the last comparison that the budget allowed to write.
    pub(super) served_ms: i64,
    /// The history of each group, by the name of its resource.
    histories: BTreeMap<String, GroupHistory>,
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
    /// The labels that find the pods if there is no Deployment. They outlast the groups, so that
    /// the marks can be removed.
    labels: BTreeSet<String>,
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
    /// Absent until a Deployment has been read.
    releases: Option<Releases>,
    availability: Availability,
    replacements: Replacements,
    /// A pod that has worked for a job queue outside `groups`, and that queue.
    other_queue: Option<(String, String)>,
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
    pub(super) fn set_groups(&mut self, mut groups: Vec<Arc<ConsumerGroup>>) {
        groups.sort_by(|one, other| one.metadata.name.cmp(&other.metadata.name));
        let is_same = |(old, new): (&Arc<ConsumerGroup>, &Arc<ConsumerGroup>)| {
            old.metadata.resource_version == new.metadata.resource_version
        };
        self.is_at_rest &=
            groups.len() == self.groups.len() && self.groups.iter().zip(&groups).all(is_same);
        self.groups = groups;
    }

    /// Takes note of the Deployment's newest resource version.
    pub(super) fn note_deployment(&mut self, version: &str) {
        let known = self.observed.as_ref().and_then(|observed| observed.scale.version.as_deref());
        if known != Some(version) {
            self.due_ms = 0;
        }
    }

    /// Returns whether the operator must leave the Deployment and its autoscaler alone. It still
    /// marks and drains pods, which only protects their jobs.
    fn is_paused(&self) -> bool {
        self.groups.iter().any(|group| requests_pause(&**group))
    }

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

    /// Returns what decides whether a marked pod of the namespace still needs its marks.
    fn view(&self, key: &WorkloadKey) -> WorkloadView {
        let workers = self.observed.iter().flat_map(|observed| &observed.workers);
        // Groups that the Deployment has not admitted must hold up nothing in its namespace.
        let is_admitted = self.observed.is_some() || key.home == key.namespace;
        WorkloadView {
            pods: workers.map(|worker| worker.name.clone()).collect(),
            busy: self.own_busy.clone(),
            is_complete: self.served_ms != 0 && !(self.has_gap && is_admitted),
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
        if !self.is_at_rest || self.is_woken(round).await {
            // Boxed, because every workload at rest would otherwise hold the memory for it.
            self.follow(key, round).boxed().await;
        }
    }

    async fn is_woken(&self, round: &Round<'_>) -> bool {
        if self.due_ms == 0 || (round.now_ms() >= self.due_ms && spend(&round.rechecks)) {
            return true;
        }
        for group in &self.groups {
            if let Some(survey) = round.survey(group)
                && survey.has_jobs(group, round.kind).await
            {
                return true;
            }
        }
        false
    }

    async fn follow(&mut self, key: &WorkloadKey, round: &Round<'_>) {
        let (context, now_ms) = (&round.kind.context, round.now_ms());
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
        round.marked.set_view(key, self.view(key));
        self.record_releases(now_ms);
        self.scale(key, &sample, round).await;
        self.withdraw_reports(round).await;
        self.announce(round).await;
        self.keep_keda_active(key, round).await;
        let refusal = self.announcement.problem();
        if now_ms - self.checked_ms >= RETRY_MS && !self.has_gap {
            let facts = self.facts(key, &sample, round);
            let mut more = facts.map(|facts| facts.warnings(&round.nodes)).unwrap_or_default();
            more.extend(refusal.clone().map(|refusal| GroupWarning::new("DrainRefused", refusal)));
            more.extend(self.replace_unready_pods(key, round).await);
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
                let problem = round.gate_problems.of(group).or(problem.as_deref());
                report(group, problem, context).await;
            }
        }
        let is_published = self.publish_pool(key, round).await;
        let is_empty = |seen: &ObservedWorkload| seen.scale.replicas + seen.workers.len() == 0;
        // KEDA's scaler takes a pool that is not reported for one without an operator.
        self.is_at_rest = self.observed.as_ref().is_some_and(is_empty)
            && !self.has_keda
            && problem.is_none()
            && is_published
            && self.own_busy.is_empty()
            && self.checked_ms >= self.observed_ms
            && self.scaling.knows_scalers;
    }

    /// Replaces the unready pods with older settings, and returns a warning if that fails.
    async fn replace_unready_pods(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
    ) -> Option<GroupWarning> {
        if self.is_paused() {
            return None;
        }
        let observed = self.observed.as_ref()?;
        let context = &round.kind.context;
        let deletion =
            self.replacements.delete_unready(key, &self.groups, observed, &self.residents, context);
        match deletion.await {
            Ok(true) => self.due_ms = 0,
            Ok(false) => {}
            Err(problem) => return Some(GroupWarning::new("WorkersOutdated", problem)),
        }
        None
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
            is_paused: self.is_paused(),
            is_on_trial: self.releases.as_ref().is_some_and(|past| past.is_on_trial(observed)),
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
        self.histories.retain(|name, _| self.groups.iter().any(|it| it.name_any() == *name));
        let (mut sample, is_scaled) = (Sample::default(), self.decides_replicas());
        self.is_broker_away = false;
        for group in &self.groups {
            let Some(survey) = round.survey(group) else { continue };
            let views = survey.views(group, is_scaled, round.kind).await;
            self.is_broker_away |= views.is_broker_away;
            sample.gap = views.gap.clone().or(sample.gap);
            if is_scaled {
                sample.add_backlogs(views.backlogs.clone());
            }
            let reported = group.status.as_ref().map_or(&[][..], |status| &status.warnings);
            let resume = || GroupHistory::resume(reported, now_ms);
            let history = self.histories.entry(group.name_any()).or_insert_with(resume);
            history.record(&views.details, now_ms);
            views.details.iter().for_each(|detail| sample.add(detail));
        }
        self.add_other_jobs(&mut sample, round).await;
        // An idle pod that is unknown so far may run on a leaving node.
        if !self.leaving_nodes(round).is_empty() {
            self.due_ms = self.due_ms.min(self.served_ms + RETRY_MS);
        }
        sample
    }

    /// Adds the jobs that the pods run for job queues which do not name the workload.
    async fn add_other_jobs(&mut self, sample: &mut Sample, round: &Round<'_>) {
        let Some(observed) = self.observed.as_ref().filter(|seen| !seen.workers.is_empty()) else {
            return;
        };
        let brokers: BTreeSet<_> = self.groups.iter().map(|group| broker_key(&**group)).collect();
        for broker in &brokers {
            let Some(survey) = round.surveys.get(broker) else { continue };
            let by_host = survey.clients_by_host(round.kind).await;
            for pod in &observed.workers {
                for other in by_host.get(&pod.name).into_iter().flatten() {
                    let is_own =
                        self.groups.iter().any(|group| group.name_on_brokers() == other.queue);
                    if is_own || !pod.is_home_of(&other.client) {
                        continue;
                    }
                    sample.add_jobs(&other.id, &other.client, other.now_ms);
                    self.other_queue.get_or_insert_with(|| (pod.name.clone(), other.queue.clone()));
                }
            }
        }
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
        // Only a Deployment can be scaled, and only a job queue's pods must have its label.
        if self.decides_replicas() || self.groups.iter().any(|group| !group.spec.job_queue) {
            self.labels.clear();
        } else if !self.groups.is_empty() {
            self.labels = self.groups.iter().map(|group| group.name_any()).collect();
        }
        let mut observed = pods::list(&context.client, key, &self.labels).await?;
        if self.workloads().any(|workload| workload.move_on_preemption) {
            observed.workers.iter_mut().for_each(Worker::hasten_preemption);
        }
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
        let marked = observed.workers.iter().filter(|worker| worker.marks.has_any());
        round.marked.set_view(key, self.view(key));
        round.marked.add(&key.namespace, marked.chain(plan.changes.iter().map(|(pod, _)| *pod)));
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
}

/// Returns whether the group on the brokers belongs to another resource.
pub(super) fn has_name_conflict(group: &ConsumerGroup) -> bool {
    let ready = group.status.as_ref().and_then(|it| status::ready(&it.applied.conditions));
    ready.is_some_and(|ready| ready.reason == Reason::NameConflict)
}
