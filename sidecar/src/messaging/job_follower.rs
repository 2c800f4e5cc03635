//! Follows one job through its changes, up to its end.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use waybill_protocol::internal::jobs::outline;
use waybill_protocol::job::{JobName, JobRecord};

use super::job_status::{RETRY_PAUSE, query, status_need};
use super::{Caller, Messaging, Problem, Subscription, WaitPermit};
use crate::backend::{BackendError, JobQuery};

/// The longest wait at the broker. No new reason wakes it, nor does progress in an older broker.
const WAIT: Duration = Duration::from_secs(2);
/// The least time between two looks, however often the job reports.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct JobFollower {
    core: Arc<Messaging>,
    caller: Caller,
    group: String,
    job: JobRecord,
    _permit: WaitPermit,
}

impl JobFollower {
    /// Finds the job. Permissions and errors are those of [`Messaging::job_status`].
    pub(crate) async fn new(
        core: Arc<Messaging>,
        caller: Caller,
        of: Subscription<'_>,
        id: &str,
    ) -> Result<Self, Problem> {
        let _permit = caller.admit_waits(crate::limits::FOLLOWER_WAITS)?;
        let query = JobQuery { is_wait: true, ..query(of, JobName::Id(id))? };
        core.access.authorize(&caller.identity, [status_need(of.topic, false)])?;
        let mut job = core.find_job(query).await?;
        of.topic.clone_into(&mut job.status.topic);
        Ok(Self { core, caller, group: of.group.to_owned(), job, _permit })
    }

    /// Returns the latest status, and whether its details are hidden from the caller.
    pub(crate) fn job(&self) -> (JobRecord, bool) {
        match self.core.shows_details(&self.caller, &self.group) {
            true => (self.job.clone(), false),
            false => (self.job.clone().without_details(), true),
        }
    }

    /// Waits briefly, and returns whether the status has changed; `None` if the sidecar stops.
    pub(crate) async fn advance(&mut self) -> Option<Result<bool, Problem>> {
        let need = status_need(&self.job.status.topic, false);
        let found = tokio::select! {
            biased;
            () = self.core.stop.cancelled() => return None,
            refusal = self.core.access.revoked(&self.caller.identity, [need]) => {
                return Some(Err(refusal.into()));
            }
            found = self.look() => found,
        };
        Some(match found {
            Ok(mut job) => {
                job.status.topic.clone_from(&self.job.status.topic);
                Ok(std::mem::replace(&mut self.job, job).status != self.job.status)
            }
            Err(error) if error.is_retryable() => {
                sleep(RETRY_PAUSE).await;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        })
    }

    async fn look(&self) -> Result<JobRecord, BackendError> {
        sleep(PAUSE).await;
        let (known, seen) = (&self.job.status, outline(&self.job.status));
        let query = JobQuery {
            group: &self.group,
            topic: &known.topic,
            name: JobName::Id(&known.message_id),
            with_message: false,
            with_tenant: false,
            is_wait: true,
            seen: Some(&seen),
        };
        let answer = self.core.messages.job_at(&known.broker, query, WAIT).await;
        match answer.ok().and_then(|answer| answer.job) {
            Some(job) if !job.status.state.has_ended() => Ok(job),
            // Even after an end, all are asked: the job may only have moved to another broker.
            _ => self.core.find_job(query).await,
        }
    }
}
