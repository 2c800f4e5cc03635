//! The jobs whose output is pinned, with their chunks.
//!
//! A row for each job outlasts a restart, after which retention finds the chunks again.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use waybill_protocol::job::{JobState, results};
use waybill_protocol::message::StoredMessage;
use waybill_store::{Entry, KeyHash, Keyspace, Pins, QueueKey, QueuePins, Store, StoreError};

use super::State;
use crate::core::ends::Job;
use crate::error::BrokerError;
use crate::rows::output::{Chunk, OutputKey, OutputRow, ROWS};

/// What was last seen of the job that some output belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::core) enum Standing {
    /// It has to be looked for: it is delayed, or the broker has restarted.
    #[default]
    Unknown,
    /// Another broker has sent the output ahead of it.
    Arriving,
    Unfinished(Job),
    /// It has this dead letter, which is neither redriven nor dismissed.
    Failed(QueueKey, u64),
    /// No search has found it unfinished or failed since this date.
    Missing(i64),
    Succeeded(i64),
}

impl Standing {
    pub(in crate::core) fn ended_ms(self) -> Option<i64> {
        match self {
            Self::Missing(date_ms) | Self::Succeeded(date_ms) => Some(date_ms),
            _ => None,
        }
    }
}

/// The pinned output of one job.
#[derive(Debug, Default)]
pub(in crate::core) struct JobOutput {
    pub(in crate::core) standing: Standing,
    /// The offset and the pop time of its first chunk.
    pub(in crate::core) first: Option<(u64, i64)>,
    /// Ascending. The store's index by job ends at the topic's lower bound, which passes them.
    pub(in crate::core) offsets: Vec<u64>,
    pub(in crate::core) bytes: u64,
    saved: Option<OutputRow>,
}

impl JobOutput {
    pub(in crate::core) fn add(&mut self, offset: u64, bytes: u64) {
        if let Err(at) = self.offsets.binary_search(&offset) {
            self.offsets.insert(at, offset);
            self.bytes += bytes;
        }
    }

    /// Returns the job's row if the store does not have it yet. The caller must submit it.
    pub(in crate::core) fn take_new_row(&mut self) -> Option<OutputRow> {
        let (first_offset, first_pop_ms) = self.first?;
        let row = OutputRow { first_offset, first_pop_ms, ended_ms: self.standing.ended_ms() };
        if self.saved.replace(row) == Some(row) { None } else { Some(row) }
    }

    /// The output of ended jobs gives way, so it counts for nothing.
    fn counted_bytes(&self) -> u64 {
        match self.standing {
            Standing::Unknown | Standing::Unfinished(_) | Standing::Failed(..) => self.bytes,
            Standing::Arriving | Standing::Missing(_) | Standing::Succeeded(_) => 0,
        }
    }
}

/// The pinned output of a broker. No lock is taken under its lock, and rows are submitted under it.
#[derive(Debug, Default)]
pub(in crate::core) struct OutputTable {
    jobs: BTreeMap<OutputKey, JobOutput>,
    /// The bytes of unfinished and failed jobs, by topic and in all.
    by_topic: HashMap<u32, u64>,
    total: u64,
}

impl OutputTable {
    pub(super) fn load(store: &Store) -> Result<Self, StoreError> {
        let mut table = Self::default();
        for (key, value) in store.scan(Keyspace::Meta, ROWS)? {
            let Some((key, row)) = OutputKey::decode(&key).zip(OutputRow::decode(&value)) else {
                continue;
            };
            table.edit(key, |job| {
                job.standing = row.ended_ms.map_or(Standing::Unknown, Standing::Missing);
                job.first = Some((row.first_offset, row.first_pop_ms));
                job.saved = Some(row);
            });
        }
        Ok(table)
    }

    pub(in crate::core) fn jobs(&self) -> &BTreeMap<OutputKey, JobOutput> {
        &self.jobs
    }

    /// Returns the jobs of all queues that have this id.
    pub(in crate::core) fn with_id(
        &self,
        id: KeyHash,
    ) -> impl Iterator<Item = (&OutputKey, &JobOutput)> {
        let lowest = OutputKey { id, group: 0, topic: 0, born_ms: i64::MIN };
        self.jobs.range(lowest..).take_while(move |(key, _)| key.id == id)
    }

    /// Changes the output of a job, which begins empty.
    pub(in crate::core) fn edit<T>(
        &mut self,
        key: OutputKey,
        change: impl FnOnce(&mut JobOutput) -> T,
    ) -> T {
        let job = self.jobs.entry(key).or_default();
        let before = job.counted_bytes();
        let answer = change(job);
        let after = job.counted_bytes();
        self.recount(key.topic, before, after);
        answer
    }

    pub(in crate::core) fn remove(&mut self, key: OutputKey) {
        if let Some(job) = self.jobs.remove(&key) {
            self.recount(key.topic, job.counted_bytes(), 0);
        }
    }

    fn recount(&mut self, topic: u32, before: u64, after: u64) {
        self.total = self.total + after - before;
        match self.bytes_of(topic) + after - before {
            0 => self.by_topic.remove(&topic),
            bytes => self.by_topic.insert(topic, bytes),
        };
    }

    /// Returns the size of the output of a topic's unfinished and failed jobs.
    pub(in crate::core) fn bytes_of(&self, topic: u32) -> u64 {
        self.by_topic.get(&topic).copied().unwrap_or(0)
    }

    /// Returns [`Self::bytes_of`] all topics.
    pub(in crate::core) fn total_bytes(&self) -> u64 {
        self.total
    }
}

/// Returns the one message queue of the topic with all output.
pub(in crate::core) fn queue_of(output_topic: u32) -> QueueKey {
    QueueKey { topic: output_topic, queue: 0 }
}

impl State {
    pub(in crate::core) fn output_pins(&self, output_topic: u32) -> Pins {
        let mut offsets = Vec::new();
        for job in self.output.lock().jobs.values() {
            offsets.extend(&job.offsets);
        }
        offsets.sort_unstable();
        offsets.dedup();
        Pins::from([(queue_of(output_topic), QueuePins { offsets, ..QueuePins::default() })])
    }

    /// Reads a chunk, unless it is damaged or gone.
    pub(in crate::core) async fn chunk_at(
        &self,
        output_topic: u32,
        offset: u64,
    ) -> Result<Option<(Entry, Chunk)>, BrokerError> {
        let Some(found) = self.job_message(output_topic, (0, offset)).await? else {
            return Ok(None);
        };
        Ok(Chunk::decode(found.payload).map(|chunk| (found.entry, chunk)))
    }

    /// Notes the end of a job with a result. Returns the pop time of its first output, if any.
    pub(in crate::core) fn end_output(
        &self,
        result_topic: &str,
        (id, payload): (&str, &Bytes),
        state: JobState,
    ) -> Option<i64> {
        let table = self.output.lock();
        if table.jobs.is_empty() {
            return None;
        }
        let id = table.with_id(KeyHash::of(id)).next()?.0.id;
        drop(table);
        let message = StoredMessage::decode(&mut payload.clone()).ok()?;
        let (namespace, bare) = result_topic.split_once(results::PREFIX)?;
        let group = self.catalog.group(&[namespace, bare].concat())?.id;
        let topic = self.catalog.topic(&message.topic)?.id;
        let key = OutputKey { id, group, topic, born_ms: message.born_timestamp };
        let mut table = self.output.lock();
        let (_, pop_time_ms) = table.jobs.get(&key)?.first?;
        if state == JobState::Succeeded {
            table.edit(key, |job| job.standing = Standing::Succeeded(self.date()));
        }
        Some(pop_time_ms)
    }
}
