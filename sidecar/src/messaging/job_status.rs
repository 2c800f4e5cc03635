//! Tells callers the state of a job, waits for its end, and cancels it.

use std::time::Duration;

use tokio::time::Instant;
use waybill_protocol::internal::inherited;
use waybill_protocol::job::{JobName, JobRecord, JobState, results};
use waybill_protocol::message::StoredMessage;

use super::{Caller, Messaging, Problem, Subscription, permissions};
use crate::access::{Need, Operation};
use crate::backend::{BackendError, FoundJobs, JobQuery};

/// The longest wait at one broker, after which all are asked again.
pub(super) const BROKER_WAIT: Duration = Duration::from_secs(10);
/// The pause after a wait that has failed or was cut short.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a broker had no memory for a wait or a result.
const BUSY_PAUSE: Duration = Duration::from_secs(2);
/// The most bytes of an id or a key.
const NAME_BYTES_MAX: usize = 16 * 1024;

/// The options of [`Messaging::job_status`].
#[derive(Clone, Copy, Debug, Default)]
pub struct StatusOptions {
    /// The longest wait for the job's end.
    pub wait: Duration,
    /// Whether to add the job's message, which takes SUB on the topic.
    pub with_message: bool,
}

impl Messaging {
    /// Returns the status of a job as soon as it has ended, and after `wait` at the latest.
    ///
    /// It takes PUB or SUB on the topic. What workers have written is left out unless the caller
    /// may consume in the group, or from its result topic.
    ///
    /// # Errors
    /// `MessageNotFound` if every broker has denied the job, and `Unavailable` if one is silent.
    pub async fn job_status(
        &self,
        caller: &Caller,
        subscription: Subscription<'_>,
        name: JobName<'_>,
        StatusOptions { wait, with_message }: StatusOptions,
    ) -> Result<JobRecord, Problem> {
        let _call = wait.is_zero().then(|| caller.admit_call()).transpose()?;
        let _wait = (!wait.is_zero()).then(|| caller.admit_waits(1)).transpose()?;
        let with_tenant = self.access.allows_reading(&caller.identity, subscription.topic);
        let query = JobQuery {
            with_message,
            with_tenant,
            is_wait: !wait.is_zero(),
            ..query(subscription, name)?
        };
        let on_topic = status_need(query.topic, with_message);
        self.access.authorize(&caller.identity, [on_topic])?;
        let mut status = tokio::select! {
            biased;
            status = self.await_end(query, wait) => status?,
            refusal = self.access.revoked(&caller.identity, [on_topic]) => {
                return Err(refusal.into());
            }
        };
        let may_read = |topic: &str| self.access.allows_reading(&caller.identity, topic);
        let message = status.stored_message.take();
        if !may_read(query.topic) {
            status.tenant = None;
        }
        status.stored_message =
            message.map(|encoded| inherited::withhold_encoded(encoded, may_read));
        if self.shows_details(caller, query.group) {
            Ok(status)
        } else {
            Ok(status.without_details())
        }
    }

    /// Returns whether a caller may read what the workers of a group have written.
    pub(crate) fn shows_details(&self, caller: &Caller, group: &str) -> bool {
        let results = results::topic(group);
        let mut either = permissions::consuming(&results, group).into_iter();
        either.any(|need| self.access.allows(&caller.identity, need.to_read()))
    }

