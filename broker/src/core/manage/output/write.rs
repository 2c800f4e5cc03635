//! Stores the text of a delivery, if that is the job's latest and there is space.

use std::collections::HashMap;

use tokio::time::Instant;
use tracing::warn;
use waybill_ops::logs::LogLimiter;
use waybill_protocol::internal::output::{OutputReceipt, OutputWrite, WRITE_BYTES_MAX};
use waybill_protocol::message::StoredMessage;
use waybill_store::{Admit, StoreError};

use super::budget::{Budget, share, start_of};
use crate::core::ends::Letter;
use crate::core::manage::Manager;
use crate::core::state::first_stored;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::output::{Standing, queue_of};
use crate::error::BrokerError;
use crate::rows::output::{self, Chunk, JOB, OUTPUT_TOPIC, Origin};

/// The most text of one message, which fits into a write of the smallest log.
const CHUNK_BYTES: u64 = 16 * 1024;
/// The age at which a measurement of the space is repeated.
const MEASURED_MS: i64 = 1_000;
/// A full log has this part of the usual space for output, so that small queues still write.
const FULL_LOG_DIVISOR: u64 = 8;
/// The number of deliveries whose bytes are counted. The count then begins anew.
const WRITERS_MAX: usize = 16_384;
/// The time after a cancel or a failure in which the job's last delivery may still write.
const LAST_WORDS_MS: i64 = 600_000;

/// The bytes that are kept of one delivery.
#[derive(Default)]
struct KeptBytes {
    start: u64,
    tails: u64,
    /// The last chunk records a gap, so a further refusal needs none.
    ends_in_gap: bool,
}

/// What the writers of output share.
#[derive(Default)]
pub(super) struct Account {
    /// The time of the last measurement, and the space for all output that it has found.
    space: Option<(i64, u64)>,
    /// The kept bytes by job and pop time, since a writer may state any position.
    kept: HashMap<(String, i64), KeptBytes>,
    refusals: LogLimiter,
}

impl Account {
    /// Returns the pieces of a write that are kept, and the reason if they are not all of it.
    fn admit<'a>(
        &mut self,
        budget: Budget,
        job: &str,
        write: &'a OutputWrite,
    ) -> (Vec<(u64, &'a str)>, Option<String>) {
        if self.kept.len() >= WRITERS_MAX {
            self.kept.clear();
        }
        let earlier = self.kept.entry((job.to_owned(), write.pop_time)).or_default();
        let (kept, refusal) = if write.is_tail {
            budget.admit_tail(earlier.tails, &write.text)
        } else {
            budget.admit(write.from.max(earlier.start), &write.text)
        };
        let bytes = kept.len() as u64;
        *(if write.is_tail { &mut earlier.tails } else { &mut earlier.start }) += bytes;
        earlier.ends_in_gap &= kept.is_empty();
        if write.is_tail && !kept.is_empty() {
            let from = write.from.saturating_add(write.text.len() as u64 - bytes);
            return (split(from, kept), refusal);
        }
        let mut pieces = split(write.from, kept);
        if refusal.is_some() && !std::mem::replace(&mut earlier.ends_in_gap, true) {
            // Readers skip all that a gap covers, and the tail may bring the refused text again.
            pieces.push((write.from.saturating_add(bytes + 1), ""));
        }
        (pieces, refusal)
    }
}

impl Manager {
    /// Durably appends text to the output of a job, or as much of it as there is space for.
    ///
    /// # Errors
    /// The job has succeeded or was delivered again, the text is too long, or the store fails.
    pub(crate) async fn write_output(
        &self,
        names: (&str, &str),
        write: &OutputWrite,
    ) -> Result<OutputReceipt, BrokerError> {
        match self.try_write_output(names, write).await {
            // The job may have failed just now, and the record of that is read from the log.
            Err(BrokerError::StaleHandle(_)) => self.state.store.barrier().await?,
            answer => return answer,
        };
        self.try_write_output(names, write).await
    }

