//! Finds the settings of a group, its Deployment and its autoscaler that do not agree; pure.

use std::sync::Arc;

use waybill_protocol::remoting::inspect::GroupDetail;

use super::WorkloadKey;
use super::marks::COST;
use super::nodes::LeavingNodes;
use super::pods::ObservedWorkload;
use super::scalers::{Scaler, Scalers};
use crate::api::{ConsumerGroup, GroupWarning};
use crate::manifests::INJECT;
use crate::reconcile::group_warnings::auto_slots;

/// A job's length is remembered for one to two of these periods.
const PERIOD_MS: i64 = 12 * 3_600_000;

/// The brokers' reports on one group.
#[derive(Debug, Default)]
pub(super) struct GroupHistory {
    /// A number, `auto` or `unlimited`.
    slots: String,
    /// The most slots of a member. They are kept while the group has no members.
    member_slots: Option<usize>,
    slots_advice: Option<String>,
    /// The longest job in the period that began at `period_ms`, and in the one before.
    longest_ms: i64,
    earlier_longest_ms: i64,
    period_ms: i64,
}

impl GroupHistory {
    /// Continues from the warnings of the previous operator.
    pub(super) fn resume(warnings: &[GroupWarning], now_ms: i64) -> Self {
        let seconds = warnings.iter().find_map(|warning| warning.job_seconds);
        let longest_ms = seconds.map_or(0, |it| it.saturating_mul(1_000).saturating_add(1));
        Self { longest_ms, period_ms: now_ms, ..Self::default() }
    }

    pub(super) fn longest_job_ms(&self) -> i64 {
        self.longest_ms.max(self.earlier_longest_ms)
    }

    /// Adds the brokers' answers of one round.
    pub(super) fn record(&mut self, details: &[GroupDetail], now_ms: i64) {
        if now_ms - self.period_ms >= PERIOD_MS {
            self.earlier_longest_ms = std::mem::take(&mut self.longest_ms);
            self.period_ms = now_ms;
        }
        let mut member_slots = None;
        for detail in details {
            for client in detail.clients.values().filter(|client| client.member) {
                member_slots = member_slots.max(client.slots);
                let began = client.oldest_lease.unwrap_or(detail.now);
                self.longest_ms = self.longest_ms.max(detail.now.saturating_sub(began));
            }
        }
        let Some(first) = details.first() else { return };
        if member_slots.is_some() || self.slots != first.slots {
            self.member_slots = member_slots;
        }
        self.slots.clone_from(&first.slots);
        self.slots_advice = first.slots_advice().map(str::to_owned);
    }
}

/// The facts about one group and its workload.
pub(super) struct Setup<'a> {
    pub(super) group: &'a str,
    pub(super) history: &'a GroupHistory,
    pub(super) resource: &'a ConsumerGroup,
    /// All groups of its namespace that name the workload.
    pub(super) groups: &'a [Arc<ConsumerGroup>],
    pub(super) key: &'a WorkloadKey,
    pub(super) workload: &'a ObservedWorkload,
    pub(super) scalers: &'a Scalers,
    pub(super) nodes: &'a LeavingNodes,
    /// Whether a busy pod costs no more than an idle one.
    pub(super) is_misranked: bool,
}

