//! The status of many jobs, and the wait for the first of their ends.
//!
//! A wait reads no message of an unfinished job, and all ends share one barrier.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::jobs::{Statuses, StatusesQuery};
use waybill_protocol::job::JobName;
use waybill_protocol::remoting::JsonBody as _;
use waybill_store::{Keyspace, Location, Lookup};

use super::Inspector;
use super::job_status::{RECHECK, StatusQuery};
use crate::core::ends::Job;
use crate::core::workers::SidecarLink;
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;

/// The bytes of statuses and results after which the remaining ids are left pending.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The pause between looks at a job that is due, but that the timer has not yet queued.
const DUE_PAUSE: Duration = Duration::from_millis(50);

/// What the index and the ledger say about an id.
#[derive(Clone)]
enum Trace {
    Unfinished(Job),
    /// With the time until it is due.
    Scheduled(Duration),
    /// Only a full search can tell. These of its messages have ended.
    Unclear(Vec<Job>),
    /// A full search has found nothing.
    Absent,
}

struct Watch<'a> {
    inspector: &'a Inspector,
    group: &'a str,
    topic: &'a str,
    query: &'a StatusesQuery,
    waits_at: Option<SidecarLink>,
    /// One for each id.
    traces: Vec<Trace>,
}

impl Inspector {
    /// Returns once there is a job to report, no id is pending, or the wait is over.
    pub(crate) async fn job_statuses(
        &self,
        (group, topic): (&str, &str),
        query: &StatusesQuery,
        (wait, waits_at): (Duration, Option<SidecarLink>),
        gone: &CancellationToken,
    ) -> Result<Statuses, BrokerError> {
        let deadline = Instant::now() + wait;
        let traces = vec![Trace::Unclear(Vec::new()); query.ids.len()];
        let mut watch = Watch { inspector: self, group, topic, query, waits_at, traces };
        loop {
            let topic = self.state.topic(topic)?;
            // A group may exist only on the brokers that have its jobs.
            let Some(group) = self.state.catalog.group(group) else {
                return watch.read(&topic).await;
            };
            watch.trace(group.id, topic.id).await?;
            let answer = watch.read(&topic).await?;
            if answer.ends_wait(query)
                || answer.pending.is_empty()
                || wait.is_zero()
                || !self.wait_for(watch.await_end(group.id, topic.id), deadline, gone).await
            {
                return Ok(answer);
            }
        }
    }

    async fn trace_id(&self, group: u32, topic: u32, id: &str) -> Result<Trace, BrokerError> {
        let mut ended = Vec::new();
        let found = self.locate_all(topic, Lookup::Id(id)).await?.unwrap_or_default();
        for location in found {
            match location {
                Location::Queued(key, entry) => {
                    let job = (key.queue, entry.offset);
                    if self.is_open(group, topic, job) {
                        return Ok(Trace::Unfinished(job));
                    }
                    ended.push(job);
                }
                Location::Parked(Keyspace::Timer, row)
                    if !self.state.is_cancelled_while_delayed(&row, group)? =>
                {
                    let left_ms = row.time_ms.saturating_sub(self.state.date().unsigned_abs());
                    return Ok(Trace::Scheduled(Duration::from_millis(left_ms)));
                }
                Location::Parked(..) => {}
            }
        }
        Ok(Trace::Unclear(ended))
    }
}

impl Watch<'_> {
    /// Brings the traces up to date, and waits until the ends in them are committed.
    async fn trace(&mut self, group: u32, topic: u32) -> Result<(), BrokerError> {
        let (inspector, mut has_ends) = (self.inspector, false);
        for (id, trace) in self.query.ids.iter().zip(&mut self.traces) {
            tokio::task::coop::consume_budget().await;
            match *trace {
                Trace::Absent => {}
                Trace::Unfinished(job) if inspector.is_open(group, topic, job) => {}
                Trace::Unfinished(job) => *trace = Trace::Unclear(vec![job]),
                _ => *trace = inspector.trace_id(group, topic, id).await?,
            }
            has_ends |= matches!(trace, Trace::Unclear(ended) if !ended.is_empty());
        }
        if has_ends {
            inspector.state.store.barrier().await?;
        }
        Ok(())
    }

    async fn read(&mut self, topic: &TopicInfo) -> Result<Statuses, BrokerError> {
        let Self { inspector, query, waits_at, .. } = *self;
        let (mut answer, mut bytes) = (Statuses::default(), 0);
        for (index, (id, trace)) in query.ids.iter().zip(&mut self.traces).enumerate() {
            let committed = match &*trace {
                Trace::Absent => continue,
                Trace::Unclear(ended) => Some(ended.as_slice()),
                _ => None,
            };
            if bytes >= ANSWER_BYTES_MAX || (query.only_ends && committed.is_none()) {
                answer.pending.push(index);
                continue;
            }
            tokio::task::coop::consume_budget().await;
            let one = StatusQuery {
                group: self.group,
                topic: self.topic,
                name: JobName::Id(id),
                wait: Duration::ZERO,
                waits_at,
                with_message: false,
                seen: None,
            };
            let found = inspector.find_job(&one, topic, committed).await;
            if let Err(BrokerError::NotFound(_)) = found {
                *trace = Trace::Absent;
                continue;
            }
            let (group, mut job) = found?;
            inspector.withhold_failure((group.id, topic.id), &mut job.status, waits_at);
            if query.only_ends && !job.status.state.has_ended() {
                answer.pending.push(index);
                continue;
            }
            let result = job.status.result.take().filter(|_| query.with_results);
            if !query.with_results {
                (job.status.checkpoint, job.history) = (None, Vec::new());
            }
            bytes += job.to_json().len() + result.as_ref().map_or(0, |result| result.len());
            job.status.result = result;
            answer.jobs.push((index, job));
        }
        Ok(answer)
    }

    /// Returns when a job may have ended.
    async fn await_end(&self, group: u32, topic: u32) {
        let notes = self.inspector.state.notes.open(group, topic);
        let (mut watched, mut pause) = (Vec::new(), RECHECK);
        for trace in &self.traces {
            match *trace {
                Trace::Unfinished(job) => watched.push((job, notes.watch(job))),
                Trace::Scheduled(left) => pause = pause.min(left.max(DUE_PAUSE)),
                _ => {}
            }
        }
        if watched.is_empty() {
            return sleep(pause).await;
        }
        // The waits begin before the look, so that no end falls between them.
        let mut ends: FuturesUnordered<_> =
            watched.iter().map(|(_, it)| it.end.notified()).collect();
        if watched.iter().all(|(job, _)| self.inspector.is_open(group, topic, *job)) {
            let _recheck = timeout(pause, ends.next()).await;
        }
    }
}
