//! Dead-lettering of messages that have no attempts left or that a client forwards.
//!
//! One batch copies the message to `%DLQ%<group>` and ends its lease, so a crash leaves it in
//! exactly one of the two topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tracing::{info, warn};
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties, sys_flag};
use waybill_protocol::names::{RETRY_PREFIX, dlq_topic};

use crate::core::append::deduplication::copies::leave_window;
use crate::core::append::send::{EncodedMessage, encode};
use crate::core::ledger::{AckOutcome, LeasedMessage};
use crate::core::receive::candidates::LogCandidates;
use crate::core::state::catalog::Writer;
use crate::core::state::create::topic_config;
use crate::core::state::journal::Outcome;
use crate::core::state::queues::TopicQueues;
use crate::core::state::record::record_changes;
use crate::core::{Core, DeliveryRef};
use crate::error::BrokerError;
use crate::limits;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobKey;
use waybill_store::{Admit, Batch, Commit, QueueKey, StoreError};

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
    commit: Commit,
    dead_letters: Option<Arc<TopicQueues>>,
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

/// A client's request to dead-letter a message.
#[derive(Debug, Clone)]
pub struct Forward {
    /// Consumer group.
    pub group: String,
    /// Topic that the message was received from.
    pub topic: String,
    /// The delivery, if known. With it, the request also ends the lease atomically and is
    /// idempotent.
    pub handle: Option<DeliveryRef>,
    /// Position of the message in the log.
    pub position: u64,
}

impl Core {
    /// Durably copies a message to its group's dead-letter topic and, given a handle, ends its
    /// lease.
    ///
    /// # Errors
    /// [`BrokerError::StaleHandle`] if the handle names no live delivery. [`BrokerError::NotFound`]
    /// if the position has no message that the group can have received.
    pub async fn forward_to_dead_letters(&self, forward: &Forward) -> Result<(), BrokerError> {
        self.store.admit(Admit::Append)?;
        let group = self.group(&forward.group)?;
        let Some(handle) = forward.handle else {
            let payload = self.read_received(&group, forward.position).await?;
            let letter = DeadLetter {
                payload,
                position: forward.position,
                attempts: 0,
                deaths: 0,
                job: None,
            };
            self.submit_with_dead_letters(&group.config.group_name, vec![letter], Batch::new())
                .done()
                .await?;
            return Ok(());
        };
        let Some(group_topic) = self.group_topic_by_name(&forward.group, &forward.topic)? else {
            return Err(BrokerError::StaleHandle(format!(
                "group {} never read {}",
                forward.group, forward.topic
            )));
        };
        let key = QueueKey { topic: group_topic.topic, queue: handle.queue };
        let entry = self
            .store
            .entries(key, handle.offset, 1)?
            .into_iter()
            .find(|entry| entry.offset == handle.offset);
        let Some(entry) = entry else {
            return Err(BrokerError::NotFound(format!(
                "queue {} has no message at offset {}",
                handle.queue, handle.offset
            )));
        };
        let payload = self.read_body(entry.position).await?;
        let (outcome, commit) = {
            let gone = || BrokerError::StaleHandle(format!("{} was deleted", forward.topic));
            let mut ledger = group_topic.open_ledger().ok_or_else(gone)?;
            let attempts =
                ledger.get(handle.queue, handle.offset).map_or(0, |lease| lease.attempts);
            let mut changes = Vec::with_capacity(1);
            let (now, at) = (self.now(), (key, handle.offset));
            let outcome = ledger.ack_and(now, handle, &mut changes, |lease| {
                self.journal.failures.lock().record(group.id, at, lease, now, Outcome::Forwarded);
            });
            let commit = matches!(outcome, AckOutcome::Acked { .. }).then(|| {
                let mut batch = Batch::new();
                record_changes(&mut batch, group_topic.group, group_topic.topic, &changes);
                let letter = DeadLetter {
                    payload,
                    position: entry.position,
                    attempts,
                    deaths: 0,
                    job: Some(group_topic.job(handle.queue, handle.offset)),
                };
                self.submit_with_dead_letters(&group.config.group_name, vec![letter], batch)
            });
            (outcome, commit)
        };
        if let Some(commit) = commit {
            commit.done().await?;
        }
        match outcome {
            AckOutcome::Acked { wake } => {
                if self.suspects.has(group_topic.group) {
                    self.wake_group(group_topic.group);
                } else if wake {
                    group_topic.waiters.wake_queue(handle.queue);
                }
                Ok(())
            }
            // The original of this repeated request may not be durable yet.
            AckOutcome::AlreadyDone => self.wait_durable(None, true).await,
            AckOutcome::Stale => {
                Err(BrokerError::StaleHandle("the message has since been redelivered".into()))
            }
            AckOutcome::Unknown => Err(BrokerError::StaleHandle(
                "the message was never delivered to this group".into(),
            )),
        }
    }

