//! Lists some of a group's jobs in one state, with a bounded effort.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use waybill_protocol::job::{JobList, JobState, JobStatus, results};
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::admin::DescribeAnswer;

use super::Inspector;
use super::lease_page::oldest_leases;
use super::members::ClientDirectory;
use crate::core::state::filter::tag_hash;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::notes::{Job, keeps_results};
use crate::core::state::positions::{CHUNK, Match};
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use waybill_store::{Keyspace, QueueKey};

/// The most entries of queues that are looked at.
const ENTRIES_MAX: usize = 50_000;
/// The most bytes of messages that are read.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// A read counts as at least this many bytes, which bounds the number of reads too.
const READ_BYTES_MIN: usize = 8 * 1024;
/// The most keys of a listed job.
const KEYS_MAX: usize = 8;

/// A request for a list of jobs.
pub(crate) struct ListQuery<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: Option<&'a str>,
    pub(crate) state: JobState,
    pub(crate) max: usize,
}

/// A queued job that may belong into the list. Lower ranks come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    rank: i64,
    topic: u32,
    job: Job,
}

struct Listing<'a> {
    inspector: &'a Inspector,
    query: &'a ListQuery<'a>,
    group: Arc<GroupInfo>,
    list: JobList,
    entries: usize,
    bytes: usize,
}

impl Inspector {
    pub(crate) async fn list_jobs(
        &self,
        query: &ListQuery<'_>,
        clients: &(dyn ClientDirectory + Sync),
    ) -> Result<JobList, BrokerError> {
        let group = self.state.group(query.group)?;
        let mut read = self.state.group_topics_of(group.id);
        if let Some(topic) = query.topic.map(|name| self.state.topic(name)).transpose()? {
            read.retain(|of| of.topic == topic.id);
        }
        let has_results = keeps_results(&group.config);
        let list = JobList::default();
        let mut listing = Listing { inspector: self, query, group, list, entries: 0, bytes: 0 };
        match query.state {
            JobState::Finished => {
                let reason = "finished jobs leave no trace; switch the group's results on";
                return Err(BrokerError::InvalidParameter(reason.into()));
            }
            JobState::Scheduled => listing.add_scheduled(&read).await?,
            JobState::Failed => listing.add_ends(EndTopic::DeadLetters).await?,
            JobState::Succeeded => listing.add_ends(EndTopic::Results).await?,
            JobState::Cancelled | JobState::Expired if has_results => {
                listing.add_ends(EndTopic::Results).await?;
            }
            JobState::Expired => {
                listing.add_ends(EndTopic::DeadLetters).await?;
                if listing.list.jobs.is_empty() {
                    listing.add_skipped(&read).await?;
                }
            }
            JobState::Cancelled => listing.add_skipped(&read).await?,
            _ => listing.add_unfinished(&read).await?,
        }
        let Listing { group, mut list, .. } = listing;
        list.jobs.sort_by_key(|job| Reverse(job.ended_at));
        self.add_reasons(&group, &mut list.jobs, clients);
        Ok(list)
    }
}

#[derive(Clone, Copy)]
enum EndTopic {
    /// Without those that were redriven or dismissed.
    DeadLetters,
    Results,
}

