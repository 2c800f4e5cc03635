//! Maps a ConsumerGroup to a consumer group on every broker.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use waybill_protocol::group_settings::Edits;
use waybill_protocol::internal::imported::IMPORTED;
use waybill_protocol::internal::job_queue::BY_CODE;
use waybill_protocol::internal::job_queue::{MARK, PULL_WARNING};
use waybill_protocol::internal::unfinished::{MAX_BYTES, MAX_JOBS};
use waybill_protocol::remoting::{
    CustomizedRetryPolicy, ExponentialRetryPolicy, GroupRetryPolicy, GroupRetryPolicyType,
};
use waybill_protocol::{group_settings, names};

use super::group_counts::run_group_counter;
use super::workloads::run_workloads;
use super::{BrokerResource, KindContext, group_leases};
use crate::admin::{AdminError, ApplyOutcome, Connection, DeleteOutcome, GroupSettings};
use crate::api::{
    AppliedBrokerRef, AppliedStatus, ConsumerGroup, ConsumerGroupSpec, DeletionPolicy,
    GroupDeletionPolicy, GroupStatus, Retry,
};
use crate::manifests::queue_pods::WAIT_FOR_WORKER;

impl BrokerResource for ConsumerGroup {
    type Settings = GroupSettings;
    type Status = GroupStatus;
    const NOUN: &'static str = "consumer group";

    fn broker_ref(&self) -> &AppliedBrokerRef {
        &self.spec.broker_ref
    }

    fn name_on_brokers(&self) -> &str {
        self.spec.group_name.as_ref().or(self.metadata.name.as_ref()).map_or("", String::as_str)
    }

    fn other_names(&self) -> impl Iterator<Item = &str> {
        let parent = self.spec.lite.as_ref().and_then(|lite| lite.topic.as_ref());
        self.spec.topics.iter().chain(parent).map(String::as_str)
    }

    fn status(&self) -> Option<&AppliedStatus> {
        self.status.as_ref().map(|status| &status.applied)
    }

    fn changed_status(&self, applied: AppliedStatus, is_paused: bool) -> Option<GroupStatus> {
        let before = self.status.clone().unwrap_or_default();
        // A broker that was not reached may still have the pause.
        let is_partial = applied.applied_brokers < applied.brokers.max(1);
        let now = GroupStatus {
            paused: is_paused || (before.paused && is_partial),
            paused_by_spec: self.spec.paused || (before.paused_by_spec && is_partial),
            applied,
            ..before
        };
        Some(now).filter(|now| self.status.as_ref() != Some(now))
    }

    fn ineffective_setting(&self) -> Option<String> {
        let status = self.status.as_ref()?;
        // Pods may wait for their workers without any workload.
        let problem = status
            .workload_problem
            .as_ref()
            .filter(|problem| self.spec.workload.is_some() || problem.starts_with(WAIT_FOR_WORKER));
        let workload = problem.map(|problem| {
            // A problem that concerns only a part names that part itself.
            if problem.starts_with("spec.workload") || problem.starts_with(WAIT_FOR_WORKER) {
                problem.clone()
            } else {
                format!("spec.workload has no effect: {problem}")
            }
        });
        group_leases::ineffective(&status.leases).or(workload).or_else(|| {
            let key = status.bypassed.first()?;
            if self.spec.job_queue {
                return Some(PULL_WARNING.to_owned());
            }
            Some(format!("{key} has no effect on consumers that pull: let them pop, or remove it"))
        })
    }

    fn deletion_policy(&self) -> DeletionPolicy {
        match self.spec.deletion_policy {
            GroupDeletionPolicy::Retain => DeletionPolicy::Retain,
            GroupDeletionPolicy::Delete => DeletionPolicy::Delete,
        }
    }

    fn settings(&self) -> Result<GroupSettings, String> {
        let name = self.name_on_brokers().to_owned();
        names::validate_group(&name).map_err(|error| format!("group {name:?}: {error}"))?;
        let mut spec = self.spec.clone();
        if let Some(ms) = spec.leases.job_timeout_ms
            && spec.leases.renew_max_ms.replace(ms).is_some_and(|other| other != ms)
        {
            return Err("spec.leases.jobTimeoutMs and renewMaxMs differ: remove renewMaxMs".into());
        }
        let was_paused_by_spec = self.status.as_ref().is_some_and(|it| it.paused_by_spec);
        let paused = (spec.paused || was_paused_by_spec || !spec.job_queue).then_some(spec.paused);
        Ok(GroupSettings {
            name,
            orderly: self.spec.orderly,
            is_job_queue: spec.job_queue,
            paused,
            was_paused_by_spec,
            starts_paused: paused.is_none() && self.is_paused(),
            retry_max_times: self.spec.retry.max_times,
            retry_policy: retry_policy(&self.spec.retry)?,
            consume_timeout_minutes: self.spec.consume_timeout_minutes,
            attributes: attributes(&spec)?,
        })
    }

    async fn apply(
        settings: &GroupSettings,
        broker: &mut Connection,
    ) -> Result<ApplyOutcome, AdminError> {
        settings.apply(broker).await
    }

    async fn is_empty(_name: &str, _broker: &mut Connection) -> Result<bool, AdminError> {
        Ok(true)
    }

    async fn delete(
        settings: &GroupSettings,
        _only_empty: bool,
        broker: &mut Connection,
    ) -> Result<DeleteOutcome, AdminError> {
        settings.delete(broker).await
    }

    async fn background(kind: Arc<KindContext<Self>>, stop: CancellationToken) {
        tokio::join!(run_workloads(&kind, &stop), run_group_counter(kind.clone(), stop.clone()));
    }
}

fn attributes(spec: &ConsumerGroupSpec) -> Result<Edits, String> {
    let mut edits = group_settings::from_spec(&serde_json::json!(spec))?;
    let limits = &spec.limits;
    let bounds =
        [(MAX_JOBS.key, limits.max_unfinished), (MAX_BYTES.key, limits.max_unfinished_bytes)];
    if spec.imported {
        edits.0.insert(IMPORTED, Some("true".to_owned()));
    }
    if spec.job_queue {
        edits.0.insert(MARK, Some("true".to_owned()));
        // Code may have made the queue first. From now on, only the resource changes it.
        edits.0.insert(BY_CODE, None);
        edits.0.extend(bounds.map(|(key, bound)| (key, bound.map(|it| it.to_string()))));
    } else if bounds.iter().any(|(_, bound)| bound.is_some()) {
        return Err("spec.limits bounds unfinished jobs: set that in the Topic instead".to_owned());
    }
    Ok(edits)
}

/// Converts the retry spec. Without delays or backoff, the broker's default delays apply.
fn retry_policy(retry: &Retry) -> Result<GroupRetryPolicy, String> {
    match (&retry.delays_ms, &retry.exponential) {
        (Some(_), Some(_)) => {
            Err("spec.retry has both delaysMs and exponential; set only one".to_owned())
        }
        (Some(delays), None) => Ok(GroupRetryPolicy {
            customized_retry_policy: Some(CustomizedRetryPolicy { next: delays.clone() }),
            ..GroupRetryPolicy::default()
        }),
        (None, Some(formula)) => Ok(GroupRetryPolicy {
            kind: GroupRetryPolicyType::Exponential,
            exponential_retry_policy: Some(ExponentialRetryPolicy {
                initial: formula.initial_ms,
                max: formula.max_ms,
                multiplier: formula.multiplier,
            }),
            ..GroupRetryPolicy::default()
        }),
        (None, None) => Ok(GroupRetryPolicy::default()),
    }
}
