//! Maps a ConsumerGroup to a consumer group on every broker.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use waybill_protocol::remoting::{
    CustomizedRetryPolicy, ExponentialRetryPolicy, GroupRetryPolicy, GroupRetryPolicyType,
};
use waybill_protocol::{group_settings, names};

use super::group_counts::run_group_counter;
use super::workloads::run_workloads;
use super::{BrokerResource, KindContext, group_leases};
use crate::admin::{AdminError, ApplyOutcome, Connection, DeleteOutcome, GroupSettings, group};
use crate::api::{
    AppliedStatus, BrokerRef, ConsumerGroup, DeletionPolicy, GroupDeletionPolicy, GroupStatus,
    Retry,
};

impl BrokerResource for ConsumerGroup {
    type Settings = GroupSettings;
    type Status = GroupStatus;
    const NOUN: &'static str = "consumer group";

    fn broker_ref(&self) -> &BrokerRef {
        &self.spec.broker_ref
    }

    fn name_on_brokers(&self) -> &str {
        self.spec.group_name.as_ref().or(self.metadata.name.as_ref()).map_or("", String::as_str)
    }

    fn status(&self) -> Option<&AppliedStatus> {
        self.status.as_ref().map(|status| &status.applied)
    }

    fn status_with(&self, applied: &AppliedStatus) -> GroupStatus {
        GroupStatus { applied: applied.clone(), ..self.status.clone().unwrap_or_default() }
    }

    fn ineffective_setting(&self) -> Option<String> {
        let status = self.status.as_ref()?;
        let problem = status.workload_problem.as_ref().filter(|_| self.spec.workload.is_some());
        let workload = problem.map(|problem| {
            // A problem that concerns only a part names that part itself.
            if problem.starts_with("spec.workload") {
                problem.clone()
            } else {
                format!("spec.workload has no effect: {problem}")
            }
        });
        group_leases::ineffective(&status.leases).or(workload).or_else(|| {
            let key = status.bypassed.first()?;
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
        Ok(GroupSettings {
            name,
            orderly: self.spec.orderly,
            consume_enabled: !self.spec.paused,
            retry_max_times: self.spec.retry.max_times,
            retry_policy: retry_policy(&self.spec.retry)?,
            consume_timeout_minutes: self.spec.consume_timeout_minutes,
            attributes: group_settings::from_spec(&serde_json::json!(spec))?,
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
        name: &str,
        _only_empty: bool,
        broker: &mut Connection,
    ) -> Result<DeleteOutcome, AdminError> {
        group::delete(broker, name).await.map(|()| DeleteOutcome::Deleted)
    }

    async fn background(kind: Arc<KindContext<Self>>, stop: CancellationToken) {
        tokio::join!(run_workloads(&kind, &stop), run_group_counter(kind.clone(), stop.clone()));
    }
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
