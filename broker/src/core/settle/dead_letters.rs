//! Writes dead letters.
//!
//! One batch copies the message to `%DLQ%<group>` and ends its lease, so a crash leaves it in
//! exactly one of the two topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tracing::{info, warn};
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties, sys_flag};
use waybill_protocol::names::{RETRY_PREFIX, dlq_topic};

use super::Settler;
use crate::core::append::deduplication::copies::leave_window;
use crate::core::append::send::{EncodedMessage, encode};
use crate::core::ledger::LeasedMessage;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::catalog::Writer;
use crate::core::state::create::topic_config;
use crate::core::state::queues::TopicQueues;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::note::JobKey;
use waybill_store::{Batch, Commit, QueueKey, StoreError};

/// A message to copy to the dead-letter topic.
pub(in crate::core) struct DeadLetter {
    pub(in crate::core) payload: Bytes,
    /// Position in the log.
    pub(in crate::core) position: u64,
    pub(in crate::core) attempts: u32,
    /// Holder deaths attributed to the message.
    pub(in crate::core) deaths: u32,
    /// The job that ends with it, if it had a lease.
    pub(in crate::core) job: Option<JobKey>,
}

/// Pairs exhausted messages with the payloads that `source` has already read.
pub(in crate::core) fn letters(
    source: &mut LogCandidates<'_>,
    dead: &[LeasedMessage],
) -> Vec<DeadLetter> {
    let letter = |taken: &LeasedMessage| {
        let (entry, payload) = source.take(taken.queue, taken.offset)?;
        Some(DeadLetter {
            payload,
            position: entry.position,
            attempts: taken.attempts,
            deaths: taken.deaths,
            job: source.job(taken.queue, taken.offset),
        })
    };
    dead.iter().filter_map(letter).collect()
}

/// Sets the properties by which Apache's clients and tools find the original of a copy.
pub(in crate::core) fn record_origin(raw: &mut String, topic: &str, offset_id: &str) {
    super::origin::record_topic(raw, topic);
    if properties::get(raw, properties::ORIGIN_MESSAGE_ID).is_none() {
        properties::add(raw, properties::ORIGIN_MESSAGE_ID, offset_id);
    }
    properties::set(raw, properties::WAIT, "false");
}

/// A submitted batch that may contain dead letters.
pub(in crate::core) struct PendingCommit {
    pub(super) commit: Commit,
    pub(super) dead_letters: Option<Arc<TopicQueues>>,
}

impl PendingCommit {
    /// Waits until the batch is durable, then wakes polls on the dead-letter topic.
    pub(in crate::core) async fn done(self) -> Result<(), StoreError> {
        self.commit.await?;
        if let Some(queues) = self.dead_letters {
            queues.arrived(0);
        }
        Ok(())
    }
}

impl Settler {
    /// Adds dead letters to `batch`, creates their topic if needed, and submits the batch.
    ///
    /// If the batch changes a ledger, the caller must hold that ledger's lock.
    pub(in crate::core) fn submit_with_dead_letters(
        &self,
        group: &str,
        dead: Vec<DeadLetter>,
        mut batch: Batch,
    ) -> PendingCommit {
        if dead.is_empty() {
            return PendingCommit { commit: self.state.store.submit(batch), dead_letters: None };
        }
        let now = self.state.date();
        // Keep the writer until the batch is submitted, so that no message precedes its topic in
        // the log.
        let mut writer = self.state.catalog.writer();
        let topic = match self.dead_letter_topic(&mut writer, group, &mut batch) {
            Ok(topic) => topic,
            Err(error) => {
                self.state.metrics.damaged_message();
                warn!(group, %error, "dropping dead letters: cannot create their topic");
                return PendingCommit {
                    commit: self.state.store.submit(batch),
                    dead_letters: None,
                };
            }
        };
        let encode =
            |letter: &DeadLetter| Some((letter.job, self.dead_letter(group, letter, now)?));
        let encoded: Vec<_> = dead.iter().filter_map(encode).collect();
        let queues = self.state.topic_queues(topic);
        let counter = queues.next_offset(0, &self.state.store);
        let commit = {
            let mut next = counter.lock();
            for (job, message) in &encoded {
                batch.append(QueueKey { topic, queue: 0 }, *next, message.meta, &message.payload);
                if let Some(job) = job.filter(|job| self.state.notes.get(*job).is_some()) {
                    self.state.notes.change(job, &mut batch, |note| {
                        note.error = None;
                        note.dead_letter = (!note.late_pops.is_empty()).then_some((topic, *next));
                    });
                }
                *next += 1;
            }
            self.state.store.submit(batch)
        };
        self.state.metrics.dead_letters(group, encoded.len() as u64);
        info!(group, messages = encoded.len(), "moved messages to the dead-letter topic");
        PendingCommit { commit, dead_letters: Some(queues) }
    }

