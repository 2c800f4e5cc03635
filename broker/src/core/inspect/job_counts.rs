//! Counts a group's jobs on a topic by state, from the sources of their lists.
//!
//! Dead letters and results mix topics and states. Each is examined once, by the first count that
//! finds it, and is a bit in memory from then on. So the end of a job pays nothing for the counts.

use std::collections::HashMap;

use waybill_protocol::internal::function_stats::FunctionStats;
use waybill_protocol::internal::jobs::JobCounts;
use waybill_protocol::job::JobState;
use waybill_store::QueueKey;

use super::Inspector;
use super::job_sources::Source;
use crate::core::ends::JobSet;
use crate::core::state::filter::tag_hash;
use crate::core::state::positions::Match;
use crate::core::state::queues::queues;
use crate::core::state::undue::Canceller;
use crate::error::BrokerError;
use crate::limits::{QUERY_BYTES_MAX, QUERY_ENTRIES_MAX};
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// The entries or rows that are examined between two yields.
const PAGE: usize = 1_024;
/// A read counts as at least this many bytes, which bounds the number of reads too.
const READ_BYTES_MIN: usize = 4 * 1024;

/// By the id of a dead-letter topic or a result topic. It is locked before any other lock.
pub(super) type EndTallies = tokio::sync::Mutex<HashMap<u32, EndTally>>;

#[derive(Default)]
pub(super) struct EndTally {
    /// The offsets of the ends. The id of a job's topic takes the place of the queue.
    by_state: HashMap<JobState, JobSet>,
    /// The first offset that was not examined.
    next: u64,
    /// The first offset and the number of redrive marks, when marked letters were last removed.
    marks: (u64, u64),
}

struct Counting<'a> {
    inspector: &'a Inspector,
    group: &'a GroupInfo,
    topic: &'a TopicInfo,
    /// Whether the group reads no other topic, so that no result has to be read.
    is_only_topic: bool,
    is_approximate: bool,
}

impl Inspector {
    /// Returns the outcomes and times of each function of a job queue.
    pub(crate) fn function_stats(
        &self,
        (group, topic): (&str, &str),
    ) -> Result<Vec<FunctionStats>, BrokerError> {
        let of =
            self.state.find_group_topic(self.state.group(group)?.id, self.state.topic(topic)?.id);
        Ok(of.and_then(|of| Some(of.stats.functions.as_ref()?.snapshot())).unwrap_or_default())
    }

    /// Returns the counts, and whether the bound on the work has left one of them inexact.
    pub(crate) async fn job_counts(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<(JobCounts, bool), BrokerError> {
        let (group, topic) = (self.state.group(group)?, self.state.topic(topic)?);
        let is_only_topic =
            self.state.group_topics_of(group.id).iter().map(|of| of.topic).eq([topic.id]);
        let mut counting = Counting {
            inspector: self,
            group: &group,
            topic: &topic,
            is_only_topic,
            is_approximate: false,
        };
        let mut counts = counting.queued();
        counts.scheduled = counting.scheduled();
        let letters = counting.ends(Source::DeadLetters).await?;
        let results = counting.ends(Source::Results).await?;
        (counts.failed, counts.succeeded) = (letters.failed, results.succeeded);
        for (state, count) in
            [(JobState::Cancelled, &mut counts.cancelled), (JobState::Expired, &mut counts.expired)]
        {
            match Source::of(state, &group) {
                Source::DeadLetters => *count = letters.of(state),
                Source::Results => *count = results.of(state),
                _ => {}
            }
        }
        Ok((counts, counting.is_approximate))
    }
}

impl Counting<'_> {
    /// Counts the jobs that the ledger and the notes know.
    fn queued(&self) -> JobCounts {
        let Self { inspector: Inspector { state, receive, .. }, group, topic, .. } = *self;
        let notes = state.notes.find(group.id, topic.id).unwrap_or_default();
        let of = state.find_group_topic(group.id, topic.id);
        let mut counts = JobCounts::default();
        if let Some(mut ledger) = of.as_ref().and_then(|of| of.open_ledger()) {
            let open = receive.count_states(&mut ledger, group, topic);
            (counts.running, counts.retrying) = (open.in_flight, open.waiting);
            counts.waiting = open.lag.saturating_sub(open.in_flight + open.waiting);
        }
        for queue in 0..queues(topic) {
            let key = QueueKey { topic: topic.id, queue };
            let (min, end) = state.store.bounds(key);
            let (cancelled, expired) = notes.count_skipped(queue, min..end);
            let waiting = if of.is_none() { state.unread_in(group.id, key, 0) } else { 0 };
            counts.add(&JobCounts { waiting, cancelled, expired, ..JobCounts::default() });
        }
        counts
    }

