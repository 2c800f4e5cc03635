//! Describes a message's location and its state in each consumer group.

use std::sync::Arc;

use waybill_protocol::message::{
    StoredMessage, offset_msg_id, peek_properties, peek_sys_flag, properties, sys_flag,
};
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::admin::{DescribeAnswer, GroupState, MessageDescription};

use super::Inspector;
use super::query::{MessageSelector, ParkedMatch, Query};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::{Keyspace, ParkedMessage};

impl Inspector {
    /// Searches a topic, also its parked messages, and describes each match.
    ///
    /// # Errors
    /// See [`Inspector::query`].
    pub async fn describe(&self, query: &Query) -> Result<DescribeAnswer, BrokerError> {
        let found = self.query(query).await?;
        let topic = self.state.topic(&query.topic)?;
        let mut answer = DescribeAnswer {
            looked_at: found.looked_at,
            oldest_first: found.oldest_first,
            since: found.since_ms,
            cut_at: found.cut_at,
            ..DescribeAnswer::default()
        };
        let groups = self.groups_of(&query.topic)?;
        for found in &found.matches {
            let mut described = self.described(&found.payload, found.entry.position)?;
            described.topic.clone_from(&query.topic);
            described.queue_id = found.queue;
            described.offset = Some(found.entry.offset);
            described.store_timestamp = found.entry.store_time_ms;
            described.groups = self.group_states(&topic, &groups, found).await?;
            answer.messages.push(described);
        }
        for ParkedMatch { due_ms, row, payload } in &found.parked {
            answer.messages.push(self.parked_row(payload, row.position, *due_ms)?.description);
        }
        answer.messages.truncate(query.max);
        if answer.messages.is_empty() && found.is_scan {
            self.describe_parked(query, &topic, &mut answer).await?;
        }
        Ok(answer)
    }

    pub(super) fn described(
        &self,
        payload: &bytes::Bytes,
        position: u64,
    ) -> Result<MessageDescription, BrokerError> {
        let message = StoredMessage::decode(&mut payload.clone());
        let message = message.map_err(|error| BrokerError::Internal(error.to_string()))?;
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        Ok(MessageDescription {
            message_id: properties::get(&message.properties, properties::UNIQ_KEY)
                .unwrap_or_default()
                .to_owned(),
            offset_message_id: offset_msg_id(self.state.store_host(), position.cast_signed()),
            state: "Stored".to_owned(),
            due: None,
            queue_id: message.queue_id.cast_unsigned(),
            offset: None,
            position,
            born_timestamp: message.born_timestamp,
            born_host: message.born_host.to_string(),
            store_timestamp: message.store_timestamp,
            body_bytes: message.body.len(),
            properties: properties::iter(&message.properties).map(owned).collect(),
            groups: Vec::new(),
            topic: message.topic,
        })
    }

