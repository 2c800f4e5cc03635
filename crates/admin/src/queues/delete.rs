//! Deletes a job queue in two steps, so that a person can be asked in between.

use futures::future::join_all;
use waybill_protocol::internal::job_queue::{Parts, Placement, topics_of};
use waybill_protocol::internal::jobs::JobCounts;

use super::survey::parts_of;
use super::{QueueError, Queues};
use crate::{groups, topics};

/// What the deletion of a job queue loses.
#[derive(Debug, Clone)]
pub struct Deletion {
    name: String,
    /// The brokers that may have a part of it.
    pub brokers: Vec<String>,
    /// Where it lives.
    pub placement: Placement,
    /// Its jobs.
    pub counts: JobCounts,
    /// Sentences for the user.
    pub warnings: Vec<String>,
}

impl Queues<'_> {
    /// Counts what a deletion would lose, and changes nothing.
    ///
    /// # Errors
    /// The queue does not exist, or one of its brokers does not respond.
    pub async fn plan_deletion(self, name: &str) -> Result<Deletion, QueueError> {
        let holders = self.survey(name).await.holders()?;
        let found = parts_of(&holders);
        let joined = Parts::join(&found);
        if !joined.exists() {
            return Err(QueueError::Missing);
        }
        let brokers = Vec::from_iter(holders.into_iter().map(|holder| holder.broker));
        let mut counts = JobCounts::default();
        for broker in &brokers {
            counts.add(&self.count_at(broker, name).await?.0);
        }
        let warnings = Vec::from_iter(self.warning_of_peers(&found));
        let placement = joined.placement.unwrap_or_default();
        Ok(Deletion { name: name.to_owned(), brokers, placement, counts, warnings })
    }

    /// Deletes a job queue with all its jobs and results.
    ///
    /// # Errors
    /// A broker has failed, or a client has created the queue again.
    pub async fn delete(self, Deletion { name, brokers, .. }: &Deletion) -> Result<(), QueueError> {
        // All at once, because a broker that lacks the queue copies it from one that has it.
        let mut calls = Vec::new();
        for broker in brokers {
            calls.push(self.delete_at(broker, name));
        }
        let outcomes = join_all(calls).await;
        // All steps need the same permission, so a broker refuses the first.
        let is_untouched =
            outcomes.iter().all(|outcome| outcome.as_ref().is_err_and(QueueError::is_denial));
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            if is_untouched {
                return Err(error);
            }
            let done = "partly deleted".to_owned();
            return Err(QueueError::Partly { done, cause: Box::new(error) });
        }
        for broker in brokers {
            if self.parts_at(broker, name).await?.exists() {
                return Err(QueueError::Recreated(name.clone()));
            }
        }
        Ok(())
    }

    /// The group goes last, so that a repeat still finds the queue.
    async fn delete_at(self, broker: &str, name: &str) -> Result<(), QueueError> {
        for topic in topics_of(name) {
            self.ask(broker, topics::delete(&topic, false)).await?;
        }
        self.ask(broker, groups::delete(name)).await
    }
}