impl Listing<'_> {
    /// Returns whether the next candidate has to be left out, and records that.
    fn stops(&mut self) -> bool {
        let is_full = self.list.jobs.len() >= self.query.max || self.bytes >= BYTES_MAX;
        self.list.truncated |= is_full;
        is_full
    }

    /// Counts a chunk of entries, and returns whether it may be read.
    fn may_scan(&mut self) -> bool {
        self.entries += CHUNK as usize;
        self.list.truncated |= self.entries > ENTRIES_MAX;
        self.entries <= ENTRIES_MAX
    }

    fn add(&mut self, job: Option<JobStatus>) {
        let ListQuery { state, topic, .. } = *self.query;
        let is_wanted =
            |job: &JobStatus| job.state == state && topic.is_none_or(|it| it == job.topic);
        if let Some(mut job) = job.filter(is_wanted) {
            job.keys.truncate(KEYS_MAX);
            let job = JobStatus { checkpoint: None, result: None, ..job };
            // A transfer copies a result for each group that has yet to read it.
            if !self.list.jobs.contains(&job) {
                self.list.jobs.push(job);
            }
        }
    }

    async fn read(&mut self, position: u64) -> Result<Option<bytes::Bytes>, BrokerError> {
        tokio::task::coop::consume_budget().await;
        let payload = self.inspector.state.search_body(position, &mut self.bytes).await?;
        self.bytes += payload.as_ref().map_or(0, |payload| payload.len()).max(READ_BYTES_MIN);
        Ok(payload)
    }

    async fn add_scheduled(&mut self, read: &[Arc<GroupTopic>]) -> Result<(), BrokerError> {
        let inspector = self.inspector;
        let (mut rows, mut search) = (Vec::new(), DescribeAnswer::default());
        for of in read {
            if inspector.state.store.delayed_count(of.topic) > 0 {
                rows.extend(inspector.first_parked(Keyspace::Timer, of.topic, &mut search).await?);
            }
        }
        self.list.truncated = search.held_cut;
        rows.sort_by_key(|row| row.time_ms);
        for row in rows {
            if self.stops() {
                break;
            }
            let Some(payload) = self.read(row.position).await? else { continue };
            self.add(inspector.scheduled_status(&self.group, &row, &payload, row.time_ms));
        }
        Ok(())
    }

    async fn add_unfinished(&mut self, read: &[Arc<GroupTopic>]) -> Result<(), BrokerError> {
        let (state, max, now) = (self.query.state, self.query.max, self.inspector.state.now());
        let (cursors, is_cut) = oldest_leases(read, state, now, max + 1);
        self.list.truncated = is_cut || cursors.len() > max;
        let mut candidates = Vec::with_capacity(cursors.len());
        for [pop_time_ms, _, _, topic, queue, offset] in cursors {
            let job = (queue as u32, offset.cast_unsigned());
            // Negative, because these are older than all unread messages.
            candidates.push(Candidate { rank: pop_time_ms - now, topic: topic as u32, job });
        }
        if state == JobState::Waiting {
            for of in read {
                self.find_unread(of, &mut candidates).await?;
            }
        }
        self.add_by_rank(candidates).await
    }

    async fn add_skipped(&mut self, read: &[Arc<GroupTopic>]) -> Result<(), BrokerError> {
        let mut candidates = Vec::new();
        for of in read {
            let candidate =
                |job: Job| Candidate { rank: -job.1.cast_signed(), topic: of.topic, job };
            candidates.extend(of.notes.last_skipped(ENTRIES_MAX).into_iter().map(candidate));
        }
        self.add_by_rank(candidates).await
    }

    async fn add_by_rank(&mut self, candidates: Vec<Candidate>) -> Result<(), BrokerError> {
        let inspector = self.inspector;
        let mut candidates: BinaryHeap<_> = candidates.into_iter().map(Reverse).collect();
        while let Some(Reverse(Candidate { topic, job: (queue, offset), .. })) = candidates.pop() {
            if self.stops() {
                break;
            }
            let entry = inspector.state.entry_at(QueueKey { topic, queue }, offset)?;
            let Some(entry) = entry else { continue };
            let Some(payload) = self.read(entry.position).await? else { continue };
            self.add(inspector.queued_status(
                &self.group,
                topic,
                &Match { queue, entry, payload },
            )?);
        }
        Ok(())
    }

    async fn find_unread(
        &mut self,
        of: &GroupTopic,
        candidates: &mut Vec<Candidate>,
    ) -> Result<(), BrokerError> {
        let state = &self.inspector.state;
        for queue in 0..state.catalog.topic_by_id(of.topic).map_or(0, |topic| queues(&topic)) {
            let key = QueueKey { topic: of.topic, queue };
            let (min, end) = state.floor.bounds(key, &state.store);
            let first = of.open_ledger().map(|ledger| ledger.first_unread(queue));
            let mut next = first.filter(|_| !state.reads_lite_topics(of)).unwrap_or(0).max(min);
            let enough = candidates.len() + self.query.max;
            if let Some(ledger) = of.open_ledger() {
                let candidate =
                    |offset| Candidate { rank: 0, topic: of.topic, job: (queue, offset) };
                candidates.extend(ledger.deferred(queue).take(self.query.max + 1).map(candidate));
            }
            while next < end && candidates.len() <= enough && self.may_scan() {
                tokio::task::yield_now().await;
                let entries = state.store.entries(key, next, CHUNK as usize)?;
                next = entries.last().map_or(end, |last| last.offset + 1);
                for entry in entries {
                    let Some(ledger) = of.open_ledger() else { return Ok(()) };
                    if candidates.len() <= enough
                        && ledger.get(queue, entry.offset).is_none()
                        && state.is_unfinished(of, &ledger, queue, entry.offset)
                    {
                        let job = (queue, entry.offset);
                        candidates.push(Candidate {
                            rank: entry.store_time_ms,
                            topic: of.topic,
                            job,
                        });
                    }
                }
            }
            self.list.truncated |= candidates.len() > enough;
        }
        Ok(())
    }

    async fn add_ends(&mut self, kind: EndTopic) -> Result<(), BrokerError> {
        let (inspector, group) = (self.inspector, self.query.group);
        let state = &inspector.state;
        let name = match kind {
            EndTopic::DeadLetters => dlq_topic(group),
            EndTopic::Results => results::topic(group),
        };
        let Some(topic) = state.catalog.topic(&name) else { return Ok(()) };
        let key = QueueKey { topic: topic.id, queue: 0 };
        let tag = tag_hash(Some(self.query.state.word()));
        let (min, mut end) = state.store.bounds(key);
        while end > min && self.may_scan() {
            let from = end.saturating_sub(CHUNK).max(min);
            for entry in state.store.entries(key, from, CHUNK as usize)?.into_iter().rev() {
                let is_wanted = match kind {
                    EndTopic::DeadLetters => !state.redrive_marks.0.lock().has(key, entry.offset),
                    EndTopic::Results => entry.tag_hash == tag,
                };
                if !is_wanted || entry.offset >= end {
                    continue;
                }
                if self.stops() {
                    return Ok(());
                }
                let Some(payload) = self.read(entry.position).await? else { continue };
                let found = Match { queue: 0, entry, payload };
                self.add(match kind {
                    EndTopic::DeadLetters => inspector.letter_status(group, &found),
                    EndTopic::Results => inspector.result_status(&found),
                });
            }
            end = from;
        }
        Ok(())
    }
}
