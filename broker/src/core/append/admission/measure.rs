//! Counts the unfinished jobs of a topic, and adds up their sizes from the index.
//!
//! A long backlog takes many reads, so each measurement is followed by a pause in proportion.

use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use waybill_protocol::group_settings::KEEP_RESULTS;
use waybill_protocol::job::results;
use waybill_protocol::names::dlq_topic;

use super::holder::Reason;
use super::tally::{Measurement, Tally, Usage};
use crate::core::append::Appender;
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_parent;
use crate::rows::topic::TopicInfo;
use waybill_store::{Keyspace, ParkedMessage, QueueKey, StoreError};

/// Entries or rows that are read at a time.
const PAGE: usize = 256;
/// So many reads need no pause, which keeps small bounds exact.
const FREE_READS: u64 = 1_024;
/// The size of a whole queue is estimated from about this many of its messages.
const SAMPLES: u64 = 64;

/// The occasion of a measurement. Its value is the pause for each read, in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) enum Urgency {
    Send = 10,
    Review = 100,
}

/// The tally of a topic, and the right to measure it.
#[derive(Debug, Default)]
pub(super) struct Meter {
    pub(super) tally: Mutex<Tally>,
    scans: tokio::sync::Mutex<Scans>,
}

/// The last scans. Each has its own pause, so the delays of other topics keep no count stale.
#[derive(Debug, Default)]
struct Scans {
    queued: Option<Scan<()>>,
    /// The delayed jobs that a group wants, and those that all have cancelled.
    delayed: Option<Scan<(Usage, u64)>>,
    /// The dead letters and results that stay for a time of their own.
    failed: Option<Scan<Usage>>,
}

#[derive(Debug, Clone, Copy)]
struct Scan<T> {
    found: T,
    ended: Instant,
    reads: u64,
}

fn is_due<T>(last: Option<Scan<T>>, urgency: Urgency) -> bool {
    last.is_none_or(|last| {
        let pause_us = last.reads.saturating_sub(FREE_READS) * urgency as u64;
        last.ended.elapsed() >= Duration::from_micros(pause_us)
    })
}

impl Appender {
    /// Brings a topic's tally up to date, unless the last measurement is too recent.
    pub(super) async fn measure(
        &self,
        topic: &TopicInfo,
        meter: &Meter,
        urgency: Urgency,
    ) -> Result<(), StoreError> {
        let mut scans = meter.scans.lock().await;
        if !is_due(scans.queued, urgency) {
            return Ok(());
        }
        let seen = meter.tally.lock().settled;
        let mut scanner = Scanner { state: &self.state, topic, reads: 0 };
        // Counted first, so that a job that becomes due meanwhile is not missed.
        let parked = self.state.store.delayed_count(topic.id);
        if parked == 0 || is_due(scans.delayed, urgency) {
            let found = scanner.delayed(parked).await?;
            scans.delayed = Some(scanner.finish(found));
        }
        if is_due(scans.failed, urgency) {
            let mut found = scanner.failed().await?.plus(scanner.kept_results().await?);
            found.bytes += self.unread_end_bytes(topic);
            scans.failed = Some(scanner.finish(found));
        }
        let queued = scanner.queued().await?;
        scans.queued = Some(scanner.finish(()));
        let (delayed, cancelled) = scans.delayed.map(|scan| scan.found).unwrap_or_default();
        let unfinished =
            queued.unfinished.plus(delayed.scaled_to(parked.saturating_sub(cancelled)));
        let mut kept = scans.failed.map(|scan| scan.found).unwrap_or_default();
        kept.bytes += self.state.joins.lock().bytes_of(topic.id);
        kept.bytes += self.state.output.lock().bytes_of(topic.id);
        meter.tally.lock().adopt(Measurement { unfinished, kept, ..queued }, seen);
        Ok(())
    }

