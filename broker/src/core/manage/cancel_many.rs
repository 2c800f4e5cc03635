//! Cancels selected jobs page by page, or makes the delayed ones among them due.
//!
//! Delayed messages come first, so that one that becomes due meanwhile is found in its queue.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::{SelectedJobs, SelectionCursor};
use waybill_store::{Admit, Keyspace, Location, ParkedMessage, QueueKey};

use super::Manager;
use super::selection::{PAGE_MAX, count, queued_from};
use crate::core::append::delay::deliver::readable;
use crate::core::inspect::job_filter::Conditions;
use crate::core::ledger::Ending;
use crate::core::settle::outcome::ForcedEnd;
use crate::core::state::first_stored;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::check_plain;
use crate::core::state::queues::queues;
use crate::core::state::undue::Canceller;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use crate::rows::undue;

/// The time for which a page waits for jobs that are on their way to another broker. The waits of
/// one request stay below a sidecar's timeout.
const SHIPMENT_WAIT: Duration = Duration::from_millis(1_500);

/// A delayed message and its payload.
pub(super) type DelayedJob = (ParkedMessage, Bytes);

/// The search for one page.
struct Walk<'a> {
    manager: &'a Manager,
    conditions: Conditions<'a>,
    group: u32,
    topic: u32,
    /// All messages that can be selected, if the index knows them.
    named: Option<Vec<Location>>,
    cursor: SelectionCursor,
    page: SelectedJobs,
    bytes: usize,
}

impl Manager {
    /// Durably cancels one page of the selected jobs, whether they are delayed, wait or run.
    pub(crate) async fn cancel_jobs(
        &self,
        group: &str,
        topic: &str,
        filter: &JobFilter,
    ) -> Result<SelectedJobs, BrokerError> {
        let selection = &filter.selection;
        if selection.at.is_some() {
            let reason = "a job at an offset is cancelled with CANCEL_MESSAGE";
            return Err(BrokerError::InvalidParameter(reason.into()));
        }
        let (group_info, topic_info) = (self.state.group(group)?, self.state.topic(topic)?);
        check_plain(&group_info, topic)?;
        self.check_reader(&group_info, &topic_info)?;
        let mut walk = Walk::new(self, &group_info, &topic_info, filter).await?;
        let (delayed, queued) = match walk.cursor.delayed {
            Some(from) => (walk.delayed(from).await?, Vec::new()),
            None => (Vec::new(), walk.queued().await?),
        };
        let Walk { mut page, cursor, .. } = walk;
        if !selection.dry_run && page.jobs > 0 {
            self.state.store.admit(Admit::State)?;
            let of = self.state.open_group_topic(&group_info, &topic_info)?;
            page.delayed =
                self.after_shipments(|| self.cancel_delayed(&of, &delayed)).await? as u64;
            let ended = self
                .after_shipments(|| self.settle.end_jobs(&of, &queued, ForcedEnd::Cancel))
                .await?;
            page.jobs = page.delayed + ended as u64;
            tracing::info!(group, topic, jobs = page.jobs, "selected jobs were cancelled");
        }
        let wants_queued = filter.state != Some(JobState::Scheduled);
        let has_more =
            cursor.delayed.is_some() || (wants_queued && cursor.queue < queues(&topic_info));
        page.next = has_more.then_some(cursor);
        Ok(page)
    }

    /// Durably queues one page of the selected delayed jobs, for all groups.
    pub(crate) async fn run_jobs(
        &self,
        group: &str,
        topic: &str,
        filter: &JobFilter,
    ) -> Result<SelectedJobs, BrokerError> {
        if filter.selection.at.is_some() {
            let reason = "a scheduled job has no offset yet; name it by its id or key";
            return Err(BrokerError::InvalidParameter(reason.into()));
        }
        let (group_info, topic_info) = (self.state.group(group)?, self.state.topic(topic)?);
        let mut walk = Walk::new(self, &group_info, &topic_info, filter).await?;
        let Some(from) = walk.cursor.delayed else { return Ok(walk.page) };
        let jobs = walk.delayed(from).await?;
        let Walk { mut page, cursor, .. } = walk;
        if !filter.selection.dry_run && !jobs.is_empty() {
            let rows = Vec::from_iter(jobs.into_iter().map(|(row, _)| row));
            page.jobs = self.append.deliver_early(&rows).await? as u64;
            page.delayed = page.jobs;
            tracing::info!(group, topic, jobs = page.jobs, "scheduled jobs were made due");
        }
        page.next = cursor.delayed.is_some().then_some(cursor);
        Ok(page)
    }

