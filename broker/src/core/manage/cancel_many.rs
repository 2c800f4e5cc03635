//! Cancels selected jobs page by page.
//!
//! Delayed messages come first, so that one that becomes due meanwhile is found in its queue.

use bytes::Bytes;
use waybill_protocol::remoting::{JobSelection, SelectedJobs, SelectionCursor};
use waybill_store::{Admit, Entry, Keyspace, ParkedMessage, QueueKey};

use super::Manager;
use super::selection::{Conditions, PAGE_MAX, count};
use crate::core::append::delay::deliver::readable;
use crate::core::ledger::Ending;
use crate::core::settle::outcome::ForcedEnd;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::check_plain;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::undue;

/// A delayed message and its payload.
pub(super) type DelayedJob = (ParkedMessage, Bytes);

/// The search for one page.
struct Walk<'a> {
    manager: &'a Manager,
    conditions: Conditions<'a>,
    group: u32,
    topic: u32,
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
        selection: &JobSelection,
    ) -> Result<SelectedJobs, BrokerError> {
        if selection.at.is_some() {
            let reason = "a job at an offset is cancelled with CANCEL_MESSAGE";
            return Err(BrokerError::InvalidParameter(reason.into()));
        }
        let (group_info, topic_info) = (self.state.group(group)?, self.state.topic(topic)?);
        check_plain(&group_info, topic)?;
        self.check_reader(&group_info, &topic_info)?;
        let start = || SelectionCursor {
            log_end: self.state.store.log_end(),
            delayed: (self.append.delayed(&topic_info) > 0).then_some((0, 0)),
            ..SelectionCursor::default()
        };
        let mut walk = Walk {
            manager: self,
            conditions: Conditions::new(selection, &group_info)?,
            group: group_info.id,
            topic: topic_info.id,
            cursor: selection.from.clone().unwrap_or_else(start),
            page: SelectedJobs::default(),
            bytes: 0,
        };
        let (delayed, queued) = match walk.cursor.delayed {
            Some(from) => (walk.delayed(from).await?, Vec::new()),
            None => (Vec::new(), walk.queued().await?),
        };
        let Walk { mut page, cursor, .. } = walk;
        if !selection.dry_run && page.jobs > 0 {
            self.state.store.admit(Admit::State)?;
            let of = self.state.open_group_topic(&group_info, &topic_info)?;
            page.delayed = self.cancel_delayed(&of, &delayed).await? as u64;
            let ended = self.settle.end_jobs(&of, &queued, ForcedEnd::Cancel).await?;
            page.jobs = page.delayed + ended as u64;
            tracing::info!(group, topic, jobs = page.jobs, "selected jobs were cancelled");
        }
        page.next = (cursor.queue < queues(&topic_info)).then_some(cursor);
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
                commits.push(self.settle.submit_with_cancelled(name, payload, row.position, key));
            }
        }
        for commit in commits {
            commit.done().await?;
            of.stats.count(Ending::Cancelled, 1);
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
}

pub(super) fn moving() -> BrokerError {
    BrokerError::Busy("a delayed job is being moved just now; cancel it again".into())
}

impl Walk<'_> {
    /// Counts a message and returns it, if it is selected.
    async fn select(&mut self, position: u64) -> Result<Option<Bytes>, BrokerError> {
        if position >= self.cursor.log_end {
            return Ok(None);
        }
        let read = self.manager.read_selected(&self.conditions, position, &mut self.bytes).await?;
        Ok(read.inspect(|payload| count(&mut self.page, payload)))
    }

    async fn delayed(&mut self, from: (u64, u64)) -> Result<Vec<DelayedJob>, BrokerError> {
        let state = &*self.manager.state;
        let first = ParkedMessage::key(from.0, from.1);
        let found = state.store.range(Keyspace::Timer, &first, &[], PAGE_MAX)?;
        let is_full = found.len() == PAGE_MAX;
        let rows = readable(found, &mut Vec::new());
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
                && let Some(payload) = self.select(row.position).await?
            {
                jobs.push((row, payload));
            }
        }
        self.page.delayed = self.page.jobs;
        Ok(jobs)
    }

    /// Returns queue and offset of the next selected jobs in the cursor's queue.
    async fn queued(&mut self) -> Result<Vec<(u32, u64)>, BrokerError> {
        let state = &*self.manager.state;
        let queue = self.cursor.queue;
        let of = state.find_group_topic(self.group, self.topic);
        let committed = of.as_ref().and_then(|of| of.open_ledger()?.committed(queue));
        let from = self.cursor.offset.max(committed.unwrap_or(0));
        let entries = state.store.entries(QueueKey { topic: self.topic, queue }, from, PAGE_MAX)?;
        let mut jobs = Vec::new();
        for &Entry { offset, position, .. } in &entries {
            if self.bytes >= limits::QUERY_BYTES_MAX {
                return Ok(jobs);
            }
            self.cursor.offset = offset + 1;
            let mut is_running = false;
            if let Some(of) = &of {
                let Some(ledger) = of.open_ledger() else { continue };
                if !state.is_unfinished(of, &ledger, queue, offset) {
                    continue;
                }
                is_running = ledger.get(queue, offset).is_some_and(|it| it.is_leased(state.now()));
            }
            if self.select(position).await?.is_some() {
                self.page.running += u64::from(is_running);
                jobs.push((queue, offset));
            }
        }
        if entries.len() < PAGE_MAX {
            self.cursor.queue = queue.saturating_add(1);
            self.cursor.offset = 0;
        }
        Ok(jobs)
    }
}