    /// Estimates the size of the retries and results of a topic's groups that await a consumer.
    fn unread_end_bytes(&self, topic: &TopicInfo) -> u64 {
        let mut ends = self.kept_ends(topic);
        ends.retain(|holding| holding.reason == Reason::Unfinished);
        ends.iter().map(|holding| self.estimate(holding)).max().unwrap_or(0)
    }
}

/// Reads the index for one topic.
struct Scanner<'a> {
    state: &'a State,
    topic: &'a TopicInfo,
    reads: u64,
}

impl Scanner<'_> {
    fn finish<T>(&mut self, found: T) -> Scan<T> {
        Scan { found, ended: Instant::now(), reads: std::mem::take(&mut self.reads) }
    }

    /// Measures each queue by its slowest group. Without a group, nothing is finished.
    async fn queued(&mut self) -> Result<Measurement, StoreError> {
        let readers = self.state.keeping_groups(self.topic.id);
        let count = self.topic.config.read_queue_nums.max(self.topic.config.write_queue_nums);
        let mut all = Measurement::default();
        for queue in 0..count.cast_unsigned() {
            let key = QueueKey { topic: self.topic.id, queue };
            let (min, end) = self.state.floor.bounds(key, &self.state.store);
            let (mut unfinished, mut pinned) = (Usage::default(), 0);
            if readers.is_empty() {
                unfinished = self.sum(key, min..end, |_| true).await?;
            }
            for of in &readers {
                let own = self.of_group(of, key, min..end).await?;
                unfinished = unfinished.at_least(own.unfinished);
                pinned = u64::max(pinned, own.unfinished.bytes + own.passed_bytes);
            }
            if is_parent(self.topic)
                && let Some(first) = self.state.first_kept(self.topic, queue)
            {
                pinned = pinned.max(self.estimate_bytes(key, first.max(min)..end).await?);
            }
            all.unfinished = all.unfinished.plus(unfinished);
            all.passed_bytes += pinned.saturating_sub(unfinished.bytes);
            if self.state.store.table_bytes_left().is_some() {
                all.stored_bytes += self.estimate_bytes(key, min..end).await?;
            }
        }
        Ok(all)
    }

    async fn estimate_bytes(
        &mut self,
        key: QueueKey,
        offsets: Range<u64>,
    ) -> Result<u64, StoreError> {
        let (count, mut sample) = (offsets.end.saturating_sub(offsets.start), Usage::default());
        for offset in offsets.step_by((count / SAMPLES + 1) as usize) {
            sample = sample.plus(self.sum(key, offset..offset + 1, |_| true).await?);
        }
        Ok(sample.scaled_to(count).bytes)
    }

    async fn of_group(
        &mut self,
        of: &GroupTopic,
        key: QueueKey,
        stored: Range<u64>,
    ) -> Result<Measurement, StoreError> {
        let queue = key.queue;
        let (rows, first, next, in_lanes) = {
            let Some(mut ledger) = of.open_ledger() else { return Ok(Measurement::default()) };
            self.state.find_skipped(&mut ledger, of.group, of.topic);
            let rows: Vec<u64> = ledger.rows(queue, 0..u64::MAX).map(|(at, _)| at).collect();
            let next = ledger.next(queue).unwrap_or(0).max(stored.start);
            (rows, ledger.first_unread(queue).max(stored.start), next, ledger.in_lanes(queue))
        };
        let open = self.sum_of(key, &rows).await?;
        let is_wanted =
            |at: u64| !of.notes.is_skipped(queue, at) && rows.binary_search(&at).is_err();
        let unread = self.sum(key, next..stored.end, is_wanted).await?;
        // Only its body tells whether a job waits in a lane, so these count with their mean size.
        let passed = self.sum(key, first..next, is_wanted).await?;
        let waiting = passed.scaled_to(in_lanes.min(passed.jobs));
        let unfinished = open.plus(unread).plus(waiting);
        let passed_bytes = passed.minus(waiting).bytes;
        Ok(Measurement { unfinished, passed_bytes, ..Measurement::default() })
    }

    /// Returns the dead letters that the topic's groups pin.
    async fn failed(&mut self) -> Result<Usage, StoreError> {
        let (state, mut failed) = (self.state, Usage::default());
        for of in state.keeping_groups(self.topic.id) {
            let Some(letters) = state.catalog.topic(&dlq_topic(&of.group_name)) else { continue };
            let Some(kept) = state.kept_letters(&letters, 0) else { continue };
            let key = QueueKey { topic: letters.id, queue: 0 };
            let open = state.redrive_marks.open_among(key, kept);
            failed = failed.plus(self.sum_of(key, &open).await?);
        }
        Ok(failed)
    }

    /// Counts the results that the topic's groups pin, and estimates their size.
    async fn kept_results(&mut self) -> Result<Usage, StoreError> {
        let state = self.state;
        let mut kept = Usage::default();
        for of in state.keeping_groups(self.topic.id) {
            let Some(group) = state.catalog.group(&of.group_name) else { continue };
            let Some(keep_ms) = KEEP_RESULTS.number(&group.config.attributes) else { continue };
            let Some(topic) = state.catalog.topic(&results::topic(&of.group_name)) else {
                continue;
            };
            let key = QueueKey { topic: topic.id, queue: 0 };
            let since_ms = state.date().saturating_sub(keep_ms);
            let first = state.first_after(key, |stored_ms| stored_ms < since_ms)?;
            let end = state.store.bounds(key).1;
            let bytes = self.estimate_bytes(key, first..end).await?;
            kept = kept.plus(Usage { jobs: end.saturating_sub(first), bytes });
        }
        Ok(kept)
    }

    /// Reads the timer's rows until it has found `count` of this topic.
    async fn delayed(&mut self, count: u64) -> Result<(Usage, u64), StoreError> {
        let (state, mut wanted, mut cancelled) = (self.state, Usage::default(), 0);
        let mut pages = state.store.pages(Keyspace::Timer, PAGE);
        while wanted.jobs + cancelled < count {
            let Some(page) = pages.next().transpose()? else { break };
            self.reads += page.len() as u64;
            let mut rows: Vec<_> =
                page.iter().filter_map(|(key, value)| ParkedMessage::read(key, value)).collect();
            rows.retain(|row| row.queue.topic == self.topic.id);
            let cancellations = state.cancellations_of(&rows)?;
            for row in &rows {
                if cancellations.contains_key(&row.position) && state.is_cancelled_by_all(row)? {
                    cancelled += 1;
                } else {
                    wanted = wanted.plus(Usage { jobs: 1, bytes: row.len.into() });
                }
            }
            tokio::task::yield_now().await;
        }
        Ok((wanted, cancelled))
    }

    /// Adds up the messages at these ascending offsets.
    async fn sum_of(&mut self, key: QueueKey, offsets: &[u64]) -> Result<Usage, StoreError> {
        let mut sum = Usage::default();
        for run in offsets.chunk_by(|one, next| one + 1 == *next) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            sum = sum.plus(self.sum(key, *first..last + 1, |_| true).await?);
        }
        Ok(sum)
    }

    async fn sum(
        &mut self,
        key: QueueKey,
        mut offsets: Range<u64>,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<Usage, StoreError> {
        let mut sum = Usage::default();
        while !offsets.is_empty() {
            let count = (offsets.end - offsets.start).min(PAGE as u64);
            let entries = self.state.store.entries(key, offsets.start, count as usize)?;
            for entry in entries.iter().filter(|it| it.offset < offsets.end && is_wanted(it.offset))
            {
                sum = sum.plus(Usage { jobs: 1, bytes: entry.len.into() });
            }
            offsets.start = entries.last().map_or(offsets.end, |last| last.offset + 1);
            self.reads += count;
            consume_budget().await;
        }
        Ok(sum)
    }
}