    /// Durably cancels delayed jobs for a group. Returns how many of them were still parked.
    pub(super) async fn cancel_delayed(
        &self,
        of: &GroupTopic,
        jobs: &[DelayedJob],
    ) -> Result<usize, BrokerError> {
        let rows: Vec<_> = jobs.iter().map(|(row, _)| *row).collect();
        // The timer must not queue a message before it can see the cancellation.
        let claim = self.append.borrow_delayed(&rows);
        let mut commits = Vec::new();
        let mut missed = Vec::new();
        for (row, payload) in jobs {
            if !claim.has(row) {
                missed.push(ParkedMessage::key(row.time_ms, row.position));
            } else if !self.state.is_cancelled_while_delayed(row, of.group)? {
                let (name, key) = (&of.group_name, undue::key(row, of.group));
                let commit = self.settle.submit_with_cancelled(name, payload, row.position, key);
                commits.push((commit, payload));
                self.state
                    .cancelled_delays
                    .add(Canceller { group: of.group, topic: row.queue.topic });
            }
        }
        for (commit, payload) in commits {
            commit.done().await?;
            self.state.count_job_end(of, payload, Ending::Cancelled);
        }
        drop(claim);
        if !missed.is_empty() {
            self.state.store.barrier().await?;
        }
        for key in &missed {
            if self.state.store.get(Keyspace::Timer, key)?.is_some() {
                return Err(moving());
            }
        }
        Ok(jobs.len() - missed.len())
    }

    /// Returns a message if it meets the conditions, and adds the cost of the read to `bytes`.
    pub(super) async fn read_selected(
        &self,
        conditions: &Conditions<'_>,
        position: u64,
        bytes: &mut usize,
    ) -> Result<Option<Bytes>, BrokerError> {
        tokio::task::coop::consume_budget().await;
        let payload = self.state.search_body(position, bytes).await?;
        *bytes += payload.as_ref().map_or(0, Bytes::len);
        Ok(payload.filter(|payload| conditions.matches(payload)))
    }

    /// Repeats the cancellation of one page until each of its jobs has either left or stayed.
    ///
    /// A transfer takes the oldest jobs as well, so a new walk would meet its next shipment.
    async fn after_shipments<F>(&self, cancel: impl Fn() -> F) -> Result<usize, BrokerError>
    where
        F: Future<Output = Result<usize, BrokerError>>,
    {
        let deadline = Instant::now() + SHIPMENT_WAIT;
        loop {
            let ended = self.shipment_ended.notified();
            match cancel().await {
                Err(BrokerError::Busy(_)) if Instant::now() < deadline => {
                    let _last_try = timeout_at(deadline, ended).await;
                }
                result => return result,
            }
        }
    }
}

pub(super) fn moving() -> BrokerError {
    BrokerError::Busy("a delayed job is being moved just now; cancel it again".into())
}

impl<'a> Walk<'a> {
    async fn new(
        manager: &'a Manager,
        group: &'a GroupInfo,
        topic: &TopicInfo,
        filter: &'a JobFilter,
    ) -> Result<Self, BrokerError> {
        let conditions = Conditions::new(filter, group)?;
        let wants_delayed = conditions.matches_state(JobState::Scheduled, None);
        let mut cursor = filter.selection.from.clone().unwrap_or_else(|| SelectionCursor {
            log_end: manager.state.store.log_end(),
            delayed: (manager.append.delayed(topic) > 0).then_some((0, 0)),
            ..SelectionCursor::default()
        });
        cursor.delayed = cursor.delayed.filter(|_| wants_delayed);
        let named = manager.inspect.locate_named(topic.id, &filter.selection).await?;
        let (group, topic, page) = (group.id, topic.id, SelectedJobs::default());
        Ok(Self { manager, conditions, group, topic, named, cursor, page, bytes: 0 })
    }

