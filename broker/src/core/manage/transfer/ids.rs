//! Both sides of the transfer of [ids without results](crate::rows::ids).
//!
//! All queues share their topic, so a queue's ids stay here until they age, and only a position in
//! memory says that they have been sent.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use tracing::warn;
use waybill_protocol::internal::job_queue::{is_queue_topic, queue_of};
use waybill_protocol::job::results;
use waybill_protocol::message::{StoredMessage, peek_properties, properties};
use waybill_protocol::remoting::LeftBody;
use waybill_store::{Batch, Entry, Location, Lookup, QueueKey, StoreError};

use super::outgoing::Transfer;
use super::{Destination, Extra, Shipment};
use crate::core::append::send::{encode, own_message};
use crate::core::manage::Manager;
use crate::core::state::create::topic_config;
use crate::core::state::filter::tag_hash;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::ids::{self, IDS_TOPIC};
use crate::rows::topic::TopicInfo;

/// Entries that are read at a time.
const PAGE: usize = 1_024;
/// The newest messages with one key among which a repeated shipment is recognised.
const COPIES_MAX: usize = 16;

impl Manager {
    fn ids_queue(&self) -> Option<QueueKey> {
        self.state.catalog.topic(IDS_TOPIC).map(|topic| QueueKey { topic: topic.id, queue: 0 })
    }

    fn ids_sent_below(&self, result_topic: u32) -> u64 {
        self.sent_extras.ids_below.lock().get(&result_topic).copied().unwrap_or(0)
    }

    /// Returns the messages with ids that no transfer has sent, for each result topic that has any.
    fn unsent_ids(
        &self,
        topics: &[Arc<TopicInfo>],
    ) -> Result<BTreeMap<u32, Vec<Entry>>, StoreError> {
        let mut unsent: BTreeMap<u32, Vec<Entry>> = BTreeMap::new();
        let Some(queue) = self.ids_queue() else { return Ok(unsent) };
        let mut by_tag = HashMap::new();
        for topic in topics {
            let tag = tag_hash(Some(&topic.id.to_string()));
            by_tag.insert(tag, (topic.id, self.ids_sent_below(topic.id)));
        }
        let mut next = by_tag.values().map(|(_, sent_below)| *sent_below).min().unwrap_or(u64::MAX);
        loop {
            let page = self.state.store.entries(queue, next, PAGE)?;
            let Some(last) = page.last() else { return Ok(unsent) };
            next = last.offset + 1;
            for entry in page {
                if let Some((topic, sent_below)) = by_tag.get(&entry.tag_hash)
                    && entry.offset >= *sent_below
                {
                    unsent.entry(*topic).or_default().push(entry);
                }
            }
        }
    }

    /// Returns the result topic of a job queue. Only those have ids.
    fn results_of_queue(&self, queue: &str) -> Option<Arc<TopicInfo>> {
        let catalog = &self.state.catalog;
        let topic = catalog.topic(queue).filter(|topic| is_queue_topic(&topic.config.attributes));
        let is_whole = topic.is_some() && catalog.group(queue).is_some();
        if is_whole { catalog.topic(&results::topic(queue)) } else { None }
    }

    /// Returns whether a job queue has ids here that no transfer has sent.
    pub(in crate::core::manage) fn has_unsent_ids(&self, queue: &str) -> Result<bool, StoreError> {
        let Some(topic) = self.results_of_queue(queue) else { return Ok(false) };
        Ok(!self.unsent_ids(&[topic])?.is_empty())
    }

    /// Adds the messages with ids that a transfer has yet to send to a drain report.
    ///
    /// # Errors
    /// The store cannot be read.
    pub(crate) fn add_unsent_ids(&self, left: &mut LeftBody) -> Result<(), StoreError> {
        let mut topics = Vec::new();
        for topic in self.state.catalog.topics() {
            topics.extend(self.results_of_queue(&topic.config.topic_name));
        }
        if topics.is_empty() {
            return Ok(());
        }
        let unsent = self.unsent_ids(&topics)?;
        for topic in topics {
            let Some(entries) = unsent.get(&topic.id) else { continue };
            left.unread += entries.len() as u64;
            let name = &topic.config.topic_name;
            if left.topics.len() < limits::LEFT_TOPICS_MAX && !left.topics.contains(name) {
                left.topics.push(name.clone());
            }
        }
        Ok(())
    }

