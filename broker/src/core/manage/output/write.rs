//! Stores the text of a delivery, if that is the job's latest and there is space.

use std::collections::HashMap;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::warn;
use waybill_ops::logs::LogLimiter;
use waybill_protocol::internal::output::{OutputReceipt, OutputWrite, WRITE_BYTES_MAX};
use waybill_protocol::message::peek_properties;
use waybill_store::{Admit, Batch, Commit, StoreError};

use super::budget::{Budget, start_of};
use super::queue_of;
use crate::core::append::send::{encode, own_message};
use crate::core::manage::Manager;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::output::{self, Chunk, JOB, OUTPUT_TOPIC};

/// The most text of one message, which fits into a write of the smallest log.
const CHUNK_BYTES: u64 = 16 * 1024;
/// The age at which a measurement of the space is repeated. Writes are deducted meanwhile.
const MEASURED_MS: i64 = 1_000;
/// The number of deliveries whose bytes are counted. The count then begins anew.
const WRITERS_MAX: usize = 16_384;

/// What the writers of output share.
#[derive(Default)]
pub(super) struct Account {
    pub(super) budget: Budget,
    measured_ms: Option<i64>,
    /// The [`Chunk::total`] of the next chunk.
    pub(super) total: u64,
    /// The offset and the total of the oldest stored chunk, as last read.
    oldest: Option<(u64, u64)>,
    /// The kept bytes by job and pop time, since a writer may state any position.
    kept: HashMap<(String, i64), u64>,
    refusals: LogLimiter,
}

impl Manager {
    /// Durably appends text to the output of a job, or as much of it as there is space for.
    ///
    /// # Errors
    /// The job has ended or was delivered again, the text is too long, or the store fails.
    pub(crate) async fn write_output(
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
        attempt_of(&of, write, |_attempt| Ok(()))?;
        match self.state.store.admit(Admit::Append) {
            // The last space of a disk is for the ends of jobs.
            Err(StoreError::DiskFull) => {
                return Ok(OutputReceipt { refusal: Some("the broker's disk is full".to_owned()) });
            }
            admitted => admitted?,
        }
        let message = self.state.job_message(of.topic, (write.queue_id, write.offset)).await?;
        let message = message.ok_or_else(too_late)?;
        let properties = peek_properties(&message.payload).unwrap_or_default();
        let id = self.state.job_id(properties, message.entry.position);
        let job = output::key(of.group, of.topic, &id);
        let output_topic = self.state.hidden_topic(OUTPUT_TOPIC).await?;
        self.state.store.index_property(queue_of(output_topic), JOB);

        let mut account = self.output.account.lock().await;
        self.measure_output(&mut account, output_topic).await?;
        if account.kept.len() >= WRITERS_MAX {
            account.kept.clear();
        }
        let budget = account.budget;
        let earlier = account.kept.entry((job.clone(), write.pop_time)).or_default();
        let (kept, refusal) = budget.admit(write.from.max(*earlier), &write.text);
        *earlier += kept.len() as u64;
        let mut pieces = split(write.from, kept);
        if let Some(reason) = &refusal {
            if account.budget.admits_gap() {
                pieces.push((write.from.saturating_add(bytes as u64), ""));
            }
            if account.refusals.record(Instant::now().into_std()).is_some() {
                warn!(group, topic, id, reason, "some output of a job is not kept");
            }
        }
        let last_commit = attempt_of(&of, write, |attempt| {
            let mut commit = None;
            for (from, text) in pieces {
                let chunk = Chunk {
                    job: job.clone(),
                    pop_time_ms: write.pop_time,
                    attempt,
                    from,
                    total: account.total,
                    text: text.to_owned(),
                };
                commit = Some(self.append_chunk(&mut account, output_topic, chunk)?);
            }
            Ok(commit)
        })?;
        drop(account);
        if let Some(commit) = last_commit {
            commit.await?;
            self.output.readers.wake(&job);
        }
        Ok(OutputReceipt { refusal })
    }

    pub(super) fn append_chunk(
        &self,
        account: &mut Account,
        topic: u32,
        chunk: Chunk,
    ) -> Result<Commit, BrokerError> {
        let state = &self.state;
        let properties = chunk.properties();
        let body = Bytes::from(chunk.text);
        let stored = own_message(OUTPUT_TOPIC, state.store_host(), state.date(), body, properties);
        let message = encode(&stored)?;
        account.total += message.payload.len() as u64;
        account.budget.spend(message.payload.len() as u64);
        let counter = state.topic_queues(topic).next_offset(0, &state.store);
        let mut next = counter.lock();
        let mut batch = Batch::new();
        batch.append(queue_of(topic), *next, message.meta, &message.payload);
        *next += 1;
        Ok(state.store.submit(batch))
    }

    /// Renews the budget if it is old. The oldest and the newest chunk tell what is stored.
    pub(super) async fn measure_output(
        &self,
        account: &mut Account,
        topic: u32,
    ) -> Result<(), BrokerError> {
        let now_ms = self.state.now();
        if account.measured_ms.is_some_and(|then_ms| now_ms - then_ms < MEASURED_MS) {
            return Ok(());
        }
        let (first, next) = self.state.store.bounds(queue_of(topic));
        if account.measured_ms.is_none()
            && first < next
            && let Some((entry, newest)) = self.chunk_at(topic, next - 1).await?
        {
            account.total = newest.total + u64::from(entry.len);
        }
        if account.oldest.is_none_or(|(offset, _)| offset != first) {
            let oldest = self.chunk_at(topic, first).await?;
            account.oldest = oldest.map(|(_, chunk)| (first, chunk.total));
        }
        let stored = account.oldest.map_or(0, |(_, total)| account.total.saturating_sub(total));
        let space = self.retention.output_space()?;
        account.budget = Budget { share: space.share, room: space.room, stored };
        account.measured_ms = Some(now_ms);
        Ok(())
    }
}

/// Calls `act` with the attempt of the write's delivery, under the lock of its ledger.
///
/// So no text enters the log after the job's end, or after the next delivery has begun. A delivery
/// that has only timed out or failed may still say its last words.
fn attempt_of<T>(
    of: &GroupTopic,
    write: &OutputWrite,
    act: impl FnOnce(u32) -> Result<T, BrokerError>,
) -> Result<T, BrokerError> {
    let ledger = of.open_ledger().ok_or_else(too_late)?;
    let lease = ledger.get(write.queue_id, write.offset);
    let lease = lease.filter(|lease| lease.pop_time_ms == write.pop_time && !lease.is_deferred());
    act(lease.ok_or_else(too_late)?.delivered_attempt())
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
        from += piece.len() as u64;
        text = text.get(piece.len()..).unwrap_or_default();
    }
    pieces
}
