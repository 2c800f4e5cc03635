//! Finds messages by id, key or log position.
//!
//! Ids and keys come from the index (`lookup.rs`). A search by time scans the queues in store-time
//! order, and so does any search of a topic whose older messages are not indexed yet. Each search
//! is bounded and reports where the next one can resume.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use waybill_protocol::message::{
    Delivery, StoredMessage, offset_msg_id, offset_of_msg_id, patch_delivery, peek_properties,
    peek_reconsume_times, properties,
};

use super::Inspector;
use crate::core::append::transactions::GIVEN_UP_TOPIC;
use crate::core::state::create::is_hidden;
use crate::core::state::positions::{CHUNK, Match, StoredAt};
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Entry, ParkedMessage, QueueKey, StoreError};

/// Number of messages examined before yielding to other tasks.
const YIELD_EVERY: usize = 64;
/// The epoch of official clients' ids, 2021-01-01T00:00:00 UTC, in milliseconds since 1970.
const ID_EPOCH_MS: i64 = 1_609_459_200_000;
/// Allowed clock skew: a search starts this long before the timestamp in the id.
const CLOCKS_APART_MS: i64 = 10 * 60_000;

/// Selects the messages to search for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageSelector {
    /// A producer-assigned id, or a broker-assigned id that contains the log position.
    Id(String),
    /// One of the message's keys.
    Key(String),
    /// Every message.
    Any,
}

/// A search.
#[derive(Debug, Clone)]
pub struct Query {
    /// The topic.
    pub topic: String,
    /// The messages to search for.
    pub wanted: MessageSelector,
    /// Earliest store time, inclusive, in milliseconds since 1970.
    pub since_ms: i64,
    /// Latest store time, inclusive, in milliseconds since 1970.
    pub until_ms: i64,
    /// Maximum number of messages.
    pub max: usize,
}

/// The result of a search.
#[derive(Debug, Clone, Default)]
pub struct QueryAnswer {
    /// The matches, in search order.
    pub matches: Vec<Match>,
    /// The delayed and half messages that match an id or a key.
    pub parked: Vec<ParkedMatch>,
    /// The newest match that is still in the log, but that was purged, dropped or recalled.
    pub dropped: Option<Bytes>,
    /// Whether the queues were scanned, which finds no parked messages.
    pub is_scan: bool,
    /// Number of messages examined.
    pub looked_at: usize,
    /// Whether the search ran from oldest to newest.
    pub oldest_first: bool,
    /// Start of the searched period, in milliseconds since 1970. An id's timestamp may advance it.
    pub since_ms: i64,
    /// The store time at which a limit stopped the search; it is complete up to that point.
    pub cut_at: Option<i64>,
}

impl QueryAnswer {
    /// Returns the queued and the delayed messages, in search order.
    pub fn visible(&self) -> Vec<Match> {
        let delayed = self.parked.iter().filter_map(ParkedMatch::as_queued);
        let mut all: Vec<_> = self.matches.iter().cloned().chain(delayed).collect();
        let sign = if self.oldest_first { 1 } else { -1 };
        all.sort_by_key(|found| sign * found.entry.store_time_ms);
        all
    }
}

/// The queue offset of a delayed message. Tools take any lower one for consumed.
pub(in crate::core) const NO_OFFSET: u64 = i64::MAX.cast_unsigned();

/// A delayed or half message that was found.
#[derive(Debug, Clone)]
pub struct ParkedMatch {
    /// The due time of a delayed message, in milliseconds since 1970. A half message has none.
    pub due_ms: Option<u64>,
    /// Its row.
    pub row: ParkedMessage,
    /// The stored encoding.
    pub payload: Bytes,
}

impl ParkedMatch {
    /// Returns a delayed message as if it were queued. Consumers may not see a half message.
    pub fn as_queued(&self) -> Option<Match> {
        let (entry, payload) = (self.row.entry(NO_OFFSET, self.row.store_time_ms), &self.payload);
        self.due_ms.map(|_| Match { queue: self.row.queue.queue, entry, payload: payload.clone() })
    }
}

impl Inspector {
    /// Searches a topic: oldest first for the id of an official client, otherwise newest first.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], or the store is unreadable.
    pub async fn query(&self, query: &Query) -> Result<QueryAnswer, BrokerError> {
        self.search(query, limits::QUERY_SCAN_MAX).await
    }

