//! Finds the results and dead letters of a job, which `ends` ranks with its other records.

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use waybill_protocol::job::{CAUSE, JobJoins, JobName, JobRecord, JobState, JobStatus, results};
use waybill_protocol::message::{StoredMessage, peek_properties, properties};
use waybill_protocol::names::dlq_topic;
use waybill_store::QueueKey;

use super::Inspector;
use super::job_status::{peek_property, property};
use crate::core::ends::{EndMessages, EndRecords, keeps_results};
use crate::core::settle::ends::unreported_failure;
use crate::core::settle::late_outcomes::ResultSearch;
use crate::core::settle::origin;
use crate::core::settle::results::key_of_id;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobNote;
use crate::rows::topic::TopicInfo;

/// The ends that can be those of one job.
#[derive(Clone, Copy)]
struct EndSearch<'a> {
    group: &'a str,
    topic: &'a str,
    name: JobName<'a>,
    /// Earlier ends are those of the job before its redrive.
    since_ms: i64,
}

impl EndSearch<'_> {
    fn wants(&self, end: &JobStatus) -> bool {
        let is_named = match self.name {
            JobName::Id(id) => end.message_id == id,
            JobName::Key(key) => end.keys.iter().any(|own| own == key),
        };
        is_named && end.topic == self.topic && end.stored_at >= self.since_ms
    }
}

impl Inspector {
    /// Finds the end of a job. `known` is the status of its `message`, which it may have outlived.
    ///
    /// The end must have been committed.
    pub(super) async fn find_end(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        name: JobName<'_>,
        (known, message): (Option<JobStatus>, Option<&Match>),
    ) -> Result<Option<JobRecord>, BrokerError> {
        let search = EndSearch {
            group: &group.config.group_name,
            topic: &topic.config.topic_name,
            name: known.as_ref().map_or(name, |known| JobName::Id(&known.message_id)),
            since_ms: known.as_ref().map_or(0, |known| known.stored_at),
        };
        let mut records = EndRecords::default();
        if let Some(message) = message {
            let notes = self.state.notes.open(group.id, topic.id);
            let job = (message.queue, message.entry.offset);
            records = self.state.read_end(&notes, job, Some(&message.payload[..]))?;
        }
        let mut messages = EndMessages { result: self.newest_result(search).await?, letter: None };
        if records.needs_letter(&messages) {
            // A key may name several jobs, and the letter must be that of the result's.
            let id = messages.result.as_ref().map(|result| result.status.message_id.as_str());
            let search = EndSearch { name: id.map_or(search.name, JobName::Id), ..search };
            messages.letter = self.newest_letter(search).await?;
        }
        Ok(records.describe(known, messages, keeps_results(&group.config)))
    }

