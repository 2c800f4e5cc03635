//! Follows one workload from round to round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kube::ResourceExt;
use tokio::task::JoinSet;
use waybill_admin::views;
use waybill_protocol::remoting::DrainList;

use super::brokers::ask_all;
use super::claims::Claim;
use super::drains::{Announcement, draining};
use super::mistakes::{GroupHistory, Setup};
use super::nodes::LeavingNodes;
use super::plan::{Holder, Policy, Sample, plan};
use super::pods::{self, ObservedWorkload};
use super::{RECHECK_MS, RETRY_MS, Round, WorkloadKey, report, spend};
use crate::api::{ConsumerGroup, GroupWarning, Reason};
use crate::reconcile::broker_resource::{BrokerResource, BrokerTargets, brokers};
use crate::reconcile::{group_warnings, status};

/// Replaces [`RECHECK_MS`] while a pod that may be busy has no address.
const PROVISIONAL_MS: i64 = 2_000;
/// The time that a problem must last to be reported. Brokers restart, and a group and its
/// Deployment are applied one after the other.
const PATIENCE_MS: i64 = 15_000;
/// The time after which pods that cannot be read or written are forgotten.
const FORGET_MS: i64 = 120_000;
const NODES_FORBIDDEN: &str = "spec.workload.protectBusyPods cannot release cordoned nodes: let \
                               the operator list and watch nodes, with the chart's rbac.readNodes";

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
    /// The busy holders of all namespaces.
    busy: BTreeSet<Holder>,
    policy: Policy,
    /// The Deployment and its pods, as of `observed_ms`.
    observed: Option<ObservedWorkload>,
    observed_ms: i64,
    /// At most one task, which ends when a pod is deleted.
    deletion: JoinSet<()>,
    /// The time at which to compare the pods with `busy`; 0 for as soon as the budget allows.
    due_ms: i64,
    /// The time of each pod's last write, if it failed. A policy may deny all updates of some
    /// pods, so these come last, in turn.
    refused_ms: BTreeMap<String, i64>,
    /// Whether a busy pod cost no more than an idle one in the last comparison.
    is_misranked: bool,
    /// Whether all brokers know that no worker drains.
    is_cleared: bool,
    /// The groups whose brokers may have a list of draining workers.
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
        Claim { busy: self.own_busy.clone(), has_gap: self.has_gap, is_protected }
    }

    fn asks_for_protection(&self) -> bool {
        let mut workloads = self.groups.iter().filter_map(|group| group.spec.workload.as_ref());
        workloads.any(|workload| workload.protect_busy_pods)
    }

    /// Returns whether a group names the workload, or its pods may still have marks.
    pub(super) fn is_needed(&self, now_ms: i64) -> bool {
        let is_retrying = self.failing_since_ms.is_some_and(|since| now_ms - since < FORGET_MS);
        !self.groups.is_empty() || self.due_ms == 0 || is_retrying
    }

    pub(super) async fn update(&mut self, key: &WorkloadKey, round: &Round<'_>) {
        let (context, now_ms) = (&round.kind.context, round.kind.context.clock.now_ms());
        // Without the nodes, a new operator would undo the work of the previous one.
        if self.is_protected() && round.nodes.is_loading {
            return;
        }
        let sample = self.sample(round, now_ms).await;
        (self.own_busy, self.has_gap) = (sample.busy(&self.own_busy), sample.gap.is_some());
        let busy = &self.own_busy | &self.foreign.busy;
        let policy = Policy {
            is_complete: !self.has_gap && !self.foreign.has_gap,
            is_protected: self.is_protected(),
            nodes: self.leaving_nodes(round),
        };
        if self.deletion.try_join_next().is_some() || busy != self.busy || policy != self.policy {
            (self.busy, self.policy, self.due_ms) = (busy, policy, 0);
        }
        let may_write = round.writes.load(Ordering::Relaxed) > 0;
        if now_ms >= self.due_ms && may_write && spend(&round.lists) {
            self.pod_problem = self.compare(key, round, now_ms).await.err();
            if self.pod_problem.is_some() {
                self.due_ms = self.due_ms.min(now_ms + RETRY_MS);
                self.observed.take_if(|_| now_ms - self.observed_ms >= FORGET_MS);
            }
        }
        self.withdraw_drains(round).await;
        let refusal = self.announce_drains(&sample, round).await;
        if now_ms - self.checked_ms >= RETRY_MS && !self.has_gap {
            self.check(key, round, refusal.as_deref(), now_ms).await;
        }
        // Only a group that asks for protection depends on drains. Others are healthy without.
        let refusal = refusal.filter(|_| self.policy.is_protected);
        let mut problem = self.pod_problem.clone().or(sample.gap).or(refusal);
        if self.policy.is_protected && round.nodes.is_forbidden {
            problem.get_or_insert_with(|| NODES_FORBIDDEN.to_owned());
        }
        self.failing_since_ms = problem.as_ref().map(|_| self.failing_since_ms.unwrap_or(now_ms));
        if self.failing_since_ms.is_none_or(|since| now_ms - since >= PATIENCE_MS) {
            for group in &self.groups {
                report(group, problem.as_deref(), context).await;
            }
        }
    }

    /// Returns the leaving nodes that concern this workload.
    fn leaving_nodes(&self, round: &Round<'_>) -> LeavingNodes {
        let observed = self.observed.iter().filter(|_| self.is_protected());
        let workers = observed.flat_map(|observed| &observed.workers);
        let nodes = workers.filter_map(|worker| round.nodes.leaving.get_key_value(&worker.node));
        nodes.map(|(name, ends_ms)| (name.clone(), *ends_ms)).collect()
    }

    /// Asks all brokers of all groups for their clients.
    async fn sample(&mut self, round: &Round<'_>, now_ms: i64) -> Sample {
        if now_ms - self.targets_ms >= RETRY_MS {
            (self.targets, self.targets_ms) = (BTreeMap::new(), now_ms);
        }
        self.histories.retain(|name, _| self.groups.iter().any(|it| it.name_any() == *name));
        let mut sample = Sample::default();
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
            let (request, mut details) = (views::group(group.name_on_brokers()), Vec::new());
            for (address, answer) in ask_all(targets, &request, &round.kind.context).await {
                match answer {
                    Ok(detail) => details.extend(detail),
                    Err(error) => {
                        sample.gap = Some(format!("cannot ask {address} for its jobs: {error}"));
                    }
                }
            }
            let reported = group.status.as_ref().map_or(&[][..], |status| &status.warnings);
            let resume = || GroupHistory::resume(reported, now_ms);
            self.histories.entry(group.name_any()).or_insert_with(resume).record(&details, now_ms);
            details.into_iter().for_each(|detail| sample.add(detail));
        }
        // An idle pod that is unknown so far may run on a leaving node.
        if self.is_protected() && !round.nodes.leaving.is_empty() {
            self.due_ms = self.due_ms.min(self.served_ms + RETRY_MS);
        }
        sample
    }

    /// Reads the pods, and annotates as many of those that changed as the budget allows.
    async fn compare(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
        now_ms: i64,
    ) -> Result<(), String> {
        let (context, waiting_since_ms) = (&round.kind.context, self.served_ms);
        (self.due_ms, self.served_ms) = (now_ms + RECHECK_MS, now_ms);
        if !context.scope.has(&key.namespace) {
            return Err(format!("the operator does not watch the namespace {}", key.namespace));
        }
        (self.observed, self.observed_ms) = (Some(pods::list(&context.client, key).await?), now_ms);
        self.policy.nodes = self.leaving_nodes(round);
        let Some(observed) = &self.observed else { return Ok(()) };
        // A workload at rest needs no connection.
        let is_draining = observed.workers.iter().any(|it| it.is_draining(&self.policy.nodes));
        if self.deletion.is_empty() && (is_draining || !self.busy.is_empty()) {
            self.deletion.spawn(observed.next_deletion(&context.client, &key.namespace));
        }
        let mut plan = plan(&observed.workers, &self.busy, &self.policy);
        self.is_misranked = plan.is_misranked;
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

    /// Clears the lists of groups that no longer name the workload. If that fails, they lapse.
    async fn withdraw_drains(&mut self, round: &Round<'_>) {
        for group in std::mem::take(&mut self.announced) {
            if self.groups.iter().any(|it| it.metadata.name == group.metadata.name) {
                self.announced.push(group);
            } else if let Ok(Some(targets)) = brokers(&*group, round.kind).await {
                let group = group.name_on_brokers().to_owned();
                let list = DrainList { group, ..DrainList::default() };
                Announcement::default().send(&list, &targets, &round.kind.context).await;
            }
        }
    }

    /// Sends the draining workers in every round, as brokers do not store them. Returns a refusal.
    async fn announce_drains(&mut self, sample: &Sample, round: &Round<'_>) -> Option<String> {
        let (context, pods) = (&round.kind.context, &self.observed.as_ref()?.workers);
        let workers = draining(pods, &sample.clients, &self.policy.nodes, context.clock.now_ms());
        if workers.is_empty() && self.is_cleared {
            return None;
        }
        let mut list = DrainList { group: String::new(), workers };
        let mut announcement = Announcement::default();
        for group in self.groups.iter().filter(|group| !has_name_conflict(group)) {
            group.name_on_brokers().clone_into(&mut list.group);
            match self.targets.get(&group.broker_ref().name) {
                Some(targets) => announcement.send(&list, targets, context).await,
                None => announcement.is_incomplete = true,
            }
        }
        self.is_cleared = list.workers.is_empty() && !announcement.is_incomplete;
        self.announced = if self.is_cleared { Vec::new() } else { self.groups.clone() };
        let refusal = announcement.refusal.filter(|_| !list.workers.is_empty())?;
        Some(format!("spec.workload cannot drain workers: {refusal}"))
    }

    /// Updates the warnings of the groups.
    async fn check(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
        refusal: Option<&str>,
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
                            deployment: &key.name,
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
            warnings.extend(refusal.map(|refusal| GroupWarning::new("DrainRefused", refusal)));
            self.checked_ms = now_ms;
            group_warnings::report(group, &warnings, round.kind).await;
        }
    }
}

/// Returns whether the group on the brokers belongs to another resource.
fn has_name_conflict(group: &ConsumerGroup) -> bool {
    let ready = group.status.as_ref().and_then(|it| status::ready(&it.applied.conditions));
    ready.is_some_and(|ready| ready.reason == Reason::NameConflict)
}