    async fn try_write_output(
        &self,
        (group, topic): (&str, &str),
        write: &OutputWrite,
    ) -> Result<OutputReceipt, BrokerError> {
        let bytes = write.text.len();
        if bytes > WRITE_BYTES_MAX {
            let reason = format!("the text has {bytes} bytes; write {WRITE_BYTES_MAX} at a time");
            return Err(BrokerError::InvalidParameter(reason));
        }
        let of = self.state.group_topic_by_name(group, topic)?.ok_or_else(too_late)?;
        self.with_attempt(&of, write, |_attempt| Ok(()))?;
        let has_space = match self.state.store.admit(Admit::Append) {
            // The last space of a disk is for the ends of jobs, and for the records of their gaps.
            Err(StoreError::DiskFull) => self.state.store.admit(Admit::State).map(|()| false)?,
            admitted => admitted.map(|()| true)?,
        };
        let message = self.state.job_message(of.topic, (write.queue_id, write.offset)).await?;
        let mut message = message.ok_or_else(too_late)?;
        let stored = StoredMessage::decode(&mut message.payload).map_err(|_damage| too_late())?;
        let id = self.state.job_id(&stored.properties, message.entry.position);
        let origin = Origin {
            born_ms: stored.born_timestamp,
            stored_ms: first_stored::of(&stored.properties, stored.store_timestamp),
        };
        let job = output::key(of.group, of.topic, &id);
        let output_topic = self.state.hidden_topic(OUTPUT_TOPIC).await?;
        self.state.store.index_property(queue_of(output_topic), JOB);

        let mut account = self.output.account.lock().await;
        let budget =
            if has_space { self.budget_of(&mut account, of.topic)? } else { Budget::default() };
        let standing = Standing::Unfinished((write.queue_id, write.offset));
        let (last_commit, refusal) = self.with_attempt(&of, write, |attempt| {
            let (pieces, refusal) = account.admit(budget, &job, write);
            let mut commit = None;
            for (from, text) in pieces {
                let chunk = Chunk {
                    job: job.clone(),
                    origin: Some(origin),
                    pop_time_ms: write.pop_time,
                    attempt,
                    from,
                    text: text.to_owned(),
                };
                commit = Some(self.append_chunk(output_topic, chunk, standing)?);
            }
            Ok((commit, refusal))
        })?;
        let refusal = refusal
            .map(|reason| if has_space { reason } else { "the broker's disk is full".to_owned() });
        if let Some(reason) = &refusal
            && account.refusals.record(Instant::now().into_std()).is_some()
        {
            warn!(group, topic, id, reason, "some output of a job is not kept");
        }
        drop(account);
        if let Some(commit) = last_commit {
            commit.await?;
            self.output.readers.wake(&job);
        }
        Ok(OutputReceipt { refusal })
    }

    /// Calls `act` with the attempt of the write's delivery, under the lock of its ledger.
    ///
    /// So no text enters the log after the job's success, or after the next delivery has begun. A
    /// delivery that has timed out, has failed or was cancelled may still say its last words.
    fn with_attempt<T>(
        &self,
        of: &GroupTopic,
        write: &OutputWrite,
        act: impl FnOnce(u32) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let state = &*self.state;
        let OutputWrite { queue_id, offset, pop_time, .. } = *write;
        let ledger = of.open_ledger().ok_or_else(too_late)?;
        if let Some(lease) = ledger.get(queue_id, offset) {
            if lease.pop_time_ms != pop_time || lease.is_deferred() {
                return Err(too_late());
            }
            return act(lease.delivered_attempt());
        }
        let times = (state.now(), state.date());
        let last = of.notes.last_delivery(&state.store, (queue_id, offset), times)?;
        let last = last.ok_or_else(too_late)?;
        let is_redriven =
            |letter: Letter| state.redrive_marks.is_undone(letter.queue, letter.offset);
        if last.pop_time_ms != pop_time
            || last.age_ms > LAST_WORDS_MS
            || last.letter.is_some_and(is_redriven)
        {
            return Err(too_late());
        }
        act(last.attempt)
    }

    fn budget_of(&self, account: &mut Account, topic: u32) -> Result<Budget, StoreError> {
        let now_ms = self.state.now();
        let mut space = match account.space {
            Some((then_ms, space)) if now_ms - then_ms < MEASURED_MS => space,
            _ => account.space.insert((now_ms, self.retention.output_space()?)).1,
        };
        if self.append.lacks_space() {
            space /= FULL_LOG_DIVISOR;
        }
        let queues = self.state.catalog.topic_count() as u64;
        let ceiling = self.append.output_ceiling(topic);
        let table = self.state.output.lock();
        let stored = table.bytes_of(topic);
        Ok(Budget {
            share: share(space, table.total_bytes() - stored, queues).min(ceiling),
            stored,
        })
    }
}

fn too_late() -> BrokerError {
    BrokerError::StaleHandle("the job has ended, or was delivered again".into())
}

/// Returns the texts of the chunks, each with the bytes before it.
fn split(mut from: u64, mut text: &str) -> Vec<(u64, &str)> {
    let mut pieces = Vec::new();
    while !text.is_empty() {
        let piece = start_of(text, CHUNK_BYTES);
        pieces.push((from, piece));
        from = from.saturating_add(piece.len() as u64);
        text = text.get(piece.len()..).unwrap_or_default();
    }
    pieces
}
