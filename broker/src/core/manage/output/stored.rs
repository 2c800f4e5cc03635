//! Finds the chunks of a job, and appends new ones with their pins.

use std::ops::Range;

use bytes::Bytes;
use waybill_store::{Batch, Commit, Entry, KeyHash};

use crate::core::append::send::{encode, own_message};
use crate::core::manage::Manager;
use crate::core::state::output::{Standing, queue_of};
use crate::error::BrokerError;
use crate::rows::output::{Chunk, JOB, OUTPUT_TOPIC, OutputKey};

/// The chunks that one look at the index finds.
const PAGE: usize = 4_096;

impl Manager {
    /// Returns up to `max` chunks among `offsets` of the jobs with this key, and where to go on.
    pub(super) async fn chunk_offsets(
        &self,
        output_topic: u32,
        job: &str,
        offsets: Range<u64>,
        max: usize,
    ) -> Result<(Vec<u64>, u64), BrokerError> {
        let store = &self.state.store;
        let queue = queue_of(output_topic);
        loop {
            let min = store.bounds(queue).0;
            let mut found = self.moved_chunks(job, offsets.start..min.min(offsets.end)).await?;
            if let Some(&end) = found.get(max) {
                found.truncate(max);
                return Ok((found, end));
            }
            let rest = min.clamp(offsets.start, offsets.end)..offsets.end;
            let (later, end) = store.key_offsets(queue, JOB, KeyHash::of(job), rest, max)?;
            // A truncation between the two looks would hide chunks from both.
            if store.bounds(queue).0 == min {
                found.extend(later);
                return Ok((found, end));
            }
        }
    }

    /// Returns the pinned chunks among `offsets`, which the topic's lower bound has passed.
    async fn moved_chunks(&self, job: &str, offsets: Range<u64>) -> Result<Vec<u64>, BrokerError> {
        let Some(key) = OutputKey::parse(job, 0) else {
            return Ok(Vec::new());
        };
        let is_own = |own: &OutputKey| (own.group, own.topic) == (key.group, key.topic);
        if offsets.is_empty()
            || !self.state.output.lock().with_id(key.id).any(|(own, _)| is_own(own))
        {
            return Ok(Vec::new());
        }
        self.retention.load_output().await?;
        let mut found = Vec::new();
        for (_, output) in self.state.output.lock().with_id(key.id).filter(|(own, _)| is_own(own)) {
            found.extend(output.offsets.iter().filter(|offset| offsets.contains(offset)));
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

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
            let offsets;
            (offsets, from) = self.chunk_offsets(topic.id, job, from..end, PAGE).await?;
            for offset in offsets {
                entries.extend(self.state.entry_at(queue, offset)?);
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(entries)
    }

    /// Appends a chunk, and pins it for its job, which has this standing.
    pub(super) fn append_chunk(
        &self,
        output_topic: u32,
        chunk: Chunk,
        standing: Standing,
    ) -> Result<Commit, BrokerError> {
        let state = &self.state;
        let key = chunk.key().ok_or_else(|| BrokerError::Illegal("output without a job".into()))?;
        let properties = chunk.properties();
        let pop_time_ms = chunk.pop_time_ms;
        let body = Bytes::from(chunk.text);
        let stored = own_message(OUTPUT_TOPIC, state.store_host(), state.date(), body, properties);
        let mut message = encode(&stored)?;
        message.meta.tag_hash = key.tag();
        let counter = state.topic_queues(output_topic).next_offset(0, &state.store);
        let mut next = counter.lock();
        let mut batch = Batch::new();
        batch.append(queue_of(output_topic), *next, message.meta, &message.payload);
        let mut table = state.output.lock();
        table.edit(key, |job| {
            job.standing = standing;
            job.first.get_or_insert((*next, pop_time_ms));
            job.add(*next, message.payload.len() as u64);
            if let Some(row) = job.take_new_row() {
                row.put(key, &mut batch);
            }
        });
        *next += 1;
        Ok(state.store.submit(batch))
    }
}
