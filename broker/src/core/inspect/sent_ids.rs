//! Finds out whether this broker still knows of a send with some id.

use waybill_protocol::deduplication::Receipt;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::repeats::TaggedReceipt;
use waybill_protocol::job::results;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::names::dlq_topic;
use waybill_store::{Lookup, QueueKey};

use super::Inspector;
use crate::core::settle::results::key_of_id;
use crate::error::BrokerError;
use crate::rows::ids::{self, IDS_TOPIC};
use crate::rows::topic::TopicInfo;

/// The newest messages with one id that are examined. All topics share the index of ids.
const CANDIDATES_MAX: usize = 4_096;

/// The properties in which a message has the id and the tag of its job.
#[derive(Clone, Copy)]
struct JobProperties {
    id: &'static str,
    tag: &'static str,
}

const OF_JOB: JobProperties = JobProperties { id: properties::UNIQ_KEY, tag: properties::TAGS };
const OF_RESULT: JobProperties = JobProperties { id: results::JOB_ID, tag: results::JOB_TAG };

impl Inspector {
    /// Returns for each id the receipt of a message of the topic that has it, in any state.
    ///
    /// In a job queue, a dead letter or a result counts too, since both outlast their message. So
    /// does an id that retention has kept of a result.
    pub(crate) async fn sent_ids(
        &self,
        topic: &TopicInfo,
        ids: &[&str],
    ) -> Result<Vec<Option<TaggedReceipt>>, BrokerError> {
        if !self.state.store.is_indexed(Some(topic.id)) {
            return Err(BrokerError::Busy("older messages are still being indexed, retry".into()));
        }
        // A first send without `once` has no claim, and may have timed out on a slow commit.
        self.state.store.barrier().await?;
        let name = &topic.config.topic_name;
        let is_queue = is_queue_topic(&topic.config.attributes);
        let [letters, ends] = [dlq_topic(name), results::topic(name)]
            .map(|name| self.state.catalog.topic(&name).filter(|_| is_queue).map(|it| it.id));
        let topics = [topic.id, letters.unwrap_or(topic.id)];
        let mut receipts = Vec::with_capacity(ids.len());
        let moved_salts = ends.map_or(Ok(Vec::new()), |ends| self.moved_salts(ends))?;
        for id in ids {
            let mut found = self.sent_id(Lookup::Id(id), &topics, OF_JOB, id).await?;
            if let Some(ends) = ends.filter(|_| found.is_none()) {
                let key = key_of_id(id);
                let lookup = Lookup::Key { topic: ends, key: &key };
                found = self.sent_id(lookup, &[ends], OF_RESULT, id).await?;
            }
            // Retention stores the id before it drops the result, so this has to come last.
            for salt in ends.iter().chain(&moved_salts) {
                if let Some(ends) = ends
                    && found.is_none()
                {
                    found = self.remembered_id(ends, *salt, id).await?;
                }
            }
            receipts.push(found);
            tokio::task::coop::consume_budget().await;
        }
        Ok(receipts)
    }

    /// Returns the salts of the ids that have moved here, and may still be stored.
    fn moved_salts(&self, result_topic: u32) -> Result<Vec<u32>, BrokerError> {
        let catalog = &self.state.catalog;
        let results = catalog.topic_by_id(result_topic).filter(|topic| !topic.id_salts.is_empty());
        let Some((results, topic)) = results.zip(catalog.topic(IDS_TOPIC)) else {
            return Ok(Vec::new());
        };
        let oldest = self.state.store.entries(QueueKey { topic: topic.id, queue: 0 }, 0, 1)?.pop();
        let oldest = oldest.map_or(u64::MAX, |entry| entry.offset);
        let stored = results.id_salts.iter().filter(|(_, newest)| **newest >= oldest);
        Ok(stored.map(|(salt, _)| *salt).collect())
    }

    async fn remembered_id(
        &self,
        result_topic: u32,
        salt: u32,
        id: &str,
    ) -> Result<Option<TaggedReceipt>, BrokerError> {
        let Some(topic) = self.state.catalog.topic(IDS_TOPIC) else { return Ok(None) };
        let key = ids::key(salt, id);
        let lookup = Lookup::Key { topic: topic.id, key: &key };
        for position in self.state.store.find(lookup, 0..u64::MAX, CANDIDATES_MAX)? {
            let Some(mut payload) = self.state.search_body(position, &mut 0).await? else {
                continue;
            };
            if let Ok(message) = StoredMessage::decode(&mut payload)
                && let Some(job) = ids::find(&message, result_topic, &key)
                && let Some(location) = self.state.store.locate(position)?
            {
                let receipt = self.append.receipt(&message, position, location)?;
                let receipt = Receipt { message_id: id.to_owned(), ..receipt };
                return Ok(Some(TaggedReceipt { receipt, tag: job.tag }));
            }
        }
        Ok(None)
    }

    async fn sent_id(
        &self,
        lookup: Lookup<'_>,
        topics: &[u32],
        names: JobProperties,
        id: &str,
    ) -> Result<Option<TaggedReceipt>, BrokerError> {
        for position in self.state.store.find(lookup, 0..u64::MAX, CANDIDATES_MAX)? {
            let Some(mut payload) = self.state.search_body(position, &mut 0).await? else {
                continue;
            };
            if let Ok(message) = StoredMessage::decode(&mut payload)
                && properties::get(&message.properties, names.id) == Some(id)
                && let Some(location) = self.state.store.locate(position)?
                && topics.contains(&location.queue().topic)
            {
                let receipt = self.append.receipt(&message, position, location)?;
                // Knowing an id must not be enough to recall another user's message.
                let message_id = id.to_owned();
                let receipt = Receipt { message_id, recall_handle: None, ..receipt };
                let tag = properties::get(&message.properties, names.tag).map(str::to_owned);
                return Ok(Some(TaggedReceipt { receipt, tag }));
            }
        }
        Ok(None)
    }
}
