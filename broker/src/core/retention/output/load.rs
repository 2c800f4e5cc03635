//! Finds the chunks of the jobs whose output is pinned, once after a start.

use std::collections::HashMap;

use tokio::task::coop::consume_budget;
use tracing::warn;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::names::dlq_topic;
use waybill_store::{Entry, KeyHash, QueueKey};

use crate::core::ends::Job;
use crate::core::retention::Retainer;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::output::queue_of;
use crate::error::BrokerError;
use crate::rows::output::{JOB, OUTPUT_TOPIC, OutputKey, UNTAGGED};

/// Entries that are read at a time.
const PAGE: usize = 1_024;

impl Retainer {
    /// Returns once the table of output has all chunks of its jobs.
    pub(in crate::core) async fn load_output(&self) -> Result<(), BrokerError> {
        let load = async || {
            let Some(topic) = self.state.catalog.topic(OUTPUT_TOPIC) else { return Ok(()) };
            self.find_chunks(topic.id).await?;
            // A log that cannot be truncated would cost more than this output.
            if let Err(error) = self.adopt_untagged(topic.id).await {
                warn!(%error, "cannot pin the output from before the upgrade, so it may age");
            }
            Ok::<_, BrokerError>(())
        };
        self.output.loaded.get_or_try_init(load).await.copied()
    }

    /// Reads the index from the oldest pinned chunk on. The tag of a chunk names its job.
    async fn find_chunks(&self, output_topic: u32) -> Result<(), BrokerError> {
        let state = &*self.state;
        let queue = queue_of(output_topic);
        let (min, end) = state.store.bounds(queue);
        let mut by_tag: HashMap<u32, Vec<(OutputKey, u64)>> = HashMap::new();
        let mut next = end;
        for (key, job) in state.output.lock().jobs() {
            let first = job.first.map_or(0, |(offset, _)| offset);
            by_tag.entry(key.tag()).or_default().push((*key, first));
            next = next.min(first);
        }
        while next < end {
            let page = state.store.entries(queue, next, PAGE)?;
            next = page.last().map_or(end, |last| last.offset + 1);
            for entry in page {
                let mut tag = entry.tag_hash;
                if tag == UNTAGGED && entry.offset < min {
                    let found = state.chunk_at(output_topic, entry.offset).await?;
                    tag = found.and_then(|(_, chunk)| chunk.key()).map_or(tag, OutputKey::tag);
                }
                for (key, first) in by_tag.get(&tag).into_iter().flatten() {
                    if entry.offset >= *first {
                        self.pin_chunk(*key, entry);
                    }
                }
            }
            consume_budget().await;
        }
        Ok(())
    }

    fn pin_chunk(&self, key: OutputKey, entry: Entry) {
        self.state.output.lock().edit(key, |job| job.add(entry.offset, entry.len.into()));
    }

    /// Pins what the delivered and the failed jobs wrote before chunks had tags and jobs had rows.
    async fn adopt_untagged(&self, output_topic: u32) -> Result<(), BrokerError> {
        let state = &*self.state;
        let queue = queue_of(output_topic);
        let oldest = state.entry(queue, state.store.bounds(queue).0)?;
        if oldest.is_none_or(|entry| entry.tag_hash != UNTAGGED) {
            return Ok(());
        }
        for of in state.all_group_topics() {
            let mut jobs = Vec::new();
            if let Some(ledger) = of.open_ledger() {
                jobs.extend(ledger.iter().map(|(queue, offset, _)| (of.topic, (queue, offset))));
            }
            if let Some(letters) = state.catalog.topic(&dlq_topic(&of.group_name)) {
                let key = QueueKey { topic: letters.id, queue: 0 };
                let (min, end) = state.store.bounds(key);
                let open = state.redrive_marks.open_among(key, min..end);
                jobs.extend(open.into_iter().map(|offset| (letters.id, (0, offset))));
            }
            for (topic, job) in jobs {
                self.adopt_output(output_topic, &of, (topic, job)).await?;
                consume_budget().await;
            }
        }
        self.save_output_rows();
        Ok(())
    }

    /// The job's message or dead letter is in `topic`.
    async fn adopt_output(
        &self,
        output_topic: u32,
        of: &GroupTopic,
        (topic, job): (u32, Job),
    ) -> Result<(), BrokerError> {
        let state = &*self.state;
        let Some(mut found) = state.job_message(topic, job).await? else { return Ok(()) };
        let Ok(message) = StoredMessage::decode(&mut found.payload) else { return Ok(()) };
        let id = KeyHash::of(&state.job_id(&message.properties, found.entry.position));
        let born_ms = message.born_timestamp;
        let key = OutputKey { id, group: of.group, topic: of.topic, born_ms };
        let queue = queue_of(output_topic);
        let (mut next, end) = state.store.bounds(queue);
        while next < end {
            let page = state.store.key_entries(queue, JOB, KeyHash::of(&key.job()), next, PAGE)?;
            next = page.end;
            for entry in page.entries {
                let Some((_, chunk)) = state.chunk_at(output_topic, entry.offset).await? else {
                    continue;
                };
                if chunk.key() == Some(key) {
                    let first = (entry.offset, chunk.pop_time_ms);
                    state.output.lock().edit(key, |job| {
                        job.first = Some(job.first.map_or(first, |known| known.min(first)));
                    });
                    self.pin_chunk(key, entry);
                }
            }
            consume_budget().await;
        }
        Ok(())
    }
}
