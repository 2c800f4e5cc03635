//! Lists the unique keys that this broker's unfinished jobs have taken.

use waybill_protocol::deduplication::is_unique;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_store::{Keyspace, Location, QueueKey};

use crate::core::append::Appender;
use crate::core::append::delay::deliver::readable;
use crate::core::state::queues::queues;
use crate::error::BrokerError;

const PAGE: usize = 256;

impl Appender {
    /// Adds topic and digest of each key to `keys`, until that has `max`. May be cancelled.
    pub(crate) async fn list_taken_keys(
        &self,
        keys: &mut Vec<(String, String)>,
        max: usize,
    ) -> Result<(), BrokerError> {
        let mut topics = self.state.catalog.topics();
        topics.retain(|topic| is_unique(&topic.config.attributes));
        for topic in &topics {
            for queue in 0..queues(topic) {
                self.list_queued_keys(QueueKey { topic: topic.id, queue }, keys, max).await?;
            }
        }
        topics.retain(|topic| self.delayed(topic) > 0);
        for page in self.state.store.pages(Keyspace::Timer, PAGE) {
            if topics.is_empty() || keys.len() >= max {
                break;
            }
            for row in readable(page?, &mut Vec::new()) {
                if topics.iter().any(|topic| topic.id == row.queue.topic) {
                    let location = Location::Parked(Keyspace::Timer, row);
                    keys.extend(self.taken_key(row.position, location).await?);
                }
            }
            tokio::task::yield_now().await;
        }
        keys.truncate(max);
        Ok(())
    }

    async fn list_queued_keys(
        &self,
        key @ QueueKey { topic, queue }: QueueKey,
        keys: &mut Vec<(String, String)>,
        max: usize,
    ) -> Result<(), BrokerError> {
        let state = &*self.state;
        let readers = state.keeping_groups(topic);
        let committed = readers.iter().map(|of| of.open_ledger()?.committed(queue)).min();
        let mut next = committed.flatten().unwrap_or(0);
        while keys.len() < max {
            let entries = state.store.entries(key, next, PAGE)?;
            let Some(last) = entries.last() else { break };
            next = last.offset + 1;
            for entry in entries {
                // Many finished jobs may lie behind a long one, and need no read.
                let is_open = readers.iter().any(|of| {
                    let ledger = of.open_ledger();
                    ledger.is_some_and(|it| state.is_unfinished(of, &it, queue, entry.offset))
                });
                if is_open || readers.is_empty() {
                    keys.extend(
                        self.taken_key(entry.position, Location::Queued(key, entry)).await?,
                    );
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn taken_key(
        &self,
        position: u64,
        location: Location,
    ) -> Result<Option<(String, String)>, BrokerError> {
        let payload = self.state.search_body(position, &mut 0).await?;
        let message = payload.and_then(|mut payload| StoredMessage::decode(&mut payload).ok());
        let Some(message) = message else { return Ok(None) };
        let is_taken = self.holds_key((&message, location), None, false)?;
        let key = properties::get(&message.properties, properties::DEDUP_KEY).filter(|_| is_taken);
        Ok(key.map(|key| (message.topic.clone(), key.to_owned())))
    }
}