    /// Counts a message and returns it, if it is selected.
    async fn select(
        &mut self,
        position: u64,
        state: JobState,
    ) -> Result<Option<Bytes>, BrokerError> {
        if position >= self.cursor.log_end {
            return Ok(None);
        }
        let read = self.manager.read_selected(&self.conditions, position, &mut self.bytes).await?;
        // A queued job has the time of its arrival, which the caller has checked.
        let is_timely = |payload: &Bytes| {
            state != JobState::Scheduled
                || !self.conditions.has_times()
                || self.conditions.matches_time(first_stored::of_payload(payload))
        };
        let read = read.filter(is_timely);
        Ok(read.inspect(|payload| count(&mut self.page, payload)))
    }

    async fn delayed(&mut self, from: (u64, u64)) -> Result<Vec<DelayedJob>, BrokerError> {
        let state = &*self.manager.state;
        let (rows, is_full) = if let Some(named) = &self.named {
            let mut rows = Vec::from_iter(named.iter().filter_map(|location| match location {
                Location::Parked(Keyspace::Timer, row) if (row.time_ms, row.position) >= from => {
                    Some(*row)
                }
                _ => None,
            }));
            rows.sort_by_key(|row| (row.time_ms, row.position));
            (rows, false)
        } else {
            let first = ParkedMessage::key(from.0, from.1);
            let found = state.store.range(Keyspace::Timer, &first, &[], PAGE_MAX)?;
            let is_full = found.len() == PAGE_MAX;
            (readable(found, &mut Vec::new()), is_full)
        };
        let last = rows.last().filter(|_| is_full);
        self.cursor.delayed = last.map(|row| (row.time_ms, row.position + 1));
        let mut jobs = Vec::new();
        for row in rows {
            if self.bytes >= limits::QUERY_BYTES_MAX {
                self.cursor.delayed = Some((row.time_ms, row.position));
                break;
            }
            if row.queue.topic == self.topic
                && !state.is_cancelled_while_delayed(&row, self.group)?
                && let Some(payload) = self.select(row.position, JobState::Scheduled).await?
            {
                jobs.push((row, payload));
            }
        }
        self.page.delayed = self.page.jobs;
        Ok(jobs)
    }

    /// Returns queue and offset of the next selected jobs.
    async fn queued(&mut self) -> Result<Vec<(u32, u64)>, BrokerError> {
        let Manager { state, inspect, .. } = self.manager;
        let SelectionCursor { queue, offset, .. } = self.cursor;
        let (candidates, next_queue) = if let Some(named) = &self.named {
            (queued_from(named, (queue, offset)), u32::MAX)
        } else {
            let of = state.find_group_topic(self.group, self.topic);
            let committed = of.as_ref().and_then(|of| of.open_ledger()?.committed(queue));
            let from = offset.max(committed.unwrap_or(0));
            let entries =
                state.store.entries(QueueKey { topic: self.topic, queue }, from, PAGE_MAX)?;
            (
                entries.into_iter().map(|it| ((queue, it.offset), it.position)).collect(),
                queue.saturating_add(1),
            )
        };
        let mut jobs = Vec::new();
        for &(job, position) in &candidates {
            if self.bytes >= limits::QUERY_BYTES_MAX {
                return Ok(jobs);
            }
            (self.cursor.queue, self.cursor.offset) = (job.0, job.1 + 1);
            let found = inspect.selected_state(&self.conditions, (self.group, self.topic), job)?;
            if let Some(state) = found
                && self.select(position, state).await?.is_some()
            {
                self.page.running += u64::from(state == JobState::Running);
                jobs.push(job);
            }
        }
        if candidates.len() < PAGE_MAX {
            (self.cursor.queue, self.cursor.offset) = (next_queue, 0);
        }
        Ok(jobs)
    }
}