impl Setup<'_> {
    /// Returns the warnings, the most harmful first.
    pub(super) fn warnings(&self) -> Vec<GroupWarning> {
        let advice = || self.history.slots_advice.as_deref().map(auto_slots);
        // The workers of a job queue state their concurrency.
        let is_stated = self.resource.spec.job_queue || self.resource.concurrency().is_some();
        if !self.workload.has_deployment {
            return self.leaving_node().into_iter().chain(self.missing_sidecar()).collect();
        }
        let all = [
            self.differing_worker(),
            self.failing_scaler(),
            self.missing_scaler(),
            self.short_grace_period(),
            self.short_job_timeout(),
            self.own_hook(),
            self.overridden_cost(),
            self.scaled_guess().or_else(advice).filter(|_| !is_stated),
            self.differing_slots(),
            self.leaving_node(),
            self.missing_sidecar(),
            self.unreadable_scaler(),
        ];
        all.into_iter().flatten().collect()
    }

    fn own_scalers(&self) -> impl Iterator<Item = &Scaler> {
        self.scalers.all.iter().filter(|scaler| scaler.deployment == self.key.name)
    }

    /// KEDA's own message names no cause: "no metric specs returned from scalers".
    fn failing_scaler(&self) -> Option<GroupWarning> {
        let is_own = |scaler: &Scaler| scaler.deployment == self.key.name;
        let names_group = |scaler: &Scaler| scaler.triggers.iter().any(|it| it.group == self.group);
        let mut failing = self.scalers.all.iter().filter(|scaler| scaler.is_failing);
        let scaler = failing.find(|scaler| is_own(scaler) || names_group(scaler))?;
        let suspect = if !is_own(scaler) {
            format!("its scaleTargetRef is {}, not {}", scaler.deployment, self.key.name)
        } else if !scaler.triggers.is_empty() && !names_group(scaler) {
            format!("no trigger has the group {}", self.group)
        } else {
            "check its keys, its scalerAddress (NAME-proxy.NAMESPACE.svc:8081) and this group's \
             spec.topics"
                .to_owned()
        };
        let message = format!(
            "workers may not start, because the ScaledObject {} is not ready: {suspect}; the log \
             of KEDA's operator has the error",
            scaler.name
        );
        Some(GroupWarning::new("ScalerFailing", message))
    }

    /// A Deployment stays at zero when `workers.replicas` or its ScaledObject is removed.
    fn missing_scaler(&self) -> Option<GroupWarning> {
        let status = self.resource.status.as_ref()?;
        let is_unserved = self.resource.spec.job_queue
            && self.workload.scale.replicas == 0
            && status.waiting > Some(0)
            && status.counts.members == 0
            && !status.paused;
        let mut workloads = self.groups.iter().filter_map(|group| group.spec.workload.as_ref());
        let may_be_scaled = workloads.any(|workload| workload.replicas.is_some())
            || self.own_scalers().next().is_some()
            || !self.scalers.is_known
            || self.scalers.is_forbidden;
        if !is_unserved || may_be_scaled {
            return None;
        }
        let message = format!(
            "jobs wait, but the Deployment {} has no replicas and no autoscaler: set \
             spec.workload.replicas, or scale it yourself",
            self.key.name
        );
        Some(GroupWarning::new("NoScaler", message))
    }

    fn short_grace_period(&self) -> Option<GroupWarning> {
        let grace_s = self.fixed_grace_seconds()?;
        let longest_ms = self.history.longest_job_ms();
        // The figure only doubles, so that a running job does not cause a write every second.
        let doublings = ((longest_ms - 1) / 1_000 / grace_s.max(1)).checked_ilog2()?;
        let seconds = grace_s.max(1) << doublings;
        let message = format!(
            "jobs have lately run for over {seconds} s, but a pod of the Deployment {} is killed \
             {grace_s} s after its deletion: raise its terminationGracePeriodSeconds",
            self.key.name
        );
        let warning = GroupWarning::new("GracePeriodTooShort", message);
        Some(GroupWarning { job_seconds: Some(seconds), ..warning })
    }

    fn overridden_cost(&self) -> Option<GroupWarning> {
        self.is_misranked.then(|| {
            let message = format!(
                "a scale-down may remove busy pods first, because something else sets their \
                 {COST}: turn that off, such as Karpenter's PodDeletionCostManagement"
            );
            GroupWarning::new("CostOverridden", message)
        })
    }

    fn scaled_guess(&self) -> Option<GroupWarning> {
        self.own_scalers().next()?;
        let is_guessed =
            self.history.slots == "auto" && self.workload.template.concurrency.is_none();
        let message = "the workers are scaled, but their slots are auto, so one may buffer the \
                       jobs of new ones: set spec.limits.slots to the jobs that a worker runs at \
                       once";
        is_guessed.then(|| GroupWarning::new("AutoSlotsWithScaling", message))
    }

    fn differing_slots(&self) -> Option<GroupWarning> {
        let of_group = self.history.slots.parse::<usize>().ok();
        let of_members = self.history.member_slots.filter(|_| self.history.slots != "auto");
        let stated = of_members.or(self.workload.template.concurrency);
        let slots = of_group.into_iter().chain(stated).min()?;
        for scaler in self.own_scalers() {
            for trigger in scaler.triggers.iter().filter(|trigger| trigger.group == self.group) {
                let assumed = trigger.jobs_per_worker.or(of_group).unwrap_or(1);
                if assumed != slots {
                    let message = format!(
                        "the ScaledObject {} starts a worker for every {assumed} jobs, but a \
                         worker receives {slots} at once: make jobsPerWorker, spec.limits.slots \
                         and the worker's concurrency agree",
                        scaler.name
                    );
                    return Some(GroupWarning::new("SlotsDiffer", message));
                }
            }
        }
        None
    }

    fn leaving_node(&self) -> Option<GroupWarning> {
        let mut workers = self.workload.workers.iter();
        let worker = workers.find(|it| !it.is_terminating() && it.is_draining(self.nodes))?;
        let message = format!(
            "the pod {} gets no new job, because its node {} is cordoned or being removed: drain \
             or uncordon the node",
            worker.name, worker.node
        );
        Some(GroupWarning::new("NodeLeaving", message))
    }

    fn missing_sidecar(&self) -> Option<GroupWarning> {
        let message = if self.workload.template.has_sidecar {
            let mut workers = self.workload.workers.iter();
            let worker = workers.find(|it| !it.has_sidecar && !it.is_terminating())?;
            format!("the pod {} has no sidecar: delete it, and the next gets one", worker.name)
        } else if self.workload.template.names_shared_proxy || self.resource.spec.job_queue {
            // A job queue needs another label, which `differing_worker` names.
            return None;
        } else {
            format!(
                "the pods of the Deployment {} have no sidecar: unless they use a shared Proxy, \
                 add the label {INJECT} to its pod template",
                self.key.name
            )
        };
        Some(GroupWarning::new("NoSidecar", message))
    }

    fn unreadable_scaler(&self) -> Option<GroupWarning> {
        let message = "the autoscaler's settings are not checked: let the operator list \
                       scaledobjects.keda.sh, as the chart's roles do";
        self.scalers.is_forbidden.then(|| GroupWarning::new("ScalerUnreadable", message))
    }
}
