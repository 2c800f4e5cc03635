//! Writes the ends of jobs: one batch has the lease, the note, the dead letter and the result.

use std::collections::BTreeMap;

use bytes::Bytes;
use tracing::{info, warn};
use waybill_protocol::job::{JobState, results};
use waybill_protocol::names::dlq_topic;

use super::Settler;
use super::dead_letters::{DeadLetter, PendingCommit};
use super::outcome::{Effect, ForcedEnd, Outcome};
use super::results::JobResult;
use crate::core::append::send::EncodedMessage;
use crate::core::ends::{
    Failure, Job, Letter, LetterCause, NOTE_BYTES_MAX, NewEnd, PendingEnd, keeps_results,
};
use crate::core::ledger::Ending;
use crate::core::state::catalog::Writer;
use crate::core::state::create::topic_config;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::job_message::is_job_of;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::note::JobNote;
use waybill_store::{Admit, Batch, Keyspace, QueueKey};

/// The most bytes of messages, notes and results under one lock of a ledger.
const WRITE_BYTES_MAX: usize = 48 * 1024 * 1024;

/// The start of every error that no worker has reported.
pub(super) const NO_ATTEMPT_LEFT: &str = "no attempt is left";

/// The rows and messages that accompany the changes of a ledger.
#[derive(Default)]
pub(super) struct Ends {
    pub(super) rows: Batch,
    pub(super) dead: Vec<DeadLetter>,
    pub(super) results: Vec<JobResult>,
    /// The jobs whose marks are still to be added to the rows.
    pub(super) succeeded: Vec<Job>,
}

/// A result, or a dead letter with the end that gets its offset.
type EndMessage = (EncodedMessage, Option<Box<PendingEnd>>);

/// What remains to be written of a job that has failed or expired.
struct ClosedJob {
    /// Its dead letter, unless it is dropped.
    message: Option<EndMessage>,
    /// The note for its result.
    note: JobNote,
}

impl Settler {
    /// Durably ends those of the jobs that are unfinished, and returns their number.
    pub(in crate::core) async fn end_jobs(
        &self,
        of: &GroupTopic,
        jobs: &[Job],
        end: ForcedEnd,
    ) -> Result<usize, BrokerError> {
        let mut ended = 0;
        let (mut part, mut bytes) = (Vec::new(), 0);
        for &job in jobs {
            let mut message = None;
            if end != ForcedEnd::Cancel || of.notes.keeps_results() {
                message = self.state.job_message(of.topic, job).await?;
            }
            if message.as_ref().is_some_and(|it| !is_job_of(&of.group_name, &it.payload)) {
                continue;
            }
            let size = bytes_of_end(of, message.as_ref());
            if self.is_write_full(part.len(), bytes + size) {
                ended += self.end_at_once(of, &std::mem::take(&mut part), end).await?;
                bytes = 0;
            }
            bytes += size;
            part.push((job, message));
        }
        Ok(ended + self.end_at_once(of, &part, end).await?)
    }

    /// Returns whether a write of `jobs` must do without one more, with which it has `bytes`.
    pub(super) fn is_write_full(&self, jobs: usize, bytes: usize) -> bool {
        jobs >= self.state.rows_at_once()
            || (jobs > 0 && bytes > self.state.payload_bytes_max().min(WRITE_BYTES_MAX))
    }

    async fn end_at_once(
        &self,
        of: &GroupTopic,
        jobs: &[(Job, Option<Match>)],
        end: ForcedEnd,
    ) -> Result<usize, BrokerError> {
        let copies = end == ForcedEnd::Expire { dead_letter: true };
        self.state.store.admit(if copies { Admit::Append } else { Admit::State })?;
        let mut settlement = {
            let Some(ledger) = of.open_ledger() else { return Ok(0) };
            if end == ForcedEnd::Cancel
                && jobs.iter().any(|(job, _)| ledger.is_leaving(job.0, job.1))
            {
                let reason = "a job is moving to another broker just now; cancel it again";
                return Err(BrokerError::Busy(reason.into()));
            }
            let outcomes = jobs.iter().map(|(job, message)| Outcome::Force {
                job: *job,
                message: message.as_ref(),
                end,
            });
            self.apply(of, ledger, self.state.now(), outcomes)
        };
        self.complete(of, &mut settlement).await?;
        if end == ForcedEnd::Cancel {
            self.state.metrics.acked(settlement.applied as u64, 0);
        }
        Ok(settlement.effects.iter().filter(|effect| **effect == Effect::Ended).count())
    }

