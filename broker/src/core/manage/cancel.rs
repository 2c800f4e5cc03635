//! Cancels one job for one group.
//!
//! A note makes every later scan skip the message. A lease that it has ends at once.

use serde::Serialize;
use waybill_protocol::deduplication::is_unique;

use super::Manager;
use super::cancel_many::{DelayedJob, moving};
use super::selection::message_id;
use crate::core::append::transactions::GIVEN_UP_TOPIC;
use crate::core::inspect::query::{MessageSelector, Query};
use crate::core::ledger::Ledger;
use crate::core::settle::outcome::ForcedEnd;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, QueueKey};

/// The most unfinished messages with one id or key that are considered.
const MATCHES_MAX: usize = 256;

/// Names the job to cancel.
#[derive(Debug, Clone)]
pub(crate) enum JobSelector {
    Search(MessageSelector),
    /// Queue id and offset.
    At(u32, u64),
}

/// A stored message that is cancelled. Retried sends may have left several with one id.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CancelledJob {
    message_id: String,
    queue_id: u32,
    /// The log position, if it is delayed.
    offset: u64,
    /// The due time, if it is delayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    due: Option<u64>,
    /// The client that was working on it.
    holder: Option<String>,
}

impl Manager {
    /// Cancels the job that a selector names: an unfinished one in a queue, or else a delayed one.
    pub(crate) async fn cancel_job(
        &self,
        group: &str,
        topic: &str,
        selector: JobSelector,
        dry_run: bool,
    ) -> Result<Vec<CancelledJob>, BrokerError> {
        let (group_info, topic_info) = (self.state.group(group)?, self.state.topic(topic)?);
        let delayed = self.find_delayed(&group_info, &topic_info, &selector).await?;
        if delayed.is_empty() || self.has_queued(&group_info, &topic_info, &selector).await? {
            if dry_run {
                return self.preview_cancel(group, topic, selector).await;
            }
            return self.cancel(group, topic, selector).await;
        }
        self.check_reader(&group_info, &topic_info)?;
        let job = |(row, payload): &DelayedJob| CancelledJob {
            message_id: message_id(payload),
            queue_id: row.queue.queue,
            offset: row.position,
            due: Some(row.time_ms),
            holder: None,
        };
        let jobs: Vec<_> = delayed.iter().map(job).collect();
        check_one(&jobs, group)?;
        if !dry_run {
            self.state.store.admit(Admit::State)?;
            let of = self.state.open_group_topic(&group_info, &topic_info)?;
            if self.cancel_delayed(&of, &delayed).await? < delayed.len() {
                return Err(moving());
            }
            tracing::info!(group, topic, ?jobs, "a delayed job was cancelled");
        }
        Ok(jobs)
    }

    /// Returns the delayed jobs with an id or key, or else the newest that was cancelled before.
    async fn find_delayed(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        selector: &JobSelector,
    ) -> Result<Vec<DelayedJob>, BrokerError> {
        let wanted = match selector {
            JobSelector::Search(wanted) if self.append.delayed(topic) > 0 => wanted.clone(),
            _ => return Ok(Vec::new()),
        };
        let topic = topic.config.topic_name.clone();
        let query = Query { topic, wanted, since_ms: 0, until_ms: i64::MAX - 1, max: MATCHES_MAX };
        let (mut open, mut cancelled) = (Vec::new(), None);
        for parked in self.inspect.query(&query).await?.parked {
            if self.state.is_cancelled_while_delayed(&parked.row, group.id)? {
                cancelled.get_or_insert((parked.row, parked.payload));
            } else if parked.due_ms.is_some() {
                open.push((parked.row, parked.payload));
            }
        }
        Ok(if open.is_empty() { Vec::from_iter(cancelled) } else { open })
    }

    /// Returns whether a selector names a job that waits in a queue, or runs.
    async fn has_queued(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        selector: &JobSelector,
    ) -> Result<bool, BrokerError> {
        let found = match self.find_unfinished(group, topic, selector.clone()).await {
            Err(BrokerError::NotFound(_)) => return Ok(false),
            found => found?.0,
        };
        Ok(found
            .iter()
            .any(|job| self.inspect.is_open(group.id, topic.id, (job.queue_id, job.offset))))
    }

