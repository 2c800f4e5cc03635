//! Tells callers the states of many jobs, and waits for the first of their ends.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use waybill_admin::jobs::{Brokers as _, Unavailable};
use waybill_protocol::internal::jobs::{Statuses, StatusesQuery};
use waybill_protocol::job::{JobRecord, JobState};

use super::job_status::{BROKER_WAIT, RETRY_PAUSE, status_need};
use super::{Caller, Messaging, Problem, Subscription};
use crate::backend::{BackendError, FoundJobs, TopicBrokers};

/// What all brokers together say about one id.
pub(crate) enum Finding {
    Job(Box<JobRecord>),
    NotFound,
    /// The caller has to ask again.
    Pending,
}

#[derive(Default)]
pub(crate) struct Findings {
    /// One for each id.
    pub(crate) each: Vec<Finding>,
    pub(crate) unavailable: Vec<Unavailable>,
    /// Index and broker of each job whose id is pending all the same.
    disputed: Vec<(usize, String)>,
    /// Whether a job has ended without a record, as it does on a broker that transfers it, or is
    /// unknown, as a delayed job is after its transfer.
    may_have_moved: bool,
}

impl Findings {
    /// Returns the findings of a second look. A job that only this look misses has moved during it.
    fn updated(self, mut later: Self) -> Self {
        for (first, second) in self.each.into_iter().zip(&mut later.each) {
            if matches!(second, Finding::NotFound) {
                *second = first;
            }
        }
        later
    }
}

type Answer = (String, Result<Statuses, BackendError>);

impl Messaging {
    /// Returns the states of jobs. With a `wait`, it returns only ends, as soon as there is one.
    ///
    /// The permissions are those of [`Messaging::job_status`].
    pub(crate) async fn job_statuses(
        &self,
        caller: &Caller,
        of: Subscription<'_>,
        ids: &[String],
        with_results: bool,
        wait: Duration,
    ) -> Result<Findings, Problem> {
        let only_ends = !wait.is_zero();
        let _call = (!only_ends).then(|| caller.admit_call()).transpose()?;
        let _wait = only_ends.then(|| caller.admit_waits(1)).transpose()?;
        of.validate()?;
        let need = status_need(of.topic, false);
        self.access.authorize(&caller.identity, [need])?;
        let query = StatusesQuery {
            ids: ids.to_vec(),
            only_ends,
            with_results,
            ..StatusesQuery::default()
        };
        let mut found = tokio::select! {
            biased;
            found = self.await_first_end(of, query, wait) => found?,
            refusal = self.access.revoked(&caller.identity, [need]) => return Err(refusal.into()),
        };
        if !self.shows_details(caller, of.group) {
            for finding in &mut found.each {
                if let Finding::Job(job) = finding {
                    **job = std::mem::take(&mut **job).without_details();
                }
            }
        }
        Ok(found)
    }

    async fn await_first_end(
        &self,
        of: Subscription<'_>,
        mut query: StatusesQuery,
        wait: Duration,
    ) -> Result<Findings, BackendError> {
        let deadline = Instant::now() + wait;
        // A broker does not hear that a wait was abandoned. So the waits grow with the age of the
        // call, and short calls leave only short ones behind.
        let mut length = RETRY_PAUSE;
        loop {
            let began = Instant::now();
            let found = self.ask_all(of, &query, length.min(deadline - began)).await;
            if Instant::now() >= deadline || self.stop.is_cancelled() {
                return found;
            }
            match found {
                Ok(found) if found.each.iter().all(|it| matches!(it, Finding::Pending)) => {
                    length = if found.unavailable.is_empty() {
                        (length * 4).min(BROKER_WAIT)
                    } else {
                        RETRY_PAUSE * 4
                    };
                    let known = query.disputed.len();
                    query.disputed.extend(found.disputed);
                    if query.disputed.len() > known {
                        continue;
                    }
                }
                Err(error) if error.is_retryable() => {}
                found => return found,
            }
            sleep_until(deadline.min(began + RETRY_PAUSE)).await;
        }
    }

    /// Asks the topic's brokers, and once more if they turn out to be others by now.
    async fn ask_all(
        &self,
        of: Subscription<'_>,
        query: &StatusesQuery,
        wait: Duration,
    ) -> Result<Findings, BackendError> {
        let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
        let found = self.ask_each(&brokers, query, wait).await;
        if !brokers.have_changed() {
            return found;
        }
        let brokers = self.messages.topic_brokers(of.group, of.topic).await?;
        self.ask_each(&brokers, query, Duration::ZERO).await
    }

