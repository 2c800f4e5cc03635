//! Writes dead letters.
//!
//! One batch copies the message to `%DLQ%<group>` and ends its lease, so a crash leaves it in
//! exactly one of the two topics.

use std::sync::Arc;

use bytes::Bytes;
use tracing::warn;
use waybill_protocol::expiry::{DEADLINE, EARLIER_DEADLINE};
use waybill_protocol::job::{CAUSE, CHECKPOINT, FAILED_FOR_GOOD, JobState};
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties, sys_flag};
use waybill_protocol::names::{RETRY_PREFIX, dlq_topic};

use super::Settler;
use crate::core::append::deduplication::copies::leave_window;
use crate::core::append::send::{EncodedMessage, encode};
use crate::core::ends::LetterCause;
use crate::core::ledger::{Lease, LeasedMessage};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::job_message::set_if_it_fits;
use crate::core::state::queues::TopicQueues;
use crate::limits;
use crate::rows::note::{JobKey, JobNote};
use waybill_store::{Commit, StoreError};

/// A message to copy to the dead-letter topic.
#[derive(Default)]
pub(in crate::core) struct DeadLetter {
    pub(in crate::core) payload: Bytes,
    /// Position in the log.
    pub(in crate::core) position: u64,
    pub(in crate::core) attempts: u32,
    /// Holder deaths attributed to the message.
    pub(in crate::core) deaths: u32,
    /// The job that ends with it, if it had a lease.
    pub(in crate::core) job: Option<JobKey>,
    /// The job's last delivery.
    pub(in crate::core) lease: Option<Lease>,
    pub(in crate::core) cause: LetterCause,
    /// The pop time of the delivery that has asked for it.
    pub(in crate::core) pop_time_ms: Option<i64>,
    /// The body of the job's result.
    pub(in crate::core) result: Bytes,
}

/// Returns the value of [`CAUSE`].
fn word_of(cause: LetterCause) -> &'static str {
    match cause {
        LetterCause::Attempts => "",
        LetterCause::FailedForGood => FAILED_FOR_GOOD,
        LetterCause::Expired | LetterCause::ExpiredAndDropped => JobState::Expired.word(),
    }
}

/// Pairs exhausted messages with the payloads that `source` has already read.
pub(in crate::core) fn letters(
    source: &mut LogCandidates<'_>,
    dead: &[LeasedMessage],
) -> Vec<DeadLetter> {
    let letter = |taken: &LeasedMessage| {
        let (entry, payload) = source.take(taken.queue, taken.offset)?;
        let last =
            source.unacknowledged.iter().find(|(job, _)| *job == (taken.queue, taken.offset));
        Some(DeadLetter {
            lease: last.map(|(_, lease)| *lease),
            payload,
            position: entry.position,
            attempts: taken.attempts,
            deaths: taken.deaths,
            job: source.job(taken.queue, taken.offset),
            ..DeadLetter::default()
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

/// A submitted batch that may contain dead letters and results.
pub(in crate::core) struct PendingCommit {
    pub(super) commit: Commit,
    pub(super) topics: Option<Box<[Arc<TopicQueues>]>>,
}

impl PendingCommit {
    /// Waits until the batch is durable, then wakes polls on their topics.
    pub(in crate::core) async fn done(self) -> Result<(), StoreError> {
        self.commit.await?;
        if let Some(topics) = self.topics {
            topics.iter().for_each(|topic| topic.arrived(0));
        }
        Ok(())
    }
}

impl Settler {
    pub(super) fn dead_letter(
        &self,
        group: &str,
        letter: &DeadLetter,
        note: &JobNote,
    ) -> Option<EncodedMessage> {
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
        properties::remove(&mut message.properties, properties::FIRST_STORED);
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
        set_if_it_fits(&mut raw, CHECKPOINT, note.checkpoint.as_deref());
        set_if_it_fits(&mut raw, CAUSE, Some(word_of(letter.cause)));
        set_if_it_fits(&mut raw, properties::LAST_ERROR, note.error.as_deref());
        let deadline = properties::get(&message.properties, DEADLINE);
        set_if_it_fits(&mut raw, EARLIER_DEADLINE, deadline);
        // If the origin does not fit into the properties, omit it rather than lose the message.
        if raw.len() <= limits::PROPERTIES_BYTES_MAX {
            message.properties = raw;
        } else {
            super::origin::forget_claims(&mut message.properties, &origin_topic);
        }
        message.queue_id = 0;
        message.store_timestamp = self.state.date();
        message.store_host = self.state.store_host();
        // As in Apache, all failed deliveries count. A pull delivers the stored count; a pop adds
        // its attempts to that of a retry copy only.
        let continues = letter.attempts == 0 || origin_topic.starts_with(RETRY_PREFIX);
        let earlier = if continues { message.reconsume_times } else { 0 };
        message.reconsume_times = earlier.saturating_add_unsigned(letter.attempts.max(1));
        encode(&message).ok()
    }
}