    /// Durably finishes a job for a group, whether it waits or runs. A repetition succeeds.
    ///
    /// # Errors
    /// [`BrokerError::NotFound`], or [`BrokerError::IllegalOperation`] if the job is finished or a
    /// key names several.
    pub(crate) async fn cancel(
        &self,
        group: &str,
        topic: &str,
        selector: JobSelector,
    ) -> Result<Vec<CancelledJob>, BrokerError> {
        let (group_info, topic_info) = (self.state.group(group)?, self.state.topic(topic)?);
        let (found, is_cut) = self.find_unfinished(&group_info, &topic_info, selector).await?;
        self.state.store.admit(Admit::State)?;
        let group_topic = self.state.open_group_topic(&group_info, &topic_info)?;
        let mut jobs = {
            let gone = || BrokerError::TopicNotFound(topic.to_owned());
            let ledger = group_topic.open_ledger().ok_or_else(gone)?;
            let jobs = self.choose_jobs(&group_topic, &ledger, found);
            self.check_jobs(&jobs, group, is_cut)?;
            jobs
        };
        let offsets: Vec<_> = jobs.iter().map(|job| (job.queue_id, job.offset)).collect();
        self.settle.end_jobs(&group_topic, &offsets, ForcedEnd::Cancel).await?;
        // Its worker may have finished it meanwhile.
        jobs.retain(|job| self.is_cancelled(&group_topic, job));
        check_one(&jobs, group)?;
        tracing::info!(group, topic, ?jobs, "a job was cancelled");
        Ok(jobs)
    }

    /// Returns what [`Manager::cancel`] would return now, and changes nothing.
    pub(crate) async fn preview_cancel(
        &self,
        group: &str,
        topic: &str,
        selector: JobSelector,
    ) -> Result<Vec<CancelledJob>, BrokerError> {
        let (group_info, topic_info) = (self.state.group(group)?, self.state.topic(topic)?);
        let (mut jobs, is_cut) = self.find_unfinished(&group_info, &topic_info, selector).await?;
        if let Some(group_topic) = self.state.find_group_topic(group_info.id, topic_info.id)
            && let Some(ledger) = group_topic.open_ledger()
        {
            jobs = self.choose_jobs(&group_topic, &ledger, jobs);
        }
        self.check_jobs(&jobs, group, is_cut)?;
        Ok(jobs)
    }

    /// Like [`Manager::find_jobs`], for a group that may cancel them.
    async fn find_unfinished(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        selector: JobSelector,
    ) -> Result<(Vec<CancelledJob>, bool), BrokerError> {
        let name = &topic.config.topic_name;
        crate::core::state::lite::check_plain(group, name)?;
        let known = self.state.find_group_topic(group.id, topic.id);
        let is_wanted =
            |queue, offset| known.as_ref().is_none_or(|of| !self.has_finished(of, queue, offset));
        let found = self.find_jobs(name, selector, is_wanted).await?;
        self.check_reader(group, topic)?;
        Ok(found)
    }

    /// Returns the waiting and running jobs with their holders, or else those cancelled before.
    fn choose_jobs(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        found: Vec<CancelledJob>,
    ) -> Vec<CancelledJob> {
        let mut source =
            LogCandidates::of_topic(&self.state, of.topic, &of.group_name, &Filter::All, 0);
        let (mut jobs, done): (Vec<_>, Vec<_>) = found.into_iter().partition(|job| {
            (is_unread(ledger, job, &mut source) && !self.is_cancelled(of, job))
                || ledger.get(job.queue_id, job.offset).is_some()
        });
        if jobs.is_empty() {
            return done.into_iter().filter(|job| self.is_cancelled(of, job)).collect();
        }
        let now = self.state.now();
        for job in &mut jobs {
            let Some(lease) = ledger.get(job.queue_id, job.offset) else { continue };
            let holder = self.state.holders.name(lease.holder).as_deref().map(str::to_owned);
            job.holder = lease.is_leased(now).then(|| holder.unwrap_or_default());
        }
        jobs
    }

    fn check_jobs(
        &self,
        jobs: &[CancelledJob],
        group: &str,
        is_cut: bool,
    ) -> Result<(), BrokerError> {
        if jobs.is_empty() && is_cut {
            return Err(BrokerError::IllegalOperation(format!(
                "{group} has finished the newest jobs with this key, and the others are too many \
                 to search; name one by its id"
            )));
        }
        check_one(jobs, group)
    }

