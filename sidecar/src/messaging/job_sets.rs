//! Counts, lists and changes the jobs of a group, for a caller who may consume them.

use waybill_admin::jobs::{Changed, Listed, Tallied};
use waybill_ops::budget::Charge;
use waybill_protocol::internal::jobs::{JobAction, JobFilter};
use waybill_protocol::internal::tallies::TallyQuery;

use super::{Caller, Messaging, Problem, Subscription};
use crate::access::Operation;

impl Messaging {
    pub(crate) async fn count_job_states(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        mut query: TallyQuery,
    ) -> Result<Tallied, Problem> {
        let _permit = self.admit_to_jobs(caller, of, Operation::ReadJobs)?;
        query.filter = self.filter_of(caller, of, &query.filter);
        Ok(self.messages.tally_jobs((of.group, of.topic), &query).await?)
    }

    pub(crate) async fn list_jobs(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        filter: &JobFilter,
        max: usize,
        cursor: Option<&str>,
    ) -> Result<Listed, Problem> {
        let _permit = self.admit_to_jobs(caller, of, Operation::ReadJobs)?;
        let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
        let filter = &self.filter_of(caller, of, filter);
        let mut listed = brokers.jobs().list(filter, max, cursor).await;
        if brokers.have_changed() {
            let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
            listed = brokers.jobs().list(filter, max, cursor).await;
        }
        listed.map_err(|error| brokers.error(error).into())
    }

    pub(crate) async fn change_jobs(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        action: JobAction,
        filter: &JobFilter,
        cursor: Option<&str>,
    ) -> Result<Changed, Problem> {
        let _permit = self.admit_to_jobs(caller, of, action.into())?;
        let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
        let filter = &self.filter_of(caller, of, filter);
        let mut changed = brokers.jobs().change(action, filter, cursor).await;
        if brokers.have_changed() {
            let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
            let earlier = changed.map(|earlier| earlier.total).unwrap_or_default();
            changed = brokers.jobs().change(action, filter, cursor).await;
            if let Ok(changed) = &mut changed
                && !filter.selection.dry_run
            {
                changed.total.add(&earlier);
            }
        }
        changed.map_err(|error| brokers.error(error).into())
    }

    /// Returns a filter that tests only what the caller may see of results.
    fn filter_of(&self, caller: &Caller, of: Subscription<'_>, filter: &JobFilter) -> JobFilter {
        let reader = self.access.reader(&caller.identity, of.topic);
        JobFilter { reader: reader.map(|reader| reader.encode()), ..filter.clone() }
    }

    fn admit_to_jobs(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        operation: Operation,
    ) -> Result<Charge, Problem> {
        self.access.authorize(&caller.identity, of.needs_to(operation))?;
        of.validate()?;
        caller.admit_call()
    }
}
