//! Lists of messages for the console: queued ones by store time, delayed ones by due time.

use bytes::Bytes;
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties, sys_flag};
use waybill_protocol::names::DLQ_PREFIX;
use waybill_protocol::remoting::admin::DescribeAnswer;
use waybill_protocol::remoting::inspect::{MessagePage, MessageRow, MessagesQuery};

use super::query::{MessageSelector, ParkedMatch, Query};
use super::{Inspector, PAGE_MAX};
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Keyspace, ParkedMessage, QueueKey};

/// Pages of timer rows read per request. The rows of all topics are interleaved.
const TIMER_PAGES_MAX: usize = 64;
/// A key with more messages is searched among the delayed ones, in the order of their due times.
const FEW: usize = 256;
/// States of a message in a group that one list looks up.
const STATES_MAX: usize = 512;
/// The length to which a list cuts bodies, tags and keys.
const PREVIEW_CHARS: usize = 120;

impl Inspector {
    pub(crate) async fn message_page(
        &self,
        request: &MessagesQuery,
    ) -> Result<MessagePage, BrokerError> {
        let topic = self.state.topic(&request.topic)?;
        let query = Query {
            topic: request.topic.clone(),
            wanted: match (request.id.as_str(), request.key.as_str()) {
                ("", "") => MessageSelector::Any,
                ("", key) => MessageSelector::Key(key.to_owned()),
                (id, _) => MessageSelector::Id(id.to_owned()),
            },
            since_ms: request.since,
            until_ms: request.until.min(i64::MAX - 1),
            max: request.max.clamp(1, PAGE_MAX),
        };
        let mut page = match request.delayed {
            true => self.delayed_page(&topic, &query).await?,
            false => self.queued_page(&topic, &query).await?,
        };
        page.messages.iter_mut().for_each(abridge);
        Ok(page)
    }

    async fn queued_page(
        &self,
        topic: &TopicInfo,
        query: &Query,
    ) -> Result<MessagePage, BrokerError> {
        let found = self.query(query).await?;
        let rows = found.matches.iter().map(|found| self.queued_row(topic, found));
        let mut messages = rows.collect::<Result<Vec<_>, _>>()?;
        let groups = self.groups_of(&query.topic)?;
        let mut states = 0;
        for (row, found) in messages.iter_mut().zip(&found.matches) {
            row.description.groups = self.group_states(topic, &groups, found).await?;
            states += row.description.groups.len();
            if states == 0 || states >= STATES_MAX {
                break;
            }
        }
        if messages.is_empty() {
            messages = self.parked_rows(&found.parked)?;
        }
        if messages.is_empty() && found.is_scan && query.wanted != MessageSelector::Any {
            let mut parked = DescribeAnswer::default();
            self.describe_parked(query, topic, &mut parked).await?;
            messages.extend(
                parked
                    .messages
                    .into_iter()
                    .map(|description| MessageRow { description, ..Default::default() }),
            );
        }
        Ok(MessagePage { messages, oldest_first: found.oldest_first, cut_at: found.cut_at })
    }

    pub(super) async fn delayed_page(
        &self,
        topic: &TopicInfo,
        query: &Query,
    ) -> Result<MessagePage, BrokerError> {
        if query.wanted != MessageSelector::Any && self.state.store.is_indexed(Some(topic.id)) {
            let all = Query { since_ms: 0, until_ms: i64::MAX - 1, max: FEW, ..query.clone() };
            let mut found = self.query(&all).await?;
            if found.cut_at.is_none() && found.count() < FEW {
                let period = query.since_ms..=query.until_ms;
                let is_due = |due_ms: u64| period.contains(&due_ms.cast_signed());
                found.parked.retain(|parked| parked.due_ms.is_some_and(is_due));
                found.parked.sort_by_key(|parked| (parked.due_ms, parked.row.position));
                found.parked.truncate(query.max);
                let messages = self.parked_rows(&found.parked)?;
                return Ok(MessagePage { messages, oldest_first: true, cut_at: None });
            }
        }
        let mut rows = Vec::new();
        let collect = |due_ms: u64, position: u64| {
            rows.push((due_ms, position));
            // The spare rows make up for unreadable messages.
            query.wanted != MessageSelector::Any || rows.len() < 2 * query.max
        };
        let mut cut_at = self.scan_delayed(topic, query.since_ms, query.until_ms, collect).await?;
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for (due_ms, position) in rows {
            tokio::task::coop::consume_budget().await;
            let Some(payload) = self.state.search_body(position, &mut bytes).await? else {
                continue;
            };
            bytes += payload.len();
            if query
                .wanted
                .names(&payload, || offset_msg_id(self.state.store_host(), position.cast_signed()))
            {
                messages.extend(self.parked_row(&payload, position, Some(due_ms)).ok());
            }
            let stopped_at = (bytes >= limits::QUERY_BYTES_MAX).then_some(due_ms.cast_signed());
            if messages.len() >= query.max || stopped_at.is_some() {
                cut_at = stopped_at;
                break;
            }
        }
        Ok(MessagePage { messages, oldest_first: true, cut_at })
    }