    /// Waits at all brokers until one has an end, and then asks the others without a wait.
    async fn ask_each(
        &self,
        brokers: &TopicBrokers<'_>,
        query: &StatusesQuery,
        wait: Duration,
    ) -> Result<Findings, BackendError> {
        let names = brokers.names();
        let first = self.stop.run_until_cancelled(race(brokers, &names, query, wait)).await;
        let found = complete(brokers, &names, query, first.unwrap_or_default()).await?;
        if found.may_have_moved && names.len() > 1 {
            // A transfer between the answers of two brokers hides the job from both.
            let later = complete(brokers, &names, query, Vec::new()).await?;
            return Ok(found.updated(later));
        }
        Ok(found)
    }
}

async fn ask(
    brokers: &TopicBrokers<'_>,
    name: &str,
    query: &StatusesQuery,
    wait: Duration,
) -> Answer {
    (name.to_owned(), brokers.statuses(name, query, wait).await)
}

/// Returns the first answer that ends the wait, or else all answers.
async fn race(
    brokers: &TopicBrokers<'_>,
    names: &[String],
    query: &StatusesQuery,
    wait: Duration,
) -> Vec<Answer> {
    let (mut calls, mut answers) = (FuturesUnordered::new(), Vec::new());
    for name in names {
        calls.push(ask(brokers, name, query, wait));
    }
    while let Some(answer) = calls.next().await {
        if !wait.is_zero() && answer.1.as_ref().is_ok_and(|it| it.ends_wait(query)) {
            return vec![answer];
        }
        answers.push(answer);
    }
    answers
}

/// Asks the brokers that are missing from `answers`, and combines all.
async fn complete(
    brokers: &TopicBrokers<'_>,
    names: &[String],
    query: &StatusesQuery,
    mut answers: Vec<Answer>,
) -> Result<Findings, BackendError> {
    let mut calls = Vec::new();
    for name in names.iter().filter(|name| answers.iter().all(|(known, _)| known != *name)) {
        calls.push(ask(brokers, name, query, Duration::ZERO));
    }
    answers.extend(join_all(calls).await);
    combine(query.ids.len(), answers)
}

fn combine(ids: usize, answers: Vec<Answer>) -> Result<Findings, BackendError> {
    let mut by_id = Vec::from_iter((0..ids).map(|_| (FoundJobs::default(), false)));
    let (mut found, brokers) = (Findings::default(), answers.len());
    for (broker, answer) in answers {
        let Statuses { jobs, pending } = match answer {
            Ok(statuses) => statuses,
            // No retry would bring the jobs of a broker that is too old, or that lacks the group.
            Err(error @ (BackendError::NotSupported | BackendError::GroupNotFound(_))) => {
                return Err(error);
            }
            Err(error) if found.unavailable.len() + 1 == brokers => return Err(error),
            Err(error) => {
                found.unavailable.push(Unavailable { broker, message: error.to_string() });
                continue;
            }
        };
        for (index, job) in jobs {
            if let Some((copies, _)) = by_id.get_mut(index) {
                copies.jobs.push(job);
            }
        }
        for index in pending {
            if let Some((_, is_pending)) = by_id.get_mut(index) {
                *is_pending = true;
            }
        }
    }
    let is_complete = found.unavailable.is_empty();
    for (index, (mut copies, is_pending)) in by_id.into_iter().enumerate() {
        let finding = match copies.choose() {
            // A silent broker may have the true end of a job that has none recorded.
            Some(job) if !is_pending && (is_complete || job.cause.is_none()) => {
                found.may_have_moved |=
                    job.cause.is_some() || job.status.state == JobState::Finished;
                Finding::Job(Box::new(job))
            }
            None if !is_pending && is_complete => {
                found.may_have_moved = true;
                Finding::NotFound
            }
            _ => {
                found
                    .disputed
                    .extend(copies.jobs.into_iter().map(|job| (index, job.status.broker)));
                Finding::Pending
            }
        };
        found.each.push(finding);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the findings about two ids, of which the second broker has those in `pending`.
    fn look(pending: Vec<usize>) -> Findings {
        let source = ("source".to_owned(), Ok(Statuses::default()));
        let target = ("target".to_owned(), Ok(Statuses { jobs: Vec::new(), pending }));
        combine(2, vec![source, target]).expect("findings")
    }

    #[test]
    fn a_job_is_unknown_only_if_two_looks_miss_it() {
        let first = look(vec![1]);
        assert!(first.may_have_moved);
        let found = first.updated(look(vec![0]));
        assert!(matches!(found.each[..], [Finding::Pending, Finding::Pending]));
        let found = look(vec![1]).updated(look(vec![1]));
        assert!(matches!(found.each[..], [Finding::NotFound, Finding::Pending]));
    }
}