    /// Runs [`Inspector::query`], examining at most `look_max` messages.
    pub(super) async fn search(
        &self,
        query: &Query,
        look_max: usize,
    ) -> Result<QueryAnswer, BrokerError> {
        let topic = self.state.topic(&query.topic)?;
        if is_hidden(&query.topic) {
            return Ok(QueryAnswer::default());
        }
        if let MessageSelector::Id(id) = &query.wanted
            && let Some((_, location, payload)) =
                self.by_message_id(id).await?.filter(|(found, ..)| found.id == topic.id)
        {
            let since_ms = query.since_ms;
            let mut answer = QueryAnswer { looked_at: 1, since_ms, ..Default::default() };
            answer.add(location, payload);
            return Ok(answer);
        }
        let is_indexed = self.state.store.is_indexed(Some(topic.id));
        let uses_index = match query.wanted {
            MessageSelector::Id(_) => true,
            // A transaction that was given up has its keys under the topic that it was sent to.
            MessageSelector::Key(_) => is_indexed && query.topic != GIVEN_UP_TOPIC,
            MessageSelector::Any => false,
        };
        if uses_index {
            let answer = self.look_up(&topic, query, look_max).await?;
            if is_indexed || answer.count() > 0 {
                return Ok(answer);
            }
        }
        self.scan(&topic, query, look_max).await
    }

    /// Reads the queues: forwards from the timestamp in an id, otherwise from newest to oldest.
    async fn scan(
        &self,
        topic: &TopicInfo,
        query: &Query,
        look_max: usize,
    ) -> Result<QueryAnswer, BrokerError> {
        let made_ms = match &query.wanted {
            MessageSelector::Id(id) => time_of_id(id),
            MessageSelector::Key(_) | MessageSelector::Any => None,
        };
        let since_ms =
            made_ms.map_or(query.since_ms, |made_ms| query.since_ms.max(made_ms - CLOCKS_APART_MS));
        let oldest_first = made_ms.is_some();
        let mut answer =
            QueryAnswer { oldest_first, since_ms, is_scan: true, ..Default::default() };
        let mut cursors = Vec::new();
        for queue in
            0..u32::try_from(topic.config.read_queue_nums.max(topic.config.write_queue_nums))
                .unwrap_or(0)
        {
            let key = QueueKey { topic: topic.id, queue };
            let (low, high) = (
                self.state.offset_at(key, since_ms)?,
                self.state.offset_at(key, query.until_ms.saturating_add(1))?,
            );
            cursors.push(Cursor {
                key,
                low,
                high,
                oldest_first: answer.oldest_first,
                chunk: Vec::new(),
            });
        }
        let mut bytes = 0;
        while let Some((queue, entry)) = self.next_of(&mut cursors)? {
            if answer.matches.len() >= query.max {
                break;
            }
            if answer.looked_at >= look_max || bytes >= limits::QUERY_BYTES_MAX {
                answer.cut_at = Some(entry.store_time_ms);
                break;
            }
            answer.looked_at += 1;
            bytes += entry.len as usize;
            if answer.looked_at.is_multiple_of(YIELD_EVERY) {
                tokio::task::yield_now().await;
            }
            // Skip messages that are damaged, or that retention dropped after the entry was read.
            let Some(payload) = self.state.search_body(entry.position, &mut bytes).await? else {
                continue;
            };
            if query.wanted.is(peek_properties(&payload).unwrap_or_default()) {
                answer.matches.push(Match { queue, entry, payload });
            }
        }
        Ok(answer)
    }

    /// Returns the next entry across all queues, in store-time order.
    fn next_of(&self, cursors: &mut [Cursor]) -> Result<Option<(u32, Entry)>, StoreError> {
        let mut best: Option<(i64, usize)> = None;
        for (index, cursor) in cursors.iter_mut().enumerate() {
            let Some(entry) = cursor.head(self)? else { continue };
            let time = if cursor.oldest_first { entry.store_time_ms } else { -entry.store_time_ms };
            if best.is_none_or(|(least, _)| time < least) {
                best = Some((time, index));
            }
        }
        let cursor = best.and_then(|(_, index)| cursors.get_mut(index));
        Ok(cursor.and_then(|cursor| cursor.take().map(|entry| (cursor.key.queue, entry))))
    }