    /// Counts the delayed messages that the group has not cancelled.
    fn scheduled(&self) -> u64 {
        let state = &self.inspector.state;
        let canceller = Canceller { group: self.group.id, topic: self.topic.id };
        let cancelled = state.cancelled_delays.count(canceller);
        state.store.delayed_count(self.topic.id).saturating_sub(cancelled)
    }

    async fn ends(&mut self, source: Source) -> Result<JobCounts, BrokerError> {
        let inspector = self.inspector;
        let Some(ends) = inspector.end_topic(&self.group.config.group_name, source) else {
            return Ok(JobCounts::default());
        };
        let key = QueueKey { topic: ends.id, queue: 0 };
        let mut tallies = inspector.end_tallies.lock().await;
        if !tallies.contains_key(&ends.id) {
            tallies.retain(|id, _| inspector.state.catalog.topic_by_id(*id).is_some());
        }
        let tally = tallies.entry(ends.id).or_default();
        let (min, end) = inspector.state.store.bounds(key);
        tally.next = tally.next.max(min);
        tally.by_state.values_mut().for_each(|ends| ends.trim(min));
        self.remove_marked(tally, key, min).await;
        self.examine(tally, source, key, end).await?;
        // The rest most likely has the usual state of its topic.
        let marked = inspector.state.redrive_marks.count(key, tally.next);
        let rest = end.saturating_sub(tally.next).saturating_sub(marked);
        self.is_approximate |= rest > 0;
        let count = |state: JobState| {
            tally.by_state.get(&state).map_or(0, |it| it.count(self.topic.id, min..end))
        };
        Ok(JobCounts {
            succeeded: count(JobState::Succeeded) + rest,
            failed: count(JobState::Failed) + rest,
            cancelled: count(JobState::Cancelled),
            expired: count(JobState::Expired),
            ..JobCounts::default()
        })
    }

    /// Forgets the dead letters that were redriven or dismissed since the last count.
    async fn remove_marked(&self, tally: &mut EndTally, key: QueueKey, min: u64) {
        let marks = &self.inspector.state.redrive_marks;
        let count = marks.count(key, min);
        if count == 0 || tally.marks == (min, count) {
            return;
        }
        for letters in tally.by_state.values_mut() {
            let all = Vec::from_iter(letters.iter());
            for page in all.chunks(PAGE) {
                tokio::task::yield_now().await;
                let marked = page.iter().filter(|(_, offset)| marks.has(key, *offset));
                marked.for_each(|letter| letters.set(*letter, false));
            }
        }
        tally.marks = (min, count);
    }

    /// Adds the new ends below the offset `end`, up to the bounds of a query.
    async fn examine(
        &self,
        tally: &mut EndTally,
        source: Source,
        key: QueueKey,
        end: u64,
    ) -> Result<(), BrokerError> {
        let (inspector, state) = (self.inspector, &self.inspector.state);
        let tags = JobState::ALL.map(|state| (tag_hash(Some(state.word())), state));
        let (end, mut bytes) = (end.min(tally.next + QUERY_ENTRIES_MAX as u64), 0);
        while tally.next < end {
            tokio::task::yield_now().await;
            let entries = state.store.entries(key, tally.next, PAGE)?;
            if entries.is_empty() {
                tally.next = end;
            }
            for entry in entries {
                let kind = if source == Source::Results && self.is_only_topic {
                    let tag = tags.iter().find(|(hash, _)| *hash == entry.tag_hash);
                    tag.map(|(_, state)| (self.topic.id, *state))
                } else if state.redrive_marks.has(key, entry.offset) {
                    None
                } else if bytes < QUERY_BYTES_MAX {
                    bytes += READ_BYTES_MIN.max(entry.len as usize);
                    let payload = state.search_body(entry.position, &mut bytes).await?;
                    let found = payload.map(|payload| Match { queue: 0, entry, payload });
                    let job = found.and_then(|found| match source {
                        Source::Results => inspector.result_status(&found),
                        _ => inspector.letter_status(&self.group.config.group_name, &found),
                    });
                    job.and_then(|job| Some((state.catalog.topic(&job.topic)?.id, job.state)))
                } else {
                    return Ok(());
                };
                if let Some((topic, state)) = kind {
                    tally.by_state.entry(state).or_default().set((topic, entry.offset), true);
                }
                tally.next = entry.offset + 1;
            }
        }
        Ok(())
    }
}