    /// Returns whether the job of a job queue is unfinished, or has a dead letter to redrive.
    pub(in crate::core) async fn may_run_again(
        &self,
        of: &GroupTopic,
        id: &str,
    ) -> Result<bool, BrokerError> {
        let queue = of.group_name.as_str();
        let search = EndSearch { group: queue, topic: queue, name: JobName::Id(id), since_ms: 0 };
        // A failure or a redrive between two looks would hide the job from both.
        for _ in 0..2 {
            self.state.store.barrier().await?;
            let found = self.named(queue, search.name).await?;
            let is_open =
                |job: &Match| self.is_open(of.group, of.topic, (job.queue, job.entry.offset));
            if found.cut_at.is_some()
                || found.matches.iter().any(is_open)
                || self.newest_letter(search).await?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the results of a job, the last in the log first.
    async fn results_of(
        &self,
        search: EndSearch<'_>,
    ) -> Result<Vec<(JobStatus, Match)>, BrokerError> {
        let (JobName::Id(text) | JobName::Key(text)) = search.name;
        let found =
            self.named(&results::topic(search.group), JobName::Key(&key_of_id(text))).await?;
        let read = found.matches.into_iter().filter_map(|it| Some((self.result_status(&it)?, it)));
        Ok(read.filter(|(end, _)| search.wants(end)).collect())
    }

    async fn newest_result(&self, search: EndSearch<'_>) -> Result<Option<JobRecord>, BrokerError> {
        // A transfer may have appended the result of an older job.
        let all = self.results_of(search).await?.into_iter().rev();
        Ok(all.max_by_key(|(end, _)| end.stored_at).map(|(end, found)| {
            let mut record =
                JobRecord::tagged(end, peek_property(&found.payload, results::JOB_TAG));
            record.history = json_property(&found, results::HISTORY).unwrap_or_default();
            record
        }))
    }

    /// Returns a job's joins. Those of a job that can no longer run are only in its result.
    pub(super) async fn joins_of(
        &self,
        group: &GroupInfo,
        job: &JobStatus,
    ) -> Result<Option<JobJoins>, BrokerError> {
        let queue = &group.config.group_name;
        // The group of a job queue may also read other topics, whose jobs can have the same ids.
        if job.topic != *queue {
            return Ok(None);
        }
        if !matches!(job.state, JobState::Succeeded | JobState::Cancelled) {
            return Ok(self.state.joins_of_id(group.id, &job.message_id));
        }
        let name = JobName::Id(&job.message_id);
        let search = EndSearch { group: queue, topic: queue, name, since_ms: 0 };
        let results = self.results_of(search).await?.into_iter().rev();
        let newest = results.max_by_key(|(end, _)| end.stored_at);
        Ok(newest.and_then(|(_, found)| json_property(&found, results::JOINS)))
    }

    /// Completes the status of a dead letter, which knows neither its job's send nor its start.
    pub(super) async fn add_times_of_result(
        &self,
        group: &str,
        job: &mut JobStatus,
    ) -> Result<(), BrokerError> {
        let name = JobName::Id(&job.message_id);
        let search = EndSearch { group, topic: &job.topic, name, since_ms: 0 };
        let result = self.newest_result(search).await?;
        if let Some(result) = result.filter(|result| result.status.state == job.state) {
            job.stored_at = result.status.stored_at;
            job.started_at = result.status.started_at;
            job.attempts = result.status.attempts;
        }
        Ok(())
    }

    /// A dead letter that was redriven or withdrawn is no end.
    async fn newest_letter(&self, search: EndSearch<'_>) -> Result<Option<JobRecord>, BrokerError> {
        let name = dlq_topic(search.group);
        let Some(topic) = self.state.catalog.topic(&name) else { return Ok(None) };
        let mut found = self.named(&name, search.name).await?.matches;
        found.retain(|Match { queue, entry, .. }| {
            let key = QueueKey { topic: topic.id, queue: *queue };
            !self.state.redrive_marks.is_undone(key, entry.offset)
        });
        Ok(found.iter().find_map(|it| {
            let end = self.letter_status(search.group, it).filter(|end| search.wants(end))?;
            Some(JobRecord::tagged(end, peek_property(&it.payload, properties::TAGS)))
        }))
    }

    pub(super) fn result_status(&self, found: &Match) -> Option<JobStatus> {
        let message = StoredMessage::decode(&mut found.payload.clone()).ok()?;
        let own = self.stored_status(&message, found.entry.position);
        let state = JobState::of_word(&property::<String>(&message, properties::TAGS)?);
        Some(JobStatus {
            state: state.filter(|state| state.has_ended())?,
            message_id: property(&message, results::JOB_ID)?,
            topic: property(&message, results::JOB_TOPIC)?,
            keys: own.keys.into_iter().skip(1).collect(),
            attempts: property(&message, results::ATTEMPTS)?,
            broker: own.broker,
            stored_at: property(&message, results::STORED_AT)?,
            started_at: property(&message, results::STARTED_AT),
            ended_at: Some(message.born_timestamp),
            error: property(&message, properties::LAST_ERROR),
            result: Some(message.body).filter(|body| !body.is_empty()),
            ..JobStatus::default()
        })
    }

    pub(in crate::core) fn letter_status(&self, group: &str, found: &Match) -> Option<JobStatus> {
        let message = StoredMessage::decode(&mut found.payload.clone()).ok()?;
        let cause = properties::get(&message.properties, CAUSE);
        let has_expired = cause == Some(JobState::Expired.word());
        let mut error = property(&message, properties::LAST_ERROR);
        if error.is_none() && cause.is_none() {
            let deaths = property(&message, properties::HOLDER_DEATHS).unwrap_or(0);
            error = Some(unreported_failure(deaths, &JobNote::default()));
        }
        let own = self.stored_status(&message, found.entry.position);
        Some(JobStatus {
            state: if has_expired { JobState::Expired } else { JobState::Failed },
            topic: origin::of_dead_letter(&message.properties, group)?,
            attempts: message.reconsume_times.unsigned_abs(),
            ended_at: Some(own.stored_at),
            error,
            ..own
        })
    }
}

impl ResultSearch for Inspector {
    fn find_results<'a>(
        &'a self,
        group: &'a str,
        topic: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, BrokerError>> {
        Box::pin(async move {
            let search = EndSearch { group, topic, name: JobName::Id(id), since_ms: 0 };
            let results = self.results_of(search).await?;
            Ok(results.into_iter().map(|(_, message)| message.payload).collect())
        })
    }
}

fn json_property<T: DeserializeOwned>(found: &Match, name: &str) -> Option<T> {
    serde_json::from_str(properties::get(peek_properties(&found.payload).ok()?, name)?).ok()
}