    /// Returns the message that a broker-assigned id names, with its topic.
    pub(super) async fn by_message_id(&self, id: &str) -> Result<Option<StoredAt>, BrokerError> {
        let Some(position) = offset_of_msg_id(id) else { return Ok(None) };
        // Ids of old clients have the same length, so compare the address too. It may have changed
        // since the message was stored.
        let names = |host| offset_msg_id(host, position).eq_ignore_ascii_case(id);
        let found = self.state.stored_at(position.cast_unsigned()).await?;
        Ok(found.filter(|(_, _, payload)| {
            let stored = || StoredMessage::decode(&mut payload.clone());
            names(self.state.store_host())
                || stored().is_ok_and(|message| names(message.store_host))
        }))
    }

    /// Like `State::at_position`, but also returns a message that is still delayed.
    pub(crate) async fn visible_at(
        &self,
        position: u64,
    ) -> Result<Option<(Arc<TopicInfo>, Match)>, BrokerError> {
        let Some((topic, location, payload)) = self.state.stored_at(position).await? else {
            return Ok(None);
        };
        let mut answer = QueryAnswer::default();
        answer.add(location, payload);
        Ok(answer.visible().pop().map(|found| (topic, found)))
    }
}

impl MessageSelector {
    /// Returns whether a message matches by its properties or its broker-assigned id.
    pub(in crate::core) fn names(
        &self,
        payload: &[u8],
        message_id: impl FnOnce() -> String,
    ) -> bool {
        self.is(peek_properties(payload).unwrap_or_default())
            || matches!(self, Self::Id(id) if message_id().eq_ignore_ascii_case(id))
    }

    pub(super) fn is(&self, raw: &str) -> bool {
        match self {
            Self::Id(id) => properties::get(raw, properties::UNIQ_KEY) == Some(id),
            Self::Any => true,
            Self::Key(key) => properties::get(raw, properties::KEYS)
                .is_some_and(|keys| keys.split(' ').any(|candidate| candidate == key)),
        }
    }
}

impl Match {
    /// Returns the message as a consumer would receive it, including its location.
    ///
    /// # Errors
    /// The stored message is damaged.
    pub fn delivered(&self) -> Result<Bytes, BrokerError> {
        let mut message = BytesMut::new();
        self.append_delivered(&mut message)?;
        Ok(message.freeze())
    }

    /// Appends [`Match::delivered`] to `body`.
    pub(in crate::core) fn append_delivered(&self, body: &mut BytesMut) -> Result<(), BrokerError> {
        let damaged = |error: waybill_protocol::message::MessageError| {
            BrokerError::Internal(error.to_string())
        };
        let reconsume_times = peek_reconsume_times(&self.payload).map_err(damaged)?;
        let start = body.len();
        body.extend_from_slice(&self.payload);
        let delivery = Delivery {
            queue_id: self.queue.cast_signed(),
            queue_offset: self.entry.offset.cast_signed(),
            physical_offset: self.entry.position.cast_signed(),
            store_timestamp: self.entry.store_time_ms,
            reconsume_times,
        };
        patch_delivery(body.get_mut(start..).unwrap_or_default(), &delivery).map_err(damaged)
    }
}

/// The part of a queue that remains to be searched.
struct Cursor {
    key: QueueKey,
    low: u64,
    high: u64,
    oldest_first: bool,
    /// Prefetched entries, in reverse search order.
    chunk: Vec<Entry>,
}

impl Cursor {
    fn head(&mut self, inspector: &Inspector) -> Result<Option<Entry>, StoreError> {
        while self.chunk.is_empty() && self.low < self.high {
            let size = CHUNK.min(self.high - self.low);
            let from = if self.oldest_first { self.low } else { self.high - size };
            let (low, high) = (self.low, self.high);
            let mut entries = inspector.state.store.entries(self.key, from, size as usize)?;
            entries.retain(|entry| (low..high).contains(&entry.offset));
            if self.oldest_first {
                self.low = from + size;
                entries.reverse();
            } else {
                self.high = from;
            }
            self.chunk = entries;
        }
        Ok(self.chunk.last().copied())
    }

    fn take(&mut self) -> Option<Entry> {
        self.chunk.pop()
    }
}

/// Returns the timestamp in an official client's id, in milliseconds since 1970.
///
/// The id is hexadecimal: `01`, address, process, seconds, sequence.
pub(super) fn time_of_id(id: &str) -> Option<i64> {
    let is_one =
        id.len() == 34 && id.starts_with("01") && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let seconds = is_one.then(|| id.get(18..26)).flatten()?;
    Some(ID_EPOCH_MS + i64::from(u32::from_str_radix(seconds, 16).ok()?) * 1_000)
}
