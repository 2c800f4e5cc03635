//! Writes the ends of jobs: one batch has the lease, the note, the dead letter and the result.

use std::collections::BTreeMap;

use bytes::Bytes;
use tracing::{info, warn};
use waybill_protocol::job::{JobState, results};
use waybill_protocol::names::dlq_topic;

use super::Settler;
use super::dead_letters::{DeadLetter, LetterCause, PendingCommit};
use super::outcome::{Effect, ForcedEnd, Outcome};
use super::results::JobResult;
use crate::core::append::send::EncodedMessage;
use crate::core::ends::{Job, MarkEvent, NOTE_BYTES_MAX, keeps_results};
use crate::core::ledger::Ending;
use crate::core::state::catalog::Writer;
use crate::core::state::create::topic_config;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::job_message::is_job_of;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::end::JobEnd;
use crate::rows::note::{JobKey, JobNote};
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
type EndMessage = (EncodedMessage, Option<(JobKey, JobEnd)>);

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
            let note = self.close_note(&letter, has_results, &mut rows);
            let mut explained = note.clone();
            if letter.cause == LetterCause::Attempts {
                explained.error.get_or_insert_with(|| unreported_failure(letter.deaths, &note));
            }
            let end = letter.job.map(|job| {
                let (state, attempts) = (Some(letter.cause.state()), letter.attempts);
                let (ended_at, note) = (self.state.date(), explained.clone());
                let is_open = !has_results && letter.cause != LetterCause::FailedForGood;
                let earlier_pops =
                    letter.lease.filter(|_| is_open).map_or(0..0, |it| it.earlier_pops());
                (job, JobEnd { state, attempts, ended_at, note, earlier_pops })
            });
            if letter.cause != LetterCause::ExpiredAndDropped {
                letters.extend(self.dead_letter(group, &letter, &note).map(|it| (it, end)));
            } else if let Some((job, end)) = end.filter(|_| has_results) {
                end.put(job, &mut rows);
            }
            // The worker only seemed to return, and the result of its failure is written already.
            if letter.cause == LetterCause::Attempts
                && letter.lease.is_some_and(|it| {
                    note.withdrawn_pop == Some(it.pop_time_ms)
                        && note.late_pops.contains(&it.pop_time_ms)
                })
            {
                continue;
            }
            let DeadLetter {
                payload, position, attempts, cause, result: body, pop_time_ms, ..
            } = letter;
            let (state, note) = (cause.state(), explained);
            ended.push(JobResult {
                state,
                payload,
                position,
                attempts,
                pop_time_ms,
                body,
                note,
                cancellation: Vec::new(),
            });
        }
        let mut by_topic = Vec::new();
        if !letters.is_empty() {
            self.state.metrics.dead_letters(group, letters.len() as u64);
            info!(group, messages = letters.len(), "moved messages to the dead-letter topic");
            by_topic.push((dlq_topic(group), letters));
        }
        if has_results && !ended.is_empty() {
            let topic = results::topic(group);
            let (now, shift) = (self.state.date(), self.state.date_shift());
            let encoded =
                ended.into_iter().filter_map(|end| self.encode_result(&topic, end, now, shift));
            let messages = encoded.map(|message| (message, None)).collect();
            by_topic.push((topic, messages));
        }
        self.append_and_submit(&mut self.state.catalog.writer(), by_topic, rows)
    }

    /// Counts a letter's job as ended. Returns its note, with its last delivery.
    fn close_note(&self, letter: &DeadLetter, has_results: bool, rows: &mut Batch) -> JobNote {
        let of = letter.job.and_then(|job| self.state.find_group_topic(job.group, job.queue.topic));
        let (Some(of), Some(JobKey { queue, offset, .. })) = (of, letter.job) else {
            return JobNote::default();
        };
        let is_expired = letter.cause.state() == JobState::Expired;
        of.stats.count(if is_expired { Ending::Expired } else { Ending::Dead }, 1);
        let job = (queue.queue, offset);
        let mut note = of.notes.get(&self.state.store, job);
        let mut rest = JobNote { cancelled_ms: note.cancelled_ms, ..JobNote::default() };
        // Nothing else would tell such a job from one that has succeeded.
        if letter.cause == LetterCause::ExpiredAndDropped && !has_results {
            rest.cancelled_ms = Some(self.state.now());
        }
        rest.is_expired = is_expired && rest.cancelled_ms.is_some();
        if let Some(lease) = &letter.lease {
            self.state.note_unacknowledged(&mut note, lease);
            if letter.cause == LetterCause::Attempts && !lease.is_released() {
                self.state.outages.update(|table| table.add_expired(of.notes.key(job), *lease));
            }
        }
        if let Some(pop_time_ms) = letter.pop_time_ms {
            note.add_outcome(pop_time_ms);
        }
        if letter.cause == LetterCause::FailedForGood || rest.cancelled_ms.is_some() {
            note.late_pops.clear();
        }
        note.late_pops.iter().for_each(|pop_time_ms| of.notes.expect_late_acks(*pop_time_ms));
        of.notes.mark(MarkEvent::Failure, job, rows);
        of.notes.put(job, rest, rows);
        of.notes.announce_end(job);
        note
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
                batch.append(QueueKey { topic, queue: 0 }, **next, message.meta, &message.payload);
                if let Some((job, mut end)) = end {
                    end.note.dead_letter = Some((topic, **next));
                    end.put(job, &mut batch);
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
