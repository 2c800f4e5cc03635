//! Reads the output of one job from a position, and waits for more.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::output::{OutputPage, OutputQuery};
use waybill_protocol::job::{JobName, JobState, JobStatus};
use waybill_protocol::message::properties;

use super::owner::Owner;
use super::parts;
use crate::core::inspect::job_status::StatusQuery;
use crate::core::inspect::members::ClientDirectory;
use crate::core::manage::Manager;
use crate::core::state::output::queue_of;
use crate::error::BrokerError;
use crate::rows::output::{self, FIRST_OUTPUT, OUTPUT_TOPIC};

/// The most chunks of a page.
const PAGE_CHUNKS: usize = 512;
/// The stored bytes at which a page takes no further chunk.
const PAGE_BYTES: u64 = 128 * 1024;
/// The most chunks of a job that are passed on the way to its tail.
const TAIL_SEARCH_CHUNKS: usize = 256 * 1024;
/// The time for which a reader may await the last words of a cancelled or timed-out job.
const CLEANUP_MS: i64 = 3_000;

impl Manager {
    /// Returns the next page of a job's output. Without any, it waits for text or the job's end.
    ///
    /// # Errors
    /// The topic or the group does not exist, or the store cannot be read.
    pub(crate) async fn read_output(
        &self,
        (group, topic): (&str, &str),
        query: &OutputQuery,
        clients: &(dyn ClientDirectory + Sync),
        gone: &CancellationToken,
    ) -> Result<OutputPage, BrokerError> {
        let topic_id = self.state.topic(topic)?.id;
        let group_id = self.state.group(group)?.id;
        let job = output::key(group_id, topic_id, &query.message_id);
        let mut status = StatusQuery {
            group,
            topic,
            name: JobName::Id(&query.message_id),
            wait: Duration::ZERO,
            waits_at: None,
            with_message: false,
            seen: None,
        };
        let watch = self.output.readers.watch(&job);
        // The wait begins before the look, so that no write falls between them. And the state is
        // read before the text, so that an end never overtakes the last words.
        let written = watch.written();
        let mut found = self.status_here(&status, clients, gone).await?;
        let mut owner = Owner::Unknown;
        if let Some(found) = &found
            && let Some(record) = self.inspect.record_of(group, found).await?
        {
            owner = Owner::of(found, &record);
        }
        let mut cleanup = self.cleanup_time((group_id, topic_id), query, found.as_ref())?;
        let is_unfinished =
            |found: &Option<JobStatus>| found.as_ref().is_some_and(|job| !job.state.has_ended());
        let mut page = self.output_page(&job, owner, query).await?;
        let may_write = is_unfinished(&found) || !cleanup.is_zero();
        if may_write && page.parts.is_empty() && !page.has_more && query.wait_ms > 0 {
            status.wait = Duration::from_millis(query.wait_ms);
            tokio::select! {
                () = written => {}
                later = self.status_here(&status, clients, gone), if cleanup.is_zero() => {
                    found = later?;
                }
                () = tokio::time::sleep(cleanup.min(status.wait)), if !cleanup.is_zero() => {}
            }
            cleanup = self.cleanup_time((group_id, topic_id), query, found.as_ref())?;
            page = self.output_page(&job, owner, query).await?;
        }
        if let Some(found) = &found
            && self.has_lost_output(group, (&job, found), query).await?
        {
            parts::mark_loss(&mut page, query.after, found.attempts);
        }
        Ok(OutputPage { is_open: is_unfinished(&found) || !cleanup.is_zero(), ..page })
    }

    /// Returns whether an ended job has outlived the delivery's text with which a reader goes on.
    ///
    /// Within a delivery that is partly there, the chunks themselves show what is missing.
    async fn has_lost_output(
        &self,
        group: &str,
        (job, status): (&str, &JobStatus),
        query: &OutputQuery,
    ) -> Result<bool, BrokerError> {
        let topic = self.state.catalog.topic(OUTPUT_TOPIC);
        let min = topic.as_ref().map_or(0, |topic| self.state.store.bounds(queue_of(topic.id)).0);
        // At 0, the output may have been lost at the broker from which the job has come.
        if !status.state.has_ended() || query.after.offset >= min.max(1) {
            return Ok(false);
        }
        let by_result = JobStatus { position: None, ..status.clone() };
        let result = self.inspect.record_of(group, &by_result).await?;
        let first = result
            .and_then(|result| properties::get(&result.properties, FIRST_OUTPUT)?.parse().ok());
        let Some(first_ms) = first else { return Ok(false) };
        let Some(topic) = topic else { return Ok(true) };
        let pop_time_ms = if query.after.pop_time == 0 { first_ms } else { query.after.pop_time };
        Ok(self.start_of_delivery(topic.id, job, pop_time_ms).await?.is_none())
    }