    /// Searches parked messages without the index. They are ordered by due time, not arrival, so
    /// the earliest are read.
    pub(super) async fn describe_parked(
        &self,
        query: &Query,
        topic: &TopicInfo,
        answer: &mut DescribeAnswer,
    ) -> Result<(), BrokerError> {
        for (keyspace, state) in [(Keyspace::Timer, "Timing"), (Keyspace::Half, "Half")] {
            let mut fetched = 0;
            for row in self.first_parked(keyspace, topic.id, answer).await? {
                tokio::task::yield_now().await;
                if fetched >= limits::QUERY_BYTES_MAX {
                    answer.held_cut = true;
                    break;
                }
                let Some(payload) = self.state.search_body(row.position, &mut fetched).await?
                else {
                    continue;
                };
                if !query.wanted.names(&payload, || {
                    offset_msg_id(self.state.store_host(), row.position.cast_signed())
                }) {
                    continue;
                }
                let mut described = self.described(&payload, row.position)?;
                described.state = state.to_owned();
                described.due = (keyspace == Keyspace::Timer).then_some(row.time_ms.cast_signed());
                described.queue_id = row.queue.queue;
                described.topic.clone_from(&query.topic);
                answer.messages.push(described);
                if answer.messages.len() >= query.max {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns a topic's parked messages up to the search limit, and notes in `answer` if more
    /// exist.
    pub(super) async fn first_parked(
        &self,
        keyspace: Keyspace,
        topic: u32,
        answer: &mut DescribeAnswer,
    ) -> Result<Vec<ParkedMessage>, BrokerError> {
        let (mut of_topic, mut bytes, mut rows) = (Vec::new(), 0, 0);
        for page in self.state.store.pages(keyspace, limits::QUERY_PARKED_MAX) {
            let page = page?;
            for row in page.iter().filter_map(|(key, value)| ParkedMessage::read(key, value)) {
                if row.queue.topic != topic {
                    continue;
                }
                if of_topic.len() >= limits::QUERY_PARKED_MAX || bytes >= limits::QUERY_BYTES_MAX {
                    answer.held_cut = true;
                    return Ok(of_topic);
                }
                bytes += row.len as usize;
                of_topic.push(row);
            }
            rows += page.len();
            if rows >= limits::QUERY_ENTRIES_MAX {
                answer.held_cut = true;
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(of_topic)
    }

    pub(super) async fn group_states(
        &self,
        topic: &TopicInfo,
        groups: &[Arc<GroupInfo>],
        found: &Match,
    ) -> Result<Vec<GroupState>, BrokerError> {
        let raw = peek_properties(&found.payload).unwrap_or_default();
        let only = (peek_sys_flag(&found.payload) & sys_flag::FOR_ONE_GROUP != 0)
            .then(|| properties::get(raw, properties::ORIGIN_GROUP).unwrap_or_default());
        let id = properties::get(raw, properties::UNIQ_KEY).unwrap_or_default();
        let mut states = Vec::new();
        for group in groups {
            let name = group.config.group_name.as_str();
            if only.is_some_and(|only| only != name) {
                continue;
            }
            let Some(mut state) = self.group_state(name, group.id, topic.id, found) else {
                continue;
            };
            if state.state == "Commit" && !id.is_empty() {
                let letter = self.dead_letter_of(name, id, found.entry.store_time_ms).await?;
                if let Some(letter) = letter {
                    let raw = peek_properties(&letter.payload).unwrap_or_default();
                    state.state = "DLQ".to_owned();
                    state.dead_letter_offset = Some(letter.entry.offset);
                    state.attempts =
                        waybill_protocol::message::peek_reconsume_times(&letter.payload)
                            .map_or(0, i32::unsigned_abs);
                    state.error = properties::get(raw, properties::LAST_ERROR).map(str::to_owned);
                }
            }
            states.push(state);
        }
        Ok(states)
    }

    /// Returns `None` if the group has been deleted.
    pub(super) fn group_state(
        &self,
        name: &str,
        group: u32,
        topic: u32,
        found: &Match,
    ) -> Option<GroupState> {
        let group_topic = self.state.find_group_topic(group, topic)?;
        let ledger = group_topic.open_ledger()?;
        let (queue, offset) = (found.queue, found.entry.offset);
        let mut state = GroupState {
            group: name.to_owned(),
            state: "Ready".to_owned(),
            holder: None,
            until: None,
            attempts: 0,
            blocked: false,
            dead_letter_offset: None,
            error: None,
        };
        let note = group_topic.notes.get(&self.state.store, (queue, offset));
        if note.cancelled_ms.is_some() {
            // Like any job that the group has passed, an expired one may have a dead letter.
            let word = if note.is_expired { "Commit" } else { "Cancelled" };
            return Some(GroupState { state: word.to_owned(), ..state });
        }
        let mut source = LogCandidates::of_topic(&self.state, topic, name, &Filter::All, 0);
        match ledger.get(queue, offset) {
            Some(lease) => {
                state.attempts = lease.attempts;
                state.error = note.error;
                state.blocked = lease.is_deferred();
                if lease.is_live(self.state.now()) {
                    state.state =
                        if lease.is_released() { "WaitingRetry" } else { "Inflight" }.to_owned();
                    state.until = Some(lease.deadline_ms() + self.state.date_shift());
                    state.holder =
                        self.state.holders.name(lease.holder).map(|name| name.to_string());
                }
            }
            None if ledger.is_in_lane(queue, offset, &mut source) => {
                state.blocked = ledger.is_ordered()
            }
            None if ledger.next(queue).is_some_and(|next| offset < next) => {
                state.state = "Commit".to_owned()
            }
            None => {}
        }
        Some(state)
    }

    /// Returns the newest dead letter with this id, in a bounded search from `since_ms`.
    async fn dead_letter_of(
        &self,
        group: &str,
        id: &str,
        since_ms: i64,
    ) -> Result<Option<Match>, BrokerError> {
        let name = dlq_topic(group);
        if self.state.catalog.topic(&name).is_none() {
            return Ok(None);
        }
        let query = Query {
            topic: name,
            wanted: MessageSelector::Id(id.to_owned()),
            since_ms,
            until_ms: i64::MAX - 1,
            max: usize::MAX,
        };
        let found = self.search(&query, limits::QUERY_LETTERS_MAX).await?;
        Ok(found.matches.into_iter().max_by_key(|found| found.entry.offset))
    }
}
