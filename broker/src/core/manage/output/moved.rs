//! Lists the output of a job for a transfer, and stores what another broker has transferred.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use tracing::warn;
use waybill_store::{Entry, KeyHash};

use super::queue_of;
use crate::core::manage::Manager;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::output::{self, Chunk, JOB, OUTPUT_TOPIC};
use crate::rows::topic::TopicInfo;

/// The chunks that one look at the index finds.
const PAGE: usize = 4_096;

impl Manager {
    /// Returns the chunks of a job from an offset on.
    pub(in crate::core::manage) async fn output_entries(
        &self,
        job: &str,
        mut from: u64,
    ) -> Result<Vec<Entry>, BrokerError> {
        let mut entries = Vec::new();
        let Some(topic) = self.state.catalog.topic(OUTPUT_TOPIC) else { return Ok(entries) };
        let queue = queue_of(topic.id);
        let (_, end) = self.state.store.bounds(queue);
        while from < end {
            let page = self.state.store.key_entries(queue, JOB, KeyHash::of(job), from, PAGE)?;
            entries.extend(page.entries);
            from = page.end;
            tokio::task::coop::consume_budget().await;
        }
        Ok(entries)
    }

    /// Returns the pop time and the end of each stored chunk of a job.
    async fn stored_ends(&self, topic: u32, job: &str) -> Result<HashSet<(i64, u64)>, BrokerError> {
        let mut ends = HashSet::new();
        for entry in self.output_entries(job, 0).await? {
            if let Some((_, chunk)) = self.chunk_at(topic, entry.offset).await? {
                ends.insert((chunk.pop_time_ms, chunk.end()));
            }
        }
        Ok(ends)
    }

    /// Durably stores the chunks of jobs that are about to arrive, except those that it has.
    ///
    /// Text without space becomes a gap, since output must never keep a job from moving.
    pub(in crate::core::manage) async fn store_moved_output(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        payloads: Vec<Bytes>,
    ) -> Result<(), BrokerError> {
        let output_topic = self.state.hidden_topic(OUTPUT_TOPIC).await?;
        self.state.store.index_property(queue_of(output_topic), JOB);
        let mut known = HashMap::new();
        let mut chunks = Vec::with_capacity(payloads.len());
        for mut chunk in payloads.into_iter().filter_map(Chunk::decode) {
            chunk.job = output::moved_key(group.id, topic.id, &chunk.job);
            if !known.contains_key(&chunk.job) {
                known.insert(chunk.job.clone(), self.stored_ends(output_topic, &chunk.job).await?);
            }
            let ends = known.entry(chunk.job.clone()).or_default();
            if ends.insert((chunk.pop_time_ms, chunk.end())) {
                chunks.push(chunk);
            }
        }
        let mut account = self.output.account.lock().await;
        self.measure_output(&mut account, output_topic).await?;
        let mut lost_bytes = 0;
        for mut chunk in chunks {
            if account.budget.admit(0, &chunk.text).1.is_some() {
                chunk.from = chunk.end();
                lost_bytes += std::mem::take(&mut chunk.text).len();
            }
            if !chunk.text.is_empty() || account.budget.admits_gap() {
                chunk.total = account.total;
                drop(self.append_chunk(&mut account, output_topic, chunk)?);
            }
        }
        drop(account);
        if lost_bytes > 0 {
            warn!(
                topic = topic.config.topic_name,
                bytes = lost_bytes,
                "no space for some output of transferred jobs; grow the volume or logBytesMax"
            );
        }
        self.state.store.barrier().await?;
        Ok(())
    }
}