    /// Adds dead letters and their results to `batch`, and submits the batch.
    ///
    /// If the batch changes a ledger, the caller must hold that ledger's lock.
    pub(in crate::core) fn submit_with_dead_letters(
        &self,
        group: &str,
        dead: Vec<DeadLetter>,
        batch: Batch,
    ) -> PendingCommit {
        if dead.is_empty() {
            return PendingCommit { commit: self.state.store.submit(batch), topics: None };
        }
        self.submit_ends(group, batch, dead, Vec::new())
    }

    /// Submits the row that cancels a message that is in no queue yet, with its result.
    pub(in crate::core) fn submit_with_cancelled(
        &self,
        group: &str,
        payload: &Bytes,
        position: u64,
        cancellation: Vec<u8>,
    ) -> PendingCommit {
        let mut rows = Batch::new();
        rows.put(Keyspace::Meta, &cancellation, group.as_bytes());
        rows.require_format();
        let (state, payload) = (JobState::Cancelled, payload.clone());
        let results =
            vec![JobResult { state, payload, position, cancellation, ..JobResult::default() }];
        self.submit_ends(group, rows, Vec::new(), results)
    }

    /// Submits one batch. If it changes a ledger, the caller must hold that ledger's lock.
    #[inline(never)]
    pub(super) fn submit_ends(
        &self,
        group: &str,
        mut rows: Batch,
        dead: Vec<DeadLetter>,
        mut ended: Vec<JobResult>,
    ) -> PendingCommit {
        let has_results =
            self.state.catalog.group(group).is_some_and(|it| keeps_results(&it.config));
        let mut letters = Vec::with_capacity(dead.len());
        for letter in dead {
            let ClosedJob { message, note } =
                self.close_job(group, &letter, has_results, &mut rows);
            letters.extend(message);
            if letter.cause == LetterCause::Attempts
                && letter.lease.is_some_and(|lease| note.has_failed_before(lease.pop_time_ms))
            {
                continue;
            }
            let DeadLetter {
                payload, position, attempts, cause, result: body, pop_time_ms, ..
            } = letter;
            ended.push(JobResult {
                state: cause.state(),
                payload,
                position,
                attempts,
                pop_time_ms,
                body,
                note,
                cancellation: Vec::new(),
                // A failed parent keeps its joins for a redrive.
                joins: None,
            });
        }
        let mut by_topic = Vec::new();
        if !letters.is_empty() {
            self.state.metrics.dead_letters(group, letters.len() as u64);
            info!(group, messages = letters.len(), "moved messages to the dead-letter topic");
            by_topic.push((dlq_topic(group), letters));
        }
        let mut children = Vec::new();
        if has_results && !ended.is_empty() {
            let topic = results::topic(group);
            let (now, shift) = (self.state.date(), self.state.date_shift());
            let encoded = ended
                .into_iter()
                .filter_map(|end| self.encode_result(&topic, end, (now, shift), &mut children));
            let messages = encoded.map(|message| (message, None)).collect();
            by_topic.push((topic, messages));
        }
        let commit = self.append_and_submit(&mut self.state.catalog.writer(), by_topic, rows);
        if !children.is_empty() {
            self.state.joins.announce(children);
        }
        commit
    }