    /// Visits (due time, position) of a topic's delayed messages while `visit` returns true.
    ///
    /// Returns the due time at which the scan reached its limit, if it did.
    pub(super) async fn scan_delayed(
        &self,
        topic: &TopicInfo,
        since_ms: i64,
        until_ms: i64,
        mut visit: impl FnMut(u64, u64) -> bool,
    ) -> Result<Option<i64>, BrokerError> {
        if self.append.delayed(topic) == 0 || since_ms > until_ms {
            return Ok(None);
        }
        let (mut time, mut position) = (since_ms.max(0).cast_unsigned(), 0);
        let to = ParkedMessage::key(until_ms.max(0).cast_unsigned() + 1, 0);
        for _ in 0..TIMER_PAGES_MAX {
            let from = ParkedMessage::key(time, position);
            let rows = self.state.store.range(Keyspace::Timer, &from, &to, limits::TIMER_BATCH)?;
            for row in rows.iter().filter_map(|(key, value)| ParkedMessage::read(key, value)) {
                (time, position) = (row.time_ms, row.position + 1);
                if row.queue.topic == topic.id && !visit(row.time_ms, row.position) {
                    return Ok(None);
                }
            }
            if rows.len() < limits::TIMER_BATCH {
                return Ok(None);
            }
            tokio::task::yield_now().await;
        }
        Ok(Some(time.cast_signed()))
    }

    pub(super) fn queued_row(
        &self,
        topic: &TopicInfo,
        found: &Match,
    ) -> Result<MessageRow, BrokerError> {
        let mut row = self.message_row(&found.payload, found.entry.position)?;
        row.description.queue_id = found.queue;
        row.description.offset = Some(found.entry.offset);
        row.description.store_timestamp = found.entry.store_time_ms;
        let key = QueueKey { topic: topic.id, queue: found.queue };
        let marks = &self.state.redrive_marks;
        row.dismissed = marks.is_dismissed(key, found.entry.offset);
        row.redriven = marks.is_undone(key, found.entry.offset);
        Ok(row)
    }

    pub(super) fn parked_rows(&self, all: &[ParkedMatch]) -> Result<Vec<MessageRow>, BrokerError> {
        all.iter().map(|it| self.parked_row(&it.payload, it.row.position, it.due_ms)).collect()
    }

    /// Describes a delayed message or, without a due time, a half message.
    pub(super) fn parked_row(
        &self,
        payload: &Bytes,
        position: u64,
        due_ms: Option<u64>,
    ) -> Result<MessageRow, BrokerError> {
        let mut row = self.message_row(payload, position)?;
        row.description.state = if due_ms.is_some() { "Timing" } else { "Half" }.to_owned();
        row.description.due = due_ms.map(u64::cast_signed);
        Ok(row)
    }

    fn message_row(&self, payload: &Bytes, position: u64) -> Result<MessageRow, BrokerError> {
        let message = StoredMessage::decode(&mut payload.clone())
            .map_err(|error| BrokerError::Internal(error.to_string()))?;
        let start = message.body.get(..4 * PREVIEW_CHARS).unwrap_or(&message.body);
        let preview = shorten(&String::from_utf8_lossy(start));
        let is_text = !preview.contains([char::REPLACEMENT_CHARACTER, '\0']);
        // A dead letter counts its last attempt too, unless an earlier version wrote it.
        let counts_last = message.topic.starts_with(DLQ_PREFIX)
            && properties::get(&message.properties, properties::ORIGIN_MESSAGE_ID).is_some();
        Ok(MessageRow {
            description: self.described(payload, position)?,
            preview: if is_text { preview } else { String::new() },
            arrived: message.store_timestamp,
            attempts: (message.reconsume_times.unsigned_abs() + u32::from(!counts_last)).max(1),
            redriven_for: properties::get(&message.properties, properties::ORIGIN_GROUP)
                .filter(|_| message.sys_flag & sys_flag::FOR_ONE_GROUP != 0)
                .map(str::to_owned),
            ..MessageRow::default()
        })
    }
}

/// Reduces a message to the parts that a list shows.
pub(super) fn abridge(row: &mut MessageRow) {
    row.description.message_id = shorten(&row.description.message_id);
    row.description.groups.iter_mut().for_each(|state| state.error = None);
    row.description.properties.retain(|name, value| {
        *value = shorten(value);
        name == properties::TAGS || name == properties::KEYS
    });
}

fn shorten(text: &str) -> String {
    text.chars().take(PREVIEW_CHARS).collect()
}