    fn dead_letter(&self, group: &str, letter: &DeadLetter, now: i64) -> Option<EncodedMessage> {
        let mut message = match StoredMessage::decode(&mut letter.payload.clone()) {
            Ok(message) => message,
            Err(error) => {
                self.state.metrics.damaged_message();
                warn!(group, %error, "dropping a dead letter that cannot be decoded");
                return None;
            }
        };
        let origin_topic = std::mem::replace(&mut message.topic, dlq_topic(group));
        let offset_id = offset_msg_id(self.state.store_host(), letter.position.cast_signed());
        // Without a producer-assigned id, consumers know the message by its position.
        let origin_id = properties::get(&message.properties, properties::UNIQ_KEY);
        let origin_id = origin_id.filter(|id| !id.is_empty()).unwrap_or(&offset_id).to_owned();
        // A redriven message is restricted to one group, but other groups read the dead-letter
        // topic.
        message.sys_flag &= !sys_flag::FOR_ONE_GROUP;
        properties::remove(&mut message.properties, properties::ORIGIN_GROUP);
        leave_window(&mut message.properties);
        let mut raw = message.properties.clone();
        record_origin(&mut raw, &origin_topic, &offset_id);
        if properties::get(&raw, properties::DELAY).is_some() {
            properties::set(&mut raw, properties::DELAY, "0");
        }
        properties::set(&mut raw, properties::REAL_TOPIC, &origin_topic);
        properties::set(&mut raw, properties::REAL_QID, &message.queue_id.to_string());
        if properties::get(&raw, properties::DLQ_ORIGIN_TOPIC).is_none() {
            properties::set(&mut raw, properties::DLQ_ORIGIN_TOPIC, &origin_topic);
            properties::set(&mut raw, properties::DLQ_ORIGIN_MESSAGE_ID, &origin_id);
        }
        if letter.deaths > 0 {
            properties::set(&mut raw, properties::HOLDER_DEATHS, &letter.deaths.to_string());
        }
        if let Some(error) = letter.job.and_then(|job| self.state.notes.get(job)?.error)
            && raw.len() + properties::LAST_ERROR.len() + error.len() + 3
                <= limits::PROPERTIES_BYTES_MAX
        {
            properties::set(&mut raw, properties::LAST_ERROR, &error);
        }
        // If the origin does not fit into the properties, omit it rather than lose the message.
        if raw.len() <= limits::PROPERTIES_BYTES_MAX {
            message.properties = raw;
        } else {
            super::origin::forget_claims(&mut message.properties, &origin_topic);
        }
        message.queue_id = 0;
        message.store_timestamp = now;
        message.store_host = self.state.store_host();
        // As in Apache, all failed deliveries count. A pull delivers the stored count; a pop adds
        // its attempts to that of a retry copy only.
        let continues = letter.attempts == 0 || origin_topic.starts_with(RETRY_PREFIX);
        let earlier = if continues { message.reconsume_times } else { 0 };
        message.reconsume_times = earlier.saturating_add_unsigned(letter.attempts.max(1));
        encode(&message).ok()
    }

    /// Returns the id of a group's dead-letter topic, creating it in `batch` if needed.
    fn dead_letter_topic(
        &self,
        writer: &mut Writer<'_>,
        group: &str,
        batch: &mut Batch,
    ) -> Result<u32, BrokerError> {
        let name = dlq_topic(group);
        if let Some(topic) = self.state.catalog.topic(&name) {
            return Ok(topic.id);
        }
        let topic =
            writer.put_topic(topic_config(&name, 1, BTreeMap::new()), self.state.date(), batch)?;
        info!(topic = name, "dead-letter topic created");
        Ok(topic.id)
    }
}
