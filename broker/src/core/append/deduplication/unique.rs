//! Unique while unfinished: a message also counts beyond the window, until its job has ended.

use std::sync::Arc;

use bytes::Bytes;
use waybill_protocol::deduplication::is_unique;
use waybill_protocol::expiry::Expiry;
use waybill_protocol::internal::job_queue::{STARTED, UNIQUE_UNTIL};
use waybill_protocol::job::CHECKPOINT;
use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_store::{Keyspace, Location, QueueKey};

use crate::core::append::Appender;
use crate::core::ledger::{Lease, LeaseState, ReleaseCause};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::note::JobNote;
use crate::rows::stranded::STRANDED;
use crate::rows::topic::TopicInfo;

/// The newest sent messages with a key that may be unfinished. Each was stored only after those
/// before it had ended, unless a broker could not be asked. Copies do not count.
pub(super) const TWINS_MAX: usize = 8;

/// What a message with a key is to one group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    /// Its job runs, or can still run.
    Open,
    Cancelled,
    /// Its job has ended otherwise, or has begun and asked for the key only until then.
    Ended,
}

impl Appender {
    /// Returns whether a message keeps another with its key from being stored.
    ///
    /// It does while its job can run in any group, or in `group`. With `is_same_send`, it does
    /// until every group has cancelled it.
    pub(super) fn holds_key(
        &self,
        (message, location): (&StoredMessage, Location),
        group: Option<&str>,
        is_same_send: bool,
    ) -> Result<bool, BrokerError> {
        let mut readers = self.readers_of(message, location);
        readers.retain(|of| group.is_none_or(|group| group == of.group_name));
        if readers.is_empty() {
            // It waits for its first group.
            let first = self.state.floor.bounds(location.queue(), &self.state.store).0;
            let is_dropped = matches!(location, Location::Queued(_, entry) if entry.offset < first);
            return Ok(is_same_send || (only_group(message).is_none() && !is_dropped));
        }
        for of in readers {
            match self.key_use(&of, message, location, !is_same_send)? {
                KeyUse::Open => return Ok(true),
                KeyUse::Ended if is_same_send => return Ok(true),
                KeyUse::Ended | KeyUse::Cancelled => {}
            }
        }
        Ok(false)
    }

    /// Returns whether a message of a topic with unique keys can no longer run in a group.
    pub(in crate::core) fn has_freed_key(
        &self,
        topic: &TopicInfo,
        group: &str,
        (payload, location): (&Bytes, Location),
    ) -> bool {
        is_unique(&topic.config.attributes)
            && StoredMessage::decode(&mut payload.clone()).is_ok_and(|message| {
                matches!(self.holds_key((&message, location), Some(group), false), Ok(false))
            })
    }

    /// Returns the groups for whose sake a message keeps its unique key.
    pub(in crate::core) fn key_holders(&self, topic: &TopicInfo, found: &Match) -> Vec<String> {
        let message = StoredMessage::decode(&mut found.payload.clone()).ok().filter(|it| {
            is_unique(&topic.config.attributes)
                && properties::get(&it.properties, properties::DEDUP_KEY).is_some()
        });
        let Some(message) = message else { return Vec::new() };
        let location =
            Location::Queued(QueueKey { topic: topic.id, queue: found.queue }, found.entry);
        let mut readers = self.readers_of(&message, location);
        readers
            .retain(|of| matches!(self.key_use(of, &message, location, false), Ok(KeyUse::Open)));
        readers.iter().map(|of| of.group_name.clone()).collect()
    }

    fn readers_of(&self, message: &StoredMessage, location: Location) -> Vec<Arc<GroupTopic>> {
        let mut readers = self.state.keeping_groups(location.queue().topic);
        readers.retain(|of| only_group(message).is_none_or(|only| only == of.group_name));
        readers
    }

    /// With `hands_over`, a job that has ended can no longer go back to a worker after an outage.
    fn key_use(
        &self,
        of: &GroupTopic,
        message: &StoredMessage,
        location: Location,
        hands_over: bool,
    ) -> Result<KeyUse, BrokerError> {
        let state = &*self.state;
        let queued_ms = match location {
            Location::Parked(_, row) if state.is_cancelled_while_delayed(&row, of.group)? => {
                return Ok(KeyUse::Cancelled);
            }
            Location::Parked(_, row) => row.time_ms.cast_signed().max(state.date()),
            Location::Queued(QueueKey { queue, .. }, entry) => {
                let Some(ledger) = of.open_ledger() else { return Ok(KeyUse::Ended) };
                let note = of.notes.read(&state.store, (queue, entry.offset))?;
                if !state.is_unfinished(of, &ledger, queue, entry.offset) {
                    let job = of.job(queue, entry.offset);
                    if hands_over && state.workers.lock().drop_copy(job) {
                        state.store.clean_up(Keyspace::Meta, vec![job.encode(STRANDED)]);
                    }
                    let is_cancelled = note.cancelled_ms.is_some() && !note.is_expired;
                    return Ok(if is_cancelled { KeyUse::Cancelled } else { KeyUse::Ended });
                }
                let row = ledger.get(queue, entry.offset).unwrap_or(&Lease::DEFERRED);
                if frees_key_at_start(message)
                    && (has_begun(message, row, &note) || ledger.may_be_pulled(queue, entry.offset))
                {
                    return Ok(KeyUse::Ended);
                }
                if row.is_leased(state.now())
                    || note.resumes(row)
                    || ledger.may_be_pulled(queue, entry.offset)
                {
                    return Ok(KeyUse::Open);
                }
                entry.store_time_ms
            }
        };
        // Behind a backlog, no scan has ended such a job yet.
        let group = state.catalog.group(&of.group_name);
        let expiry = group.and_then(|group| Expiry::of(&group.config.attributes));
        let deadline_ms = expiry.and_then(|it| it.deadline_ms(queued_ms, &message.properties));
        let is_overdue = deadline_ms.is_some_and(|ms| ms <= state.date());
        Ok(if is_overdue { KeyUse::Ended } else { KeyUse::Open })
    }
}

fn frees_key_at_start(message: &StoredMessage) -> bool {
    properties::get(&message.properties, UNIQUE_UNTIL) == Some(STARTED)
}

/// Returns whether a worker may have had the job, here or before a transfer or a redrive.
///
/// Such a job stays begun while it waits for a retry, since that may go on from a checkpoint.
fn has_begun(message: &StoredMessage, row: &Lease, note: &JobNote) -> bool {
    let is_unreceived = matches!(
        row.state,
        LeaseState::Transferring | LeaseState::Released(ReleaseCause::Undelivered)
    );
    let is_new = row.is_deferred() || (is_unreceived && row.pop_time_ms == row.first_pop_ms);
    // After a refund, or a clean stop and a restart, only the note tells of the first delivery.
    let has_past = note.is_transferred || note.checkpoint.is_some() || !note.history.is_empty();
    !is_new || has_past || properties::get(&message.properties, CHECKPOINT).is_some()
}

fn only_group(message: &StoredMessage) -> Option<&str> {
    let name =
        || properties::get(&message.properties, properties::ORIGIN_GROUP).unwrap_or_default();
    (message.sys_flag & sys_flag::FOR_ONE_GROUP != 0).then(name)
}
