//! The history of one message, pieced together from its leases, dead letters and redriven copies.

use bytes::Bytes;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::names::{DLQ_PREFIX, dlq_topic};
use waybill_protocol::remoting::inspect::{MessageHistory, MessageQuery, MessageRow, PastDelivery};

use super::Inspector;
use super::query::{MessageSelector, Query};
use crate::core::ledger::ChangedBy;
use crate::core::state::journal::{EndCause, EndedDelivery};
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;
use waybill_store::{Keyspace, ParkedMessage, QueueKey, StoreError};

/// Copies per response.
const COPIES_MAX: usize = 32;
/// The latest deliveries shown per group and copy.
const DELIVERIES_MAX: usize = 64;
/// Messages scanned per topic.
const SCAN_MAX: usize = 5_000;
/// The search for an original starts this long before the producer's timestamp.
const CLOCKS_APART_MS: i64 = 2_000;

impl Inspector {
    /// Reads the message at a position, provided that it was stored in the topic.
    pub(crate) async fn payload(
        &self,
        query: &MessageQuery,
    ) -> Result<(Bytes, StoredMessage), BrokerError> {
        self.state.topic(&query.topic)?;
        let payload = match self.state.probe_body(query.position).await {
            Err(StoreError::NotFound(_) | StoreError::Corrupt { .. }) => {
                return Err(missing(query));
            }
            payload => payload?,
        };
        let message = StoredMessage::decode(&mut payload.clone()).ok();
        let message = message.filter(|message| message.topic == query.topic);
        Ok((payload, message.ok_or_else(|| missing(query))?))
    }

    pub(crate) async fn message_history(
        &self,
        query: &MessageQuery,
    ) -> Result<MessageHistory, BrokerError> {
        let (payload, message) = self.payload(query).await?;
        let (position, property) =
            (query.position, |name| properties::get(&message.properties, name));
        let id = property(properties::UNIQ_KEY).unwrap_or_default();
        let acks_since = self.state.journal.acks.lock().since_ms;
        let failures_since = self.state.journal.failures.lock().since_ms;
        let mut history = MessageHistory {
            now: self.state.now(),
            date_shift: self.state.date_shift(),
            acks_since,
            failures_since,
            ..MessageHistory::default()
        };
        if let Some(due_ms) =
            property(properties::TIMER_OUT_MS).and_then(|due| due.parse::<u64>().ok())
            && self
                .state
                .store
                .get(Keyspace::Timer, &ParkedMessage::key(due_ms, position))?
                .is_some()
        {
            history.message = self.parked_row(&payload, position, Some(due_ms))?;
            history.recall_handle = (!id.is_empty()).then(|| {
                self.append.recall_key.text(
                    &query.topic,
                    &self.state.config.load().broker_name,
                    due_ms.cast_signed(),
                    id,
                    position,
                )
            });
            return Ok(history);
        }
        if self.append.open_halves().iter().any(|half| half.position == position) {
            history.message = self.parked_row(&payload, position, None)?;
            return Ok(history);
        }
        let (topic, found) =
            self.state.at_position(position).await?.ok_or_else(|| missing(query))?;
        history.message = self.row_with_states(&topic, &found)?;
        let origin =
            property(properties::DLQ_ORIGIN_TOPIC).filter(|_| query.topic.starts_with(DLQ_PREFIX));
        let is_copy = origin.is_some() || history.message.redriven_for.is_some();
        let since_ms = match is_copy {
            true => {
                message.born_timestamp.min(message.store_timestamp).saturating_sub(CLOCKS_APART_MS)
            }
            false => message.store_timestamp,
        };
        let origin = origin.unwrap_or(&query.topic);
        for group in self.groups_of(origin).unwrap_or_default() {
            self.add_copies(&dlq_topic(&group.config.group_name), since_ms, &mut history).await?;
        }
        if is_copy || history.copies.iter().any(|letter| letter.redriven) {
            self.add_copies(origin, since_ms, &mut history).await?;
        }
        Ok(history)
    }

    async fn add_copies(
        &self,
        name: &str,
        since_ms: i64,
        history: &mut MessageHistory,
    ) -> Result<(), BrokerError> {
        let own = &history.message.description;
        let Some(topic) = self.state.catalog.topic(name).filter(|_| !own.message_id.is_empty())
        else {
            return Ok(());
        };
        let query = Query {
            topic: name.to_owned(),
            wanted: MessageSelector::Id(own.message_id.clone()),
            since_ms,
            until_ms: i64::MAX - 1,
            max: COPIES_MAX.saturating_sub(history.copies.len()),
        };
        let found = self.search(&query, SCAN_MAX).await?;
        history.truncated |= found.cut_at.is_some() || found.matches.len() >= query.max;
        for found in found.matches.iter().filter(|found| found.entry.position != own.position) {
            history.copies.push(self.row_with_states(&topic, found)?);
        }
        Ok(())
    }

    fn row_with_states(&self, topic: &TopicInfo, found: &Match) -> Result<MessageRow, BrokerError> {
        let mut row = self.queued_row(topic, found)?;
        let key = QueueKey { topic: topic.id, queue: found.queue };
        let ended = self.state.journal.of_message(key, found.entry.offset);
        for group in self.groups_of(&topic.config.topic_name)? {
            let name = &group.config.group_name;
            if row.redriven_for.as_ref().is_none_or(|only| only == name) {
                row.description.groups.extend(self.group_state(name, group.id, topic.id, found));
                row.leases.extend(self.lease_row(group.id, key, found.entry.offset));
                let own: Vec<_> = ended.iter().filter(|one| one.group == group.id).collect();
                let latest = own.iter().skip(own.len().saturating_sub(DELIVERIES_MAX));
                let notes = self.state.notes.find(group.id, topic.id).unwrap_or_default();
                let note = notes.get(&self.state.store, (found.queue, found.entry.offset));
                let cancelled_ms = note.cancelled_ms;
                row.deliveries
                    .extend(latest.map(|one| self.past_delivery(name, one, cancelled_ms)));
            }
        }
        Ok(row)
    }

    fn past_delivery(
        &self,
        group: &str,
        ended: &EndedDelivery,
        cancelled_ms: Option<i64>,
    ) -> PastDelivery {
        let outcome = match ended.outcome {
            EndCause::Acked if cancelled_ms.is_some_and(|ms| ms <= ended.end_ms) => "cancelled",
            EndCause::Acked => "acked",
            EndCause::Forwarded => "forwarded",
            EndCause::Repeated => "repeated",
            EndCause::Deadline(ChangedBy::Renewal | ChangedBy::Extension) => "expired",
            EndCause::Deadline(by) => by.word().unwrap_or("expired"),
        };
        PastDelivery {
            group: group.to_owned(),
            holder: self.state.holders.name(ended.holder).as_deref().unwrap_or_default().to_owned(),
            attempt: ended.attempt,
            pop_time: ended.pop_time_ms,
            end_time: ended.end_ms,
            outcome: outcome.to_owned(),
        }
    }
}

fn missing(query: &MessageQuery) -> BrokerError {
    BrokerError::NotFound(format!(
        "{} has no message at position {}; it may have been recalled, rolled back or dropped by \
         retention",
        query.topic, query.position
    ))
}
