//! Counts, lists and changes the jobs of a group, for a caller who may consume them.

use waybill_admin::jobs::{Changed, Counted, Listed};
use waybill_protocol::internal::jobs::{JobAction, JobFilter};
use waybill_protocol::names::dlq_topic;

use super::{Caller, Family, Messaging, Permit, Problem, Subscription, permissions};

impl Messaging {
    pub(crate) async fn count_job_states(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
    ) -> Result<Counted, Problem> {
        let _permit = self.admit_to_jobs(caller, of)?;
        Ok(self.messages.job_counts(of.group, of.topic).await?)
    }

    pub(crate) async fn list_jobs(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        filter: &JobFilter,
        max: usize,
        cursor: Option<&str>,
    ) -> Result<Listed, Problem> {
        let _permit = self.admit_to_jobs(caller, of)?;
        let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
        brokers.jobs().list(filter, max, cursor).await.map_err(|error| brokers.error(error).into())
    }

    pub(crate) async fn change_jobs(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        action: JobAction,
        filter: &JobFilter,
        cursor: Option<&str>,
    ) -> Result<Changed, Problem> {
        let _permit = self.admit_to_jobs(caller, of)?;
        match action {
            // The messages become due for every group, as if they were sent now.
            JobAction::Run => {
                self.access.authorize(&caller.identity, [permissions::sending(of.topic)])?;
            }
            JobAction::Redrive => {
                let letters = dlq_topic(of.group);
                self.access
                    .authorize(&caller.identity, permissions::consuming(&letters, of.group))?;
            }
            JobAction::Retry | JobAction::Cancel => {}
        }
        let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
        let changed = brokers.jobs().change(action, filter, cursor).await;
        changed.map_err(|error| brokers.error(error).into())
    }

    fn admit_to_jobs(&self, caller: &Caller, of: Subscription<'_>) -> Result<Permit, Problem> {
        self.access.authorize(&caller.identity, of.needs())?;
        of.validate()?;
        self.call_limits.call(Family::Route)
    }
}
