//! Finds messages through the store's index by key, and indexes those of older versions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use waybill_protocol::message::{StoredMessage, peek_properties};

use super::Inspector;
use super::query::{MessageSelector, ParkedMatch, Query, QueryAnswer, time_of_id};
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Keyspace, Location, Lookup, StoreError};

/// Number of positions fetched from the index at a time.
const CHUNK: usize = 256;
/// Reading this many messages is quicker than narrowing their period down.
const FEW: usize = 32;
/// Concurrent sends enter the log at most this far out of the order of their store times.
const DISORDER_MS: i64 = 1_000;

impl QueryAnswer {
    pub(super) fn add(&mut self, location: Location, payload: Bytes) {
        match location {
            Location::Queued(key, entry) => {
                self.matches.push(Match { queue: key.queue, entry, payload })
            }
            Location::Parked(keyspace, row) => {
                let due_ms = (keyspace == Keyspace::Timer).then_some(row.time_ms);
                self.parked.push(ParkedMatch { due_ms, row, payload });
            }
        }
    }

    pub(super) fn count(&self) -> usize {
        self.matches.len() + self.parked.len()
    }
}

impl Inspector {
    /// Searches the index for an id or a key, reading at most `look_max` messages.
    pub(super) async fn look_up(
        &self,
        topic: &TopicInfo,
        query: &Query,
        look_max: usize,
    ) -> Result<QueryAnswer, BrokerError> {
        let mut answer = QueryAnswer { since_ms: query.since_ms, ..QueryAnswer::default() };
        let lookup = match &query.wanted {
            MessageSelector::Any => return Ok(answer),
            MessageSelector::Key(key) => Lookup::Key { topic: topic.id, key },
            MessageSelector::Id(id) => {
                answer.oldest_first = time_of_id(id).is_some();
                Lookup::Id(id)
            }
        };
        let mut positions = 0..u64::MAX;
        let mut chunk = self.state.store.find(lookup, positions.clone(), CHUNK)?;
        if let (Lookup::Key { .. }, Some(newest)) = (lookup, chunk.first())
            && chunk.len() >= FEW
        {
            positions = self.positions_during(lookup, query, *newest).await?;
            chunk = self.state.store.find(lookup, positions.clone(), CHUNK)?;
        }
        let period = query.since_ms..=query.until_ms;
        let (mut bytes, mut is_in_order, mut reached_ms) = (0, true, query.until_ms);
        'search: loop {
            for position in &chunk {
                if answer.count() >= query.max && is_in_order && !answer.oldest_first {
                    break 'search;
                }
                if answer.looked_at >= look_max || bytes >= limits::QUERY_BYTES_MAX {
                    (answer.cut_at, answer.oldest_first) = (Some(reached_ms), false);
                    break 'search;
                }
                positions.end = *position;
                tokio::task::coop::consume_budget().await;
                let Some(payload) = self.state.search_body(*position, &mut bytes).await? else {
                    continue;
                };
                answer.looked_at += 1;
                bytes += payload.len();
                let stored_ms = time_in_log(&payload);
                reached_ms = reached_ms.min(stored_ms);
                if !query.wanted.is(peek_properties(&payload).unwrap_or_default()) {
                    continue;
                }
                let location = self.state.store.locate(*position)?;
                let Some(location) = location.filter(|it| it.queue().topic == topic.id) else {
                    answer.dropped.get_or_insert(payload);
                    continue;
                };
                let is_wanted = match location {
                    Location::Queued(_, entry) => {
                        // It was parked, so an earlier position may have a later time, too.
                        is_in_order &= entry.store_time_ms == stored_ms;
                        period.contains(&entry.store_time_ms)
                    }
                    Location::Parked(..) => {
                        matches!(lookup, Lookup::Id(_)) || period.contains(&stored_ms)
                    }
                };
                if is_wanted {
                    answer.add(location, payload);
                }
            }
            if chunk.len() < CHUNK || answer.count() >= query.max {
                break;
            }
            chunk = self.state.store.find(lookup, positions.clone(), CHUNK)?;
        }
        answer.matches.sort_by_key(|found| std::cmp::Reverse(found.entry.store_time_ms));
        if answer.oldest_first {
            answer.matches.reverse();
        }
        answer.matches.truncate(query.max);
        answer.parked.truncate(query.max);
        Ok(answer)
    }

    /// Finds up to `max` queued messages with a key that `is_wanted` accepts by queue and offset,
    /// and the newest in any case. Also returns whether older ones were left out.
    ///
    /// The topic must be indexed. Unwanted messages are not read, so that many can be passed.
    /// With `among`, a sorted list of log positions, all others are left out unseen.
    pub(in crate::core) async fn pick_by_key(
        &self,
        topic: u32,
        key: &str,
        among: Option<&[u64]>,
        max: usize,
        is_wanted: impl Fn(u32, u64) -> bool,
    ) -> Result<(Vec<Match>, bool), BrokerError> {
        let (lookup, selector) = (Lookup::Key { topic, key }, MessageSelector::Key(key.to_owned()));
        let (mut found, mut end, mut bytes) = (Vec::new(), u64::MAX, 0);
        for _ in 0..limits::QUERY_ENTRIES_MAX / CHUNK {
            if let Some(among) = among {
                let below = among.get(..among.partition_point(|position| *position < end));
                let Some(next) = below.and_then(<[u64]>::last) else { return Ok((found, false)) };
                end = next + 1;
            }
            let chunk = self.state.store.find(lookup, 0..end, CHUNK)?;
            for &position in &chunk {
                if found.len() >= max || bytes >= limits::QUERY_BYTES_MAX {
                    return Ok((found, true));
                }
                end = position;
                if among.is_some_and(|among| among.binary_search(&position).is_err()) {
                    continue;
                }
                tokio::task::coop::consume_budget().await;
                let mut location = self.state.store.locate(position);
                if let Err(StoreError::Away(_)) = location {
                    self.state.search_body(position, &mut bytes).await?;
                    location = self.state.store.locate(position);
                }
                let location = match location {
                    Err(StoreError::Corrupt { .. }) => None,
                    location => location?,
                };
                let Some(Location::Queued(queue, entry)) = location else { continue };
                if queue.topic == topic
                    && (found.is_empty() || is_wanted(queue.queue, entry.offset))
                    && let Some(payload) = self.state.search_body(position, &mut bytes).await?
                    && selector.is(peek_properties(&payload).unwrap_or_default())
                {
                    bytes += payload.len();
                    found.push(Match { queue: queue.queue, entry, payload });
                }
            }
            if chunk.len() < CHUNK {
                return Ok((found, false));
            }
        }
        Ok((found, true))
    }

    /// Returns the part of the log with the messages of a period, so that a busy key can be paged.
    async fn positions_during(
        &self,
        lookup: Lookup<'_>,
        query: &Query,
        newest_position: u64,
    ) -> Result<Range<u64>, BrokerError> {
        let segments = self.state.store.segments();
        let is_older = |newest_ms: Option<i64>| newest_ms.is_none_or(|ms| ms < query.since_ms);
        let start = segments.iter().take_while(|it| is_older(it.newest_ms)).last();
        // A message that has moved, or has joined its queue late, is younger than its position.
        let is_in_order =
            self.state.store.range(waybill_store::Keyspace::Moved, &[], &[], 1)?.is_empty();
        let start = start.filter(|_| is_in_order).map_or(0, |segment| segment.end);
        // Bisects for the first message that is certainly too new.
        let too_new_ms = query.until_ms.saturating_add(DISORDER_MS);
        let (mut low, mut high) = (start, newest_position + 1);
        while low < high && too_new_ms < self.state.date() {
            let middle = low + (high - low) / 2;
            let probe = self.state.store.find(lookup, low..middle + 1, 1)?.pop();
            let payload = match probe {
                Some(position) => self.state.search_body(position, &mut 0).await?,
                None => None,
            };
            match probe.zip(payload) {
                Some((position, payload)) if time_in_log(&payload) > too_new_ms => high = position,
                _ => low = middle + 1,
            }
        }
        Ok(start..high)
    }

    /// Returns the topics that may have a message with this producer-assigned id.
    pub(super) async fn topics_with_id(
        &self,
        id: &str,
    ) -> Result<Vec<Arc<TopicInfo>>, BrokerError> {
        let positions = self.state.store.find(Lookup::Id(id), 0..u64::MAX, CHUNK)?;
        if positions.len() == CHUNK || !self.state.store.is_indexed(None) {
            return Ok(self.state.catalog.topics());
        }
        let mut topics = BTreeSet::new();
        for position in positions {
            let location = self.state.located(position).await?.and_then(|(_, location)| location);
            topics.extend(location.map(|location| location.queue().topic));
        }
        Ok(topics.into_iter().filter_map(|id| self.state.catalog.topic_by_id(id)).collect())
    }

    /// Returns whether a topic has delayed messages, which a scan of its queues does not find.
    pub(crate) fn has_delayed(&self, topic: &str) -> bool {
        self.state.catalog.topic(topic).is_some_and(|topic| self.append.delayed(&topic) > 0)
    }

    /// Indexes some messages that an older version stored. Returns whether more remain.
    ///
    /// # Errors
    /// The store cannot be read. The call can be retried.
    pub async fn index_backlog(&self) -> Result<bool, BrokerError> {
        match self.state.store.index_backlog() {
            Err(StoreError::Away(position)) => self.state.fetch_body(position).await?,
            // A checkpoint has to free memory first.
            Err(StoreError::Busy) => {}
            indexed => indexed?,
        }
        Ok(!self.state.store.is_indexed(None))
    }
}

/// Returns the time at which a payload entered the log, which a delay does not change.
pub(in crate::core) fn time_in_log(payload: &Bytes) -> i64 {
    let message = StoredMessage::decode(&mut payload.clone());
    message.map_or(0, |message| message.store_timestamp)
}
