//! How a job has ended, from its result, the row of its end, its dead letter or its marks.
//!
//! Nothing follows from the lack of all four. In a group with results, the answer then says so.

use serde::de::DeserializeOwned;
use waybill_protocol::job::{
    CAUSE, JobName, JobRecord, JobState, JobStatus, SKIPPED, UNKNOWN, results,
};
use waybill_protocol::message::{StoredMessage, peek_properties, properties};
use waybill_protocol::names::dlq_topic;
use waybill_store::QueueKey;

use super::Inspector;
use super::job_status::{peek_property, property};
use crate::core::ends::keeps_results;
use crate::core::ledger::DeliveryRef;
use crate::core::settle::ends::unreported_failure;
use crate::core::settle::origin;
use crate::core::settle::results::key_of_id;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::end::JobEnd;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobNote;
use crate::rows::topic::TopicInfo;

const SKIPPED_ERROR: &str = "it was skipped: a reset, a filter or retention has moved the group \
                             past it, and no worker has reported its end";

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
        let notes = self.state.notes.open(group.id, topic.id);
        let key = message.map(|it| notes.key((it.queue, it.entry.offset)));
        let marks = message.map(|it| notes.marks((it.queue, it.entry.offset), &it.payload));
        let marks = marks.unwrap_or_default();
        let row = key.map(|key| self.state.job_end(key)).transpose()?.flatten();
        let of_row = row.as_ref().zip(known.as_ref()).and_then(|(row, known)| of_row(row, known));
        // A failure removes the mark, so this row is from before a replay.
        let of_row = of_row.filter(|_| !marks.has_succeeded);
        let ends = of_row.into_iter().chain(self.newest_result(search).await?);
        let mut end = ends.max_by_key(|end| end.status.ended_at);
        match end.as_mut().map(|end| &mut end.status) {
            Some(end) if matches!(end.state, JobState::Failed | JobState::Expired) => {
                let search = EndSearch { name: JobName::Id(&end.message_id), ..search };
                if let Some(JobRecord { status: letter, .. }) = self.newest_letter(search).await? {
                    (end.checkpoint, end.position) = (letter.checkpoint, letter.position);
                    end.error = end.error.take().or(letter.error);
                }
            }
            // Older versions wrote neither row nor mark.
            None if row.is_none() && !marks.has_succeeded && !marks.was_skipped => {
                end = self.newest_letter(search).await?
            }
            _ => {}
        }
        let Some(known) = known else { return Ok(end) };
        let is_passed = known.state == JobState::Finished;
        if let Some(mut end) = end.filter(|end| is_passed || end.status.state == known.state) {
            let JobStatus { queue_id, offset, position, stored_at, .. } = known;
            end.status = JobStatus { queue_id, offset, position, stored_at, ..end.status };
            return Ok(Some(end));
        }
        let mut job = JobRecord::from(known);
        if is_passed && marks.has_succeeded {
            job.status.state = JobState::Succeeded;
        } else if is_passed && marks.was_skipped {
            job.cause = Some(SKIPPED.to_owned());
            // After a filter, the note lasts until the next clean-up.
            let note = message.map(|it| notes.get(&self.state.store, (it.queue, it.entry.offset)));
            let note = note.filter(|it| !it.history.is_empty()).or(row.map(|row| row.note));
            job.history = note.unwrap_or_default().attempts();
            (job.status.state, job.status.error) = (JobState::Failed, Some(SKIPPED_ERROR.into()));
        } else if is_passed && keeps_results(&group.config) {
            job.cause = Some(UNKNOWN.to_owned());
        }
        Ok(Some(job))
    }

    /// Returns whether a job is known to have ended without any outcome of this delivery.
    pub(crate) async fn has_ended_without(
        &self,
        (group, topic): (&str, &str),
        delivery: DeliveryRef,
    ) -> Result<bool, BrokerError> {
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        let Some(of) = self.state.group_topic_by_name(group, topic)? else { return Ok(false) };
        if of.notes.is_put_off(&self.state.store, delivery) {
            return Ok(false);
        }
        if of.notes.is_skipped(queue, offset) {
            return Ok(true);
        }
        self.state.store.barrier().await?;
        let key = of.job(queue, offset);
        let end =
            self.state.job_end(key)?.filter(|end| end.state.is_some() || end.note.is_transferred);
        let mut reported = Vec::from_iter(end.map(|end| Some(end.note.put_off_pops)));
        if of.notes.keeps_results()
            && let Some(job) = self.state.job_message(of.topic, (queue, offset)).await?
        {
            let raw = peek_properties(&job.payload).unwrap_or_default();
            let id = self.state.job_id(raw, job.entry.position);
            let search = EndSearch { group, topic, name: JobName::Id(&id), since_ms: 0 };
            let marks = of.notes.marks((queue, offset), &job.payload);
            if marks.has_succeeded {
                reported.clear();
            }
            let found = self.results_of(search).await?;
            reported.extend(found.iter().map(|(_, it)| json_property(it, results::REPORTED)));
            if reported.is_empty() {
                return Ok(marks.was_skipped);
            }
        }
        // The result of an older version names no delivery.
        let lacks_it =
            |pops: &Option<Vec<i64>>| pops.as_ref().is_some_and(|it| !it.contains(&pop_time_ms));
        Ok(!reported.is_empty() && reported.iter().all(lacks_it))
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
        Some(JobStatus {
            state: if has_expired { JobState::Expired } else { JobState::Failed },
            topic: origin::of_dead_letter(&message.properties, group)?,
            attempts: message.reconsume_times.unsigned_abs(),
            ended_at: Some(message.store_timestamp),
            error,
            ..self.stored_status(&message, found.entry.position)
        })
    }
}

fn of_row(row: &JobEnd, message: &JobStatus) -> Option<JobRecord> {
    let mut record = JobRecord::from(JobStatus {
        state: row.state?,
        attempts: row.attempts,
        ended_at: Some(row.ended_at),
        error: row.note.error.clone(),
        ..message.clone()
    });
    record.history = row.note.attempts();
    Some(record)
}

fn json_property<T: DeserializeOwned>(found: &Match, name: &str) -> Option<T> {
    serde_json::from_str(properties::get(peek_properties(&found.payload).ok()?, name)?).ok()
}