    /// Ends and counts the job of a letter, if it has one, and encodes the letter.
    fn close_job(
        &self,
        group: &str,
        letter: &DeadLetter,
        has_result: bool,
        rows: &mut Batch,
    ) -> ClosedJob {
        let state = &*self.state;
        let DeadLetter { cause, attempts, pop_time_ms, .. } = *letter;
        let of = letter.job.and_then(|key| state.find_group_topic(key.group, key.queue.topic));
        let mut note = JobNote::default();
        if let (Some(of), Some(key)) = (&of, letter.job) {
            note = of.notes.get(&state.store, (key.queue.queue, key.offset));
            if let Some(lease) = &letter.lease {
                state.note_unacknowledged(&mut note, lease);
                if cause == LetterCause::Attempts && !lease.is_released() {
                    state.workers.lock().stranded.add_expired(key, *lease);
                }
            }
            state.exits.explain(key.group, note.history.iter_mut().map(|noted| &mut noted.facts));
        }
        let mut message = None;
        if cause != LetterCause::ExpiredAndDropped {
            message = self.dead_letter(group, letter, &note);
        }
        // The letter has only a worker's own error. The row and the result always have one.
        if cause == LetterCause::Attempts && note.error.is_none() {
            note.error = Some(unreported_failure(letter.deaths, &note));
        }
        let mut pending = None;
        if let (Some(of), Some(key)) = (&of, letter.job) {
            let is_expired = cause.state() == JobState::Expired;
            let ending = if is_expired { Ending::Expired } else { Ending::Dead };
            state.count_job_end(of, &letter.payload, ending);
            let failure = Failure {
                cause,
                note: &mut note,
                attempts,
                lease: letter.lease.as_ref(),
                pop_time_ms,
                has_result,
                now_ms: state.now(),
                date_ms: state.date(),
            };
            let job = (key.queue.queue, key.offset);
            pending = of.notes.end_job(job, NewEnd::Failure(failure), rows);
        }
        ClosedJob { message: message.map(|message| (message, pending)), note }
    }

    /// Appends messages to the first queue of their topics, which are created if needed.
    ///
    /// The writer is kept until the batch is submitted, so that no message precedes its topic.
    pub(super) fn append_and_submit(
        &self,
        writer: &mut Writer<'_>,
        by_name: Vec<(String, Vec<EndMessage>)>,
        mut batch: Batch,
    ) -> PendingCommit {
        let mut by_id = BTreeMap::new();
        for (name, messages) in by_name {
            match self.topic_of_group(writer, &name, &mut batch) {
                Ok(topic) => drop(by_id.insert(topic, messages)),
                Err(error) => {
                    self.state.metrics.damaged_message();
                    warn!(topic = name, %error, "dropping messages: cannot create their topic");
                }
            }
        }
        let topics: Vec<_> = by_id.keys().map(|topic| self.state.topic_queues(*topic)).collect();
        let counters: Vec<_> =
            topics.iter().map(|it| it.next_offset(0, &self.state.store)).collect();
        let mut offsets: Vec<_> = counters.iter().map(|counter| counter.lock()).collect();
        for ((topic, messages), next) in by_id.into_iter().zip(&mut offsets) {
            for (message, end) in messages {
                let queue = QueueKey { topic, queue: 0 };
                batch.append(queue, **next, message.meta, &message.payload);
                if let Some(end) = end {
                    end.put(Letter { queue, offset: **next }, &mut batch);
                }
                **next += 1;
            }
        }
        PendingCommit { commit: self.state.store.submit(batch), topics: Some(topics.into()) }
    }

    fn topic_of_group(
        &self,
        writer: &mut Writer<'_>,
        name: &str,
        batch: &mut Batch,
    ) -> Result<u32, BrokerError> {
        if let Some(topic) = self.state.catalog.topic(name) {
            return Ok(topic.id);
        }
        let topic =
            writer.put_topic(topic_config(name, 1, BTreeMap::new()), self.state.date(), batch)?;
        self.state.index_ends(name, topic.id);
        info!(topic = name, "topic created for dead letters or results");
        Ok(topic.id)
    }
}

/// Returns the most that a job adds to a write, apart from the body of its result.
pub(super) fn bytes_of_end(of: &GroupTopic, message: Option<&Match>) -> usize {
    let len = message.map_or(0, |message| message.payload.len());
    // The job may get a note before the ledger is locked.
    len + NOTE_BYTES_MAX + of.notes.result_bytes(len)
}

/// Explains a job that has used up its attempts without an error from any worker.
pub(in crate::core) fn unreported_failure(deaths: u32, note: &JobNote) -> String {
    match note.history.last().and_then(|last| last.facts.error.as_deref()) {
        _ if deaths > 0 => format!("{NO_ATTEMPT_LEFT}; workers that died with the job: {deaths}"),
        Some(cause) => format!("{NO_ATTEMPT_LEFT}; {cause}"),
        None => format!("{NO_ATTEMPT_LEFT}; each timed out, or failed without a reason"),
    }
}
