//! Stores the output that another broker has transferred.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use crate::core::manage::Manager;
use crate::core::state::output::{Standing, queue_of};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::output::{self, Chunk, JOB, OUTPUT_TOPIC};
use crate::rows::topic::TopicInfo;

impl Manager {
    /// Returns the pop time and the end of each stored chunk of a job.
    async fn stored_ends(&self, topic: u32, job: &str) -> Result<HashSet<(i64, u64)>, BrokerError> {
        let mut ends = HashSet::new();
        for entry in self.output_entries(job, 0).await? {
            if let Some((_, chunk)) = self.state.chunk_at(topic, entry.offset).await? {
                ends.insert((chunk.pop_time_ms, chunk.end()));
            }
        }
        Ok(ends)
    }

    /// Durably stores the chunks of jobs that are about to arrive, except those that it has.
    ///
    /// Like the jobs, it was admitted once, and so is stored beyond the queue's share.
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
        for chunk in chunks {
            drop(self.append_chunk(output_topic, chunk, Standing::Arriving)?);
        }
        self.state.store.barrier().await?;
        Ok(())
    }
}