    /// Returns the job's status at the end of the query's wait, if this broker has the job.
    async fn status_here(
        &self,
        status: &StatusQuery<'_>,
        clients: &(dyn ClientDirectory + Sync),
        gone: &CancellationToken,
    ) -> Result<Option<JobStatus>, BrokerError> {
        match self.inspect.job_status(status, clients, gone).await {
            Ok(found) => Ok(Some(found.status)),
            Err(BrokerError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the rest of the time for which a reader awaits the cleanup of a stopped job.
    fn cleanup_time(
        &self,
        (group, topic): (u32, u32),
        query: &OutputQuery,
        job: Option<&JobStatus>,
    ) -> Result<Duration, BrokerError> {
        if !query.awaits_cleanup {
            return Ok(Duration::ZERO);
        }
        let state = &*self.state;
        let stopped = job.filter(|job| matches!(job.state, JobState::Cancelled | JobState::Failed));
        let place = stopped.and_then(|job| job.queue_id.zip(job.offset));
        let Some((place, notes)) = place.zip(state.notes.find(group, topic)) else {
            return Ok(Duration::ZERO);
        };
        Ok(match notes.last_delivery(&state.store, place, (state.now(), state.date()))? {
            Some(last) if last.is_cut_off && (0..CLEANUP_MS).contains(&last.age_ms) => {
                Duration::from_millis((CLEANUP_MS - last.age_ms).unsigned_abs())
            }
            _ => Duration::ZERO,
        })
    }

    async fn output_page(
        &self,
        job: &str,
        owner: Owner,
        query: &OutputQuery,
    ) -> Result<OutputPage, BrokerError> {
        let mut page = OutputPage { next: query.after, ..OutputPage::default() };
        let Some(topic) = self.state.catalog.topic(OUTPUT_TOPIC) else { return Ok(page) };
        let (_, stored_end) = self.state.store.bounds(queue_of(topic.id));
        // A position from before a restore may lie beyond the end.
        let mut unread = query.after.offset.min(stored_end)..stored_end;
        // The reader has followed its job here, and has seen the deliveries before that one.
        if query.after.offset == 0 && query.after.pop_time != 0 {
            unread.start =
                self.start_of_delivery(topic.id, job, query.after.pop_time).await?.unwrap_or(0);
        }
        let max = if query.is_tail { TAIL_SEARCH_CHUNKS } else { PAGE_CHUNKS };
        let (mut offsets, end) = self.chunk_offsets(topic.id, job, unread, max).await?;
        if query.is_tail {
            let earlier = offsets.len() - self.tail_length(topic.id, &offsets)?;
            if let Some(offset) = offsets.get(..earlier).and_then(<[u64]>::last) {
                let before = self.state.chunk_at(topic.id, *offset).await?;
                page.has_earlier = before
                    .is_none_or(|(entry, chunk)| owner.has_written(&chunk, entry.store_time_ms));
            }
            offsets.drain(..earlier);
        }
        let mut bytes = 0;
        for offset in offsets {
            if bytes >= PAGE_BYTES {
                page.next.offset = offset;
                return Ok(OutputPage { has_more: true, ..page });
            }
            let Some((entry, chunk)) = self.state.chunk_at(topic.id, offset).await? else {
                continue;
            };
            bytes += u64::from(entry.len);
            // A follower gets the rest of its delivery, even if a new job has taken the id since.
            let is_wanted = owner.has_written(&chunk, entry.store_time_ms)
                || chunk.pop_time_ms == query.after.pop_time;
            // The index has only hashes.
            if chunk.job == job && is_wanted {
                parts::add(&mut page, offset, &chunk);
            }
        }
        page.next.offset = end;
        Ok(OutputPage { has_more: end < stored_end, ..page })
    }

    /// Returns the offset of a delivery's first chunk.
    async fn start_of_delivery(
        &self,
        topic: u32,
        job: &str,
        pop_time_ms: i64,
    ) -> Result<Option<u64>, BrokerError> {
        for entry in self.output_entries(job, 0).await? {
            let found = self.state.chunk_at(topic, entry.offset).await?;
            if found.is_some_and(|(_, chunk)| chunk.pop_time_ms == pop_time_ms) {
                return Ok(Some(entry.offset));
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(None)
    }

    /// Counts the last of these chunks that make one page.
    fn tail_length(&self, topic: u32, offsets: &[u64]) -> Result<usize, BrokerError> {
        let mut bytes = 0;
        let mut length = 0;
        for offset in offsets.iter().rev().take(PAGE_CHUNKS) {
            let entry = self.state.entry_at(queue_of(topic), *offset)?;
            bytes += entry.map_or(0, |entry| u64::from(entry.len));
            if bytes > PAGE_BYTES {
                break;
            }
            length += 1;
        }
        Ok(length)
    }
}