    /// Reads the message at `position`, provided that the group has already passed it in its queue.
    pub(in crate::core) async fn read_received(
        &self,
        group: &GroupInfo,
        position: u64,
    ) -> Result<Bytes, BrokerError> {
        let found = self.at_position(position).await?.filter(|(topic, found)| {
            let group_topic = self.find_group_topic(group.id, topic.id);
            group_topic.is_some_and(|group_topic| {
                let ledger = group_topic.open_ledger();
                ledger.is_some_and(|ledger| ledger.has_passed(found.queue, found.entry.offset))
            })
        });
        found.map(|(_, found)| found.payload).ok_or_else(|| {
            let group = &group.config.group_name;
            BrokerError::NotFound(format!(
                "no message at position {position} was delivered to group {group}"
            ))
        })
    }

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
            return PendingCommit { commit: self.store.submit(batch), dead_letters: None };
        }
        let now = self.date();
        // Keep the writer until the batch is submitted, so that no message precedes its topic in
        // the log.
        let mut writer = self.catalog.writer();
        let topic = match self.dead_letter_topic(&mut writer, group, &mut batch) {
            Ok(topic) => topic,
            Err(error) => {
                self.metrics.damaged_message();
                warn!(group, %error, "dropping dead letters: cannot create their topic");
                return PendingCommit { commit: self.store.submit(batch), dead_letters: None };
            }
        };
        let encode =
            |letter: &DeadLetter| Some((letter.job, self.dead_letter(group, letter, now)?));
        let encoded: Vec<_> = dead.iter().filter_map(encode).collect();
        let queues = self.topic_queues(topic);
        let counter = queues.next_offset(0, &self.store);
        let commit = {
            let mut next = counter.lock();
            for (job, message) in &encoded {
                batch.append(QueueKey { topic, queue: 0 }, *next, message.meta, &message.payload);
                if let Some(job) = job.filter(|job| self.notes.get(*job).is_some()) {
                    self.notes.change(job, &mut batch, |note| {
                        note.error = None;
                        note.dead_letter = (!note.late_pops.is_empty()).then_some((topic, *next));
                    });
                }
                *next += 1;
            }
            self.store.submit(batch)
        };
        self.metrics.dead_letters(group, encoded.len() as u64);
        info!(group, messages = encoded.len(), "moved messages to the dead-letter topic");
        PendingCommit { commit, dead_letters: Some(queues) }
    }

    fn dead_letter(&self, group: &str, letter: &DeadLetter, now: i64) -> Option<EncodedMessage> {
        let mut message = match StoredMessage::decode(&mut letter.payload.clone()) {
            Ok(message) => message,
            Err(error) => {
                self.metrics.damaged_message();
                warn!(group, %error, "dropping a dead letter that cannot be decoded");
                return None;
            }
        };
        let origin_topic = std::mem::replace(&mut message.topic, dlq_topic(group));
        let offset_id = offset_msg_id(self.store_host(), letter.position.cast_signed());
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
        if let Some(error) = letter.job.and_then(|job| self.notes.get(job)?.error)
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
        message.store_host = self.store_host();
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
        if let Some(topic) = self.catalog.topic(&name) {
            return Ok(topic.id);
        }
        let topic =
            writer.put_topic(topic_config(&name, 1, BTreeMap::new()), self.date(), batch)?;
        info!(topic = name, "dead-letter topic created");
        Ok(topic.id)
    }
}