    /// Keeps a topic from retaining all messages or unique keys for a group that was named by mistake.
    pub(super) fn check_reader(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
    ) -> Result<(), BrokerError> {
        // Before a topic's first worker, its jobs can still be cancelled.
        let has_readers = !self.state.topic_queues(topic.id).group_topics().is_empty();
        if has_readers
            && (is_unique(&topic.config.attributes) || topic.config.keeps_unfinished())
            && self.state.find_group_topic(group.id, topic.id).is_none()
        {
            return Err(BrokerError::IllegalOperation(format!(
                "{} has never read {}; if it will, name that with group create --topics",
                group.config.group_name, topic.config.topic_name
            )));
        }
        Ok(())
    }

    pub(in crate::core) fn is_cancelled(&self, of: &GroupTopic, job: &CancelledJob) -> bool {
        of.notes.is_skipped(job.queue_id, job.offset)
    }

    /// Returns whether a group has finished a message, and not by a cancellation.
    fn has_finished(&self, of: &GroupTopic, queue: u32, offset: u64) -> bool {
        let Some(ledger) = of.open_ledger() else { return false };
        let mut source =
            LogCandidates::of_topic(&self.state, of.topic, &of.group_name, &Filter::All, 0);
        ledger.next(queue).is_some_and(|next| offset < next)
            && ledger.get(queue, offset).is_none()
            && !of.notes.is_skipped(queue, offset)
            && !ledger.is_in_lane(queue, offset, &mut source)
    }

    /// Also returns whether the search was cut short. It may skip unwanted jobs.
    async fn find_jobs(
        &self,
        topic: &str,
        selector: JobSelector,
        is_wanted: impl Fn(u32, u64) -> bool,
    ) -> Result<(Vec<CancelledJob>, bool), BrokerError> {
        let topic_id = self.state.topic(topic)?.id;
        let job = |queue_id, offset, payload: &[u8]| CancelledJob {
            message_id: message_id(payload),
            queue_id,
            offset,
            due: None,
            holder: None,
        };
        let (mut jobs, mut is_cut) = (Vec::new(), false);
        match selector {
            JobSelector::At(queue, offset) => {
                let key = QueueKey { topic: topic_id, queue };
                if let Some(entry) = self.state.entry(key, offset)?.filter(|it| it.offset == offset)
                {
                    jobs.push(job(queue, offset, &self.state.read_body(entry.position).await?));
                }
            }
            JobSelector::Search(MessageSelector::Key(key))
                if self.state.store.is_indexed(Some(topic_id)) && topic != GIVEN_UP_TOPIC =>
            {
                let found;
                (found, is_cut) =
                    self.inspect.pick_by_key(topic_id, &key, None, MATCHES_MAX, is_wanted).await?;
                jobs.extend(found.iter().map(|it| job(it.queue, it.entry.offset, &it.payload)));
            }
            JobSelector::Search(wanted) => {
                let (topic, until_ms) = (topic.to_owned(), i64::MAX - 1);
                let query = Query { topic, wanted, since_ms: 0, until_ms, max: MATCHES_MAX };
                let found = self.inspect.query(&query).await?.matches;
                is_cut = found.len() >= MATCHES_MAX;
                jobs.extend(found.iter().map(|it| job(it.queue, it.entry.offset, &it.payload)));
            }
        }
        if jobs.is_empty() {
            return Err(BrokerError::NotFound(format!(
                "no such message is in {topic} on this broker"
            )));
        }
        Ok((jobs, is_cut))
    }
}

fn is_unread(ledger: &Ledger, job: &CancelledJob, source: &mut LogCandidates<'_>) -> bool {
    ledger.next(job.queue_id).is_none_or(|next| job.offset >= next)
        || ledger.is_in_lane(job.queue_id, job.offset, source)
}

fn check_one(jobs: &[CancelledJob], group: &str) -> Result<(), BrokerError> {
    let Some(first) = jobs.first() else {
        return Err(BrokerError::IllegalOperation(format!("{group} has already finished the job")));
    };
    match jobs.iter().find(|job| job.message_id != first.message_id) {
        None => Ok(()),
        Some(other) => Err(BrokerError::IllegalOperation(format!(
            "{} jobs have this key, such as {} and {}; name one by its id",
            jobs.len(),
            first.message_id,
            other.message_id
        ))),
    }
}