    /// Removes from the results among a topic's messages what they have from topics that the
    /// caller may not read.
    pub(super) fn withhold_inherited<'a>(
        &self,
        caller: &Caller,
        topic: &str,
        messages: impl Iterator<Item = &'a mut StoredMessage>,
    ) {
        if !inherited::may_have_results(topic) {
            return;
        }
        for message in messages {
            inherited::withhold(message, |source| {
                self.access.allows_reading(&caller.identity, source)
            });
        }
    }

    /// Durably cancels a job, and returns its status before. A repetition succeeds.
    ///
    /// # Errors
    /// `TooLate` if it has ended otherwise, `Illegal` if several unfinished jobs have the key, and
    /// those of [`Messaging::job_status`].
    pub async fn cancel_job(
        &self,
        caller: &Caller,
        subscription: Subscription<'_>,
        name: JobName<'_>,
    ) -> Result<JobRecord, Problem> {
        let _permit = caller.admit_call()?;
        self.access.authorize(&caller.identity, subscription.needs_to(Operation::ChangeJobs))?;
        let query = query(subscription, name)?;
        match self.find_and_cancel(query).await {
            // A broker says the same of a job that it has just transferred.
            Err(BackendError::TooLate(_) | BackendError::MessageNotFound(_)) => {
                Ok(self.find_and_cancel(query).await?)
            }
            result => Ok(result?),
        }
    }

    async fn find_and_cancel(&self, query: JobQuery<'_>) -> Result<JobRecord, BackendError> {
        let mut found = self.messages.find_jobs(query).await?;
        let before = choose(&mut found, query)?;
        let status = &before.status;
        if status.state.has_ended() && status.state != JobState::Cancelled {
            let reason = format!("the job has already ended: {}", status.state.word());
            return Err(BackendError::TooLate(reason));
        }
        if status.other_unfinished > 0 {
            let id = &status.message_id;
            let reason = format!("several jobs have this key, such as {id}; name one by its id");
            return Err(BackendError::Illegal(reason));
        }
        // A repeated send may have left the job on several brokers.
        for job in found.jobs.iter().map(|job| &job.status).filter(|job| !job.state.has_ended()) {
            self.messages.cancel_job(query.group, job).await?;
        }
        Ok(before)
    }

    pub(super) async fn find_job(&self, query: JobQuery<'_>) -> Result<JobRecord, BackendError> {
        match choose(&mut self.messages.find_jobs(query).await?, query) {
            Ok(job) if job.cause.is_none() => Ok(job),
            // A transfer between the answers of two brokers hides the job from both. It leaves an
            // end without a record, or nothing at all of a delayed job.
            Ok(_) | Err(BackendError::MessageNotFound(_)) => {
                choose(&mut self.messages.find_jobs(query).await?, query)
            }
            Err(error) => Err(error),
        }
    }

    async fn await_end(&self, query: JobQuery<'_>, wait: Duration) -> Result<JobRecord, Problem> {
        let began = Instant::now();
        let mut awaited: Option<String> = None;
        loop {
            // Even after an end, all are asked: the job may only have moved to another broker.
            let mut status = self.find_job(query).await;
            // A later job with the same key must not take the place of the first one found.
            if let (JobName::Key(_), Some(id)) = (query.name, &awaited)
                && !status.as_ref().is_ok_and(|job| job.status.message_id == *id)
            {
                status = self.find_job(JobQuery { name: JobName::Id(id), ..query }).await;
            }
            let rest = wait.saturating_sub(began.elapsed()).min(BROKER_WAIT);
            let may_change = match &status {
                Ok(job) => !job.status.state.has_ended(),
                Err(error) => error.is_retryable(),
            };
            if !may_change || rest.is_zero() {
                return Ok(status?);
            }
            if let (JobName::Key(_), Ok(JobRecord { status, .. })) = (query.name, &status) {
                awaited = Some(status.message_id.clone());
            }
            let name = awaited.as_deref().map_or(query.name, JobName::Id);
            let query = JobQuery { name, with_message: false, with_tenant: false, ..query };
            let asked = Instant::now();
            let change = async {
                let later = match &status {
                    Ok(job) => self.messages.job_at(&job.status.broker, query, rest).await,
                    Err(error) => Err(error.clone()),
                };
                let pause =
                    match later.map(|it| it.job.is_some_and(|job| job.status.state.has_ended())) {
                        Ok(true) => return,
                        Err(BackendError::Busy(_)) => BUSY_PAUSE,
                        _ => RETRY_PAUSE,
                    };
                tokio::time::sleep_until(asked + pause.min(rest)).await;
            };
            if self.stop.run_until_cancelled(change).await.is_none() {
                return Ok(status?);
            }
        }
    }
}

pub(super) fn query<'a>(
    subscription: Subscription<'a>,
    name: JobName<'a>,
) -> Result<JobQuery<'a>, Problem> {
    subscription.validate()?;
    match name {
        JobName::Id("") => Err(Problem::MessageIdBlank),
        JobName::Key("") => Err(Problem::KeyBlank),
        JobName::Id(text) | JobName::Key(text) if text.len() > NAME_BYTES_MAX => {
            Err(Problem::PropertiesTooLarge)
        }
        _ => Ok(JobQuery {
            group: subscription.group,
            topic: subscription.topic,
            name,
            with_message: false,
            with_tenant: false,
            is_wait: false,
            seen: None,
        }),
    }
}

fn choose(found: &mut FoundJobs, query: JobQuery<'_>) -> Result<JobRecord, BackendError> {
    let is_key = matches!(query.name, JobName::Key(_));
    match (found.choose(), &found.incomplete) {
        // The silent broker may have a newer job with the key, or this job's true end.
        (Some(job), Some(error))
            if (is_key && job.status.state.has_ended()) || job.cause.is_some() =>
        {
            Err(error.clone())
        }
        (Some(job), _) => Ok(job),
        (None, Some(error)) => Err(error.clone()),
        (None, None) => Err(BackendError::MessageNotFound(format!(
            "topic {} has no such job; it was never sent, or a purge or retention has dropped it",
            query.topic
        ))),
    }
}

/// Returns the permission to ask for the status of a topic's jobs.
pub(super) fn status_need(topic: &str, with_message: bool) -> Need<'_> {
    if with_message { permissions::reading(topic) } else { permissions::seeing(topic) }
}
