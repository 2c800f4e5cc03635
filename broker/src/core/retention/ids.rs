//! Keeps the ids that senders chose for the whole retention time, however full the log is.
//!
//! An ended job is known by its result. If another queue's backlog pushed that out of the log, a
//! repeated send would charge an order twice. So before a truncation drops a young result, the id
//! is stored on its own, in [`crate::rows::ids`]. A log that has enough space pays nothing.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::warn;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::job::results;
use waybill_protocol::message::{peek_properties, peek_sys_flag, properties, sys_flag};
use waybill_store::{Admit, Batch, Entry, Pins, QueueKey, StoreError};

use super::state::RetentionState;
use super::{Retainer, policy};
use crate::core::append::send::{encode, own_message};
use crate::core::state::filter::tag_hash;
use crate::error::BrokerError;
use crate::rows::ids::{self, IDS_TOPIC, RememberedIds};
use crate::rows::meta::Uptime;
use crate::rows::topic::TopicInfo;

/// Entries that are read at a time.
const PAGE: usize = 256;

/// The messages with ids that a truncation must keep.
#[derive(Default)]
pub(super) struct PinnedIds {
    pins: Pins,
    /// The result topics of the queues whose ids exceed their share.
    pub(super) crowded: Vec<String>,
}

impl PinnedIds {
    pub(super) fn added_to(&self, mut pins: Pins) -> Pins {
        pins.extend(self.pins.clone());
        pins
    }
}

impl Retainer {
    fn result_topics(&self) -> Vec<Arc<TopicInfo>> {
        let catalog = &self.state.catalog;
        let queues =
            catalog.topics().into_iter().filter(|topic| is_queue_topic(&topic.config.attributes));
        queues
            .filter_map(|queue| catalog.topic(&results::topic(&queue.config.topic_name)))
            .collect()
    }

    /// Divides `share` bytes evenly among the queues' young ids. What one leaves goes to the others.
    pub(super) async fn pinned_ids(
        &self,
        share: u64,
        uptime: &Uptime,
    ) -> Result<PinnedIds, StoreError> {
        let mut pinned = PinnedIds::default();
        let Some(topic) = self.state.catalog.topic(IDS_TOPIC) else { return Ok(pinned) };
        let key = QueueKey { topic: topic.id, queue: 0 };
        let mut by_tag = self.young_entries(key, uptime).await?;
        let mut queues = Vec::new();
        for topic in self.result_topics() {
            if let Some(entries) = by_tag.remove(&tag_hash(Some(&topic.id.to_string()))) {
                queues.push((topic, entries));
            }
        }
        queues.sort_by_cached_key(|(_, entries)| {
            entries.iter().map(|entry| u64::from(entry.len)).sum::<u64>()
        });
        let offsets = &mut pinned.pins.entry(key).or_default().offsets;
        let mut left = share;
        for (index, (topic, entries)) in queues.iter().enumerate() {
            let for_others = left - left / (queues.len() - index) as u64;
            for entry in entries.iter().rev() {
                if left < for_others + u64::from(entry.len) {
                    pinned.crowded.push(topic.config.topic_name.clone());
                    break;
                }
                left -= u64::from(entry.len);
                offsets.push(entry.offset);
            }
        }
        offsets.sort_unstable();
        Ok(pinned)
    }