    /// Returns whether a message with these properties is stored, and would move with its queue.
    async fn has_ids(
        &self,
        queue: QueueKey,
        result_topic: u32,
        raw: &str,
    ) -> Result<bool, BrokerError> {
        let keys = properties::get(raw, properties::KEYS).unwrap_or_default();
        let lookup =
            Lookup::Key { topic: queue.topic, key: keys.split(' ').next().unwrap_or(keys) };
        for position in self.state.store.find(lookup, 0..u64::MAX, COPIES_MAX)? {
            if let Some(payload) = self.state.search_body(position, &mut 0).await?
                && peek_properties(&payload).is_ok_and(|stored| stored == raw)
                && let Some(Location::Queued(_, entry)) = self.state.store.locate(position)?
                && entry.offset >= self.ids_sent_below(result_topic)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Durably stores the ids of a job queue that another broker has remembered. They keep their age.
    pub(super) async fn store_moved_ids(
        &self,
        name: &str,
        usual_salt: u32,
        payloads: Vec<Bytes>,
    ) -> Result<(), BrokerError> {
        let state = &*self.state;
        let results = topic_config(&results::topic(name), 1, BTreeMap::new());
        let results = state.create_topic(results).await?;
        let queue = QueueKey { topic: state.hidden_topic(IDS_TOPIC).await?, queue: 0 };
        let mut copies = Vec::with_capacity(payloads.len());
        for mut payload in payloads {
            let message = StoredMessage::decode(&mut payload)
                .map_err(|error| BrokerError::Illegal(error.to_string()))?;
            let salt = ids::salt_of(&message).unwrap_or(usual_salt);
            let raw = ids::moved_properties(&message, results.id, salt);
            if !self.has_ids(queue, results.id, &raw).await? {
                let date_ms = message.store_timestamp.min(state.date());
                let copy = own_message(IDS_TOPIC, state.store_host(), date_ms, message.body, raw);
                copies.push((salt, encode(&copy)?));
            }
        }
        self.append.check_size(copies.iter().map(|(_, copy)| copy.payload.len()).sum())?;
        let oldest = state.store.entries(queue, 0, 1)?.pop().map_or(0, |entry| entry.offset);
        let counter = state.topic_queues(queue.topic).next_offset(0, &state.store);
        let commit = {
            let mut writer = state.catalog.writer();
            let mut next = counter.lock();
            let topic = state.topic(&results.config.topic_name)?;
            if topic.id != results.id {
                return Err(BrokerError::TopicNotFound(name.to_owned()));
            }
            let mut salts = topic.id_salts.clone();
            salts.retain(|_salt, newest| *newest >= oldest);
            salts.extend(copies.iter().map(|(salt, _)| *salt).zip(*next..));
            let mut batch = Batch::new();
            writer.put_id_salts(&topic, salts, &mut batch)?;
            for (_, copy) in &copies {
                batch.append(queue, *next, copy.meta, &copy.payload);
                *next += 1;
            }
            state.store.submit(batch)
        };
        commit.await?;
        Ok(())
    }
}

impl Transfer<'_> {
    /// Sends the next ids of a result topic. Returns whether more may follow.
    pub(super) async fn move_ids(&mut self, topic: &TopicInfo) -> Result<bool, BrokerError> {
        let manager = self.manager;
        let name = queue_of(&topic.config.topic_name);
        let Some(target) = self.target(topic, 0) else { return Ok(false) };
        let Some(results) = manager.results_of_queue(&name) else { return Ok(false) };
        let Some(entries) = manager.unsent_ids(&[results])?.remove(&topic.id) else {
            return Ok(false);
        };
        if !self.taking_extras.contains(target) {
            warn!(broker = target, "cannot transfer the ids of jobs; upgrade the receiving broker");
            return Ok(false);
        }
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut end = 0;
        for entry in entries.iter().take(manager.shipment_messages_max()) {
            bytes += entry.len as usize;
            if end > 0 && bytes > manager.shipment_bytes_max() {
                break;
            }
            end = entry.offset + 1;
            messages.extend(self.read(entry.position).await?.map(|payload| (None, payload)));
        }
        let group = manager.state.group(&name)?;
        let mut destination = Destination::new(&*manager.state.topic(&name)?, 0, Some(&*group));
        destination.extra = Some(Extra::Ids { salt: topic.id });
        let shipment = Shipment { destination, messages };
        if !self.deliver(target, &shipment).await {
            return Ok(false);
        }
        self.moved += shipment.messages.len();
        manager.sent_extras.ids_below.lock().insert(topic.id, end);
        Ok(true)
    }
}