    async fn young_entries(
        &self,
        key: QueueKey,
        uptime: &Uptime,
    ) -> Result<BTreeMap<u32, Vec<Entry>>, StoreError> {
        let age_ms = policy(self).age_ms;
        let mut by_tag: BTreeMap<u32, Vec<Entry>> = BTreeMap::new();
        let mut next = 0;
        loop {
            let page = self.state.store.entries(key, next, PAGE)?;
            let Some(last) = page.last() else { return Ok(by_tag) };
            next = last.offset + 1;
            for entry in page {
                if uptime.age_ms(entry.store_time_ms) <= age_ms {
                    by_tag.entry(entry.tag_hash).or_default().push(entry);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Durably stores ids, if they fit into `room` bytes, and takes their size from that.
    async fn store_ids(
        &self,
        result_topic: u32,
        ids: &RememberedIds,
        room: &mut u64,
    ) -> Result<(), BrokerError> {
        let state = &*self.state;
        let raw = ids.properties(result_topic);
        let message = own_message(IDS_TOPIC, state.store_host(), ids.newest_ms, ids.body(), raw);
        let message = encode(&message)?;
        *room = room.checked_sub(message.payload.len() as u64).ok_or(StoreError::DiskFull)?;
        let topic = state.hidden_topic(IDS_TOPIC).await?;
        // Like the deletions of a truncation, this may use the spares of a full disk.
        state.store.admit(Admit::Deletion)?;
        let counter = state.topic_queues(topic).next_offset(0, &state.store);
        let commit = {
            let mut next = counter.lock();
            let mut batch = Batch::new();
            batch.append(QueueKey { topic, queue: 0 }, *next, message.meta, &message.payload);
            *next += 1;
            state.store.submit(batch)
        };
        commit.await?;
        Ok(())
    }

    /// Reads results from the start of `offsets` on, until their ids fill a message.
    async fn read_ids(
        &self,
        key: QueueKey,
        offsets: &mut Range<u64>,
        uptime: &Uptime,
    ) -> Result<RememberedIds, StoreError> {
        let age_ms = policy(self).age_ms;
        let mut found = RememberedIds::default();
        while !offsets.is_empty() {
            let page = self.state.store.entries(key, offsets.start, PAGE)?;
            if page.is_empty() {
                offsets.start = offsets.end;
            }
            for entry in page {
                offsets.start = entry.offset + 1;
                if entry.offset >= offsets.end {
                    break;
                }
                if uptime.age_ms(entry.store_time_ms) > age_ms {
                    continue;
                }
                let payload = match self.state.read_body(entry.position).await {
                    Err(StoreError::NotFound(_) | StoreError::Corrupt { .. }) => continue,
                    read => read?,
                };
                let raw = peek_properties(&payload).unwrap_or_default();
                if peek_sys_flag(&payload) & sys_flag::SENT_ONCE != 0
                    && let Some(id) = properties::get(raw, results::JOB_ID)
                {
                    let tag = properties::get(raw, results::JOB_TAG);
                    found.add(ids::key(key.topic, id), tag, entry.store_time_ms);
                }
                if found.is_full() {
                    return Ok(found);
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(found)
    }

    /// Stores the chosen ids of the young results below `mins`, in at most `room` bytes.
    ///
    /// A disk without that room must still be freed, so it loses the ids.
    pub(super) async fn remember_ids(
        &self,
        mins: &HashMap<QueueKey, u64>,
        mut room: u64,
        progress: &Mutex<RetentionState>,
        uptime: &Uptime,
    ) -> Result<(), BrokerError> {
        for topic in self.result_topics() {
            let key = QueueKey { topic: topic.id, queue: 0 };
            let Some(min) = mins.get(&key) else { continue };
            let remembered = progress.lock().remembered_below.get(&topic.id).copied();
            let mut offsets = remembered.unwrap_or(0).max(self.state.store.bounds(key).0)..*min;
            let mut lost = 0;
            while !offsets.is_empty() {
                let ids = self.read_ids(key, &mut offsets, uptime).await?;
                if ids.count() == 0 {
                    continue;
                }
                match self.store_ids(topic.id, &ids, &mut room).await {
                    Err(BrokerError::DiskFull(_)) => lost += ids.count(),
                    stored => stored?,
                }
                progress.lock().remembered_below.insert(topic.id, offsets.start.min(*min));
            }
            if lost > 0 {
                warn!(
                    topic = topic.config.topic_name,
                    ids = lost,
                    "the disk has no space for the ids of dropped results, so a repeated send \
                     would run such a job again; free space, or grow the volume"
                );
            }
        }
        Ok(())
    }
}
