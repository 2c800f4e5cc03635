//! The status of one job, from its message, its lease and its note. `job_end` adds its end.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::jobs::outline;
use waybill_protocol::job::{CHECKPOINT, JobName, JobRecord, JobState, JobStatus};
use waybill_protocol::message::{StoredMessage, peek_properties, properties};
use waybill_store::{Keyspace, Location, QueueKey};

use super::Inspector;
use super::members::ClientDirectory;
use super::query::{MessageSelector, Query, QueryAnswer};
use crate::core::ends::{self, End, Job, JobFacts, JobSignals};
use crate::core::ledger::MessageRef;
use crate::core::state::first_stored;
use crate::core::state::job_message::is_job_of;
use crate::core::state::positions::Match;
use crate::core::workers::SidecarLink;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::lease_state::{LeaseState, ReleaseCause};
use crate::rows::topic::TopicInfo;

/// The most messages with one id or key that are read in each topic.
const MATCHES_MAX: usize = 16;
/// The interval at which a wait looks for what no settlement announces, such as a reset.
pub(super) const RECHECK: Duration = Duration::from_millis(500);

/// A request for the status of a job.
#[derive(Clone, Copy)]
pub(crate) struct StatusQuery<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) name: JobName<'a>,
    /// The longest wait for the job's end.
    pub(crate) wait: Duration,
    /// The caller's sidecar, if the caller waits for the end, even with a `wait` of zero.
    pub(crate) waits_at: Option<SidecarLink>,
    /// Whether to add the job's message.
    pub(crate) with_message: bool,
    /// The outline of the status that the caller has. Any other ends the wait too.
    pub(crate) seen: Option<&'a str>,
}

impl Inspector {
    /// Returns a job's status once it has ended, the wait is over or `gone` is cancelled.
    pub(crate) async fn job_status(
        &self,
        query: &StatusQuery<'_>,
        clients: &(dyn ClientDirectory + Sync),
        gone: &CancellationToken,
    ) -> Result<JobRecord, BrokerError> {
        let deadline = tokio::time::Instant::now() + query.wait;
        let mut may_wait = !query.wait.is_zero();
        let mut signals: Option<Arc<JobSignals>> = None;
        loop {
            let watched = signals.take();
            // The wait begins before the look, so that no change falls between them.
            let changed = watched.as_ref().map(|it| it.change.notified());
            let topic = self.state.topic(query.topic)?;
            let (group, mut job) = self.find_job(query, &topic, None).await?;
            let status = &mut job.status;
            let is_withheld = self.withhold_failure((group.id, topic.id), status, query.waits_at);
            let queued = status.queue_id.zip(status.offset).filter(|_| !is_withheld);
            let is_news = query.seen.is_some_and(|seen| seen != outline(status));
            if status.state.has_ended() || is_news || !may_wait {
                self.add_reasons(&group, [&mut *status], clients);
                if let Some(position) = status.position.filter(|_| query.with_message) {
                    job.stored_message = self.state.search_body(position, &mut 0).await?;
                }
                if query.with_message {
                    job.joins = self.joins_of(&group, &job.status).await?;
                }
                self.state.exits.explain(group.id, &mut job.history);
                return Ok(job);
            }
            let notes = self.state.notes.open(group.id, topic.id);
            signals = query.seen.and(queued).map(|job| notes.watch(job));
            let change = async {
                if signals.is_none() {
                    self.await_end(group.id, topic.id, queued).await;
                } else if let Some(changed) = changed {
                    let _recheck = tokio::time::timeout(RECHECK, changed).await;
                }
            };
            may_wait = self.wait_for(change, deadline, gone).await;
        }
    }

    /// Returns whether `change` has come before the deadline, the caller's end and the broker's.
    pub(super) async fn wait_for(
        &self,
        change: impl Future,
        deadline: tokio::time::Instant,
        gone: &CancellationToken,
    ) -> bool {
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => false,
            () = gone.cancelled() => false,
            () = self.receive.stop.cancelled() => false,
            _ = change => true,
        }
    }

    /// Shows a waiting caller a failed job as waiting while it may resume. Returns whether it did.
    pub(super) fn withhold_failure(
        &self,
        (group, topic): (u32, u32),
        status: &mut JobStatus,
        waits_at: Option<SidecarLink>,
    ) -> bool {
        let both = status.queue_id.zip(status.offset).zip(waits_at);
        let may_resume = status.state == JobState::Failed
            && both.is_some_and(|(job, sidecar)| self.may_resume(group, topic, job, sidecar));
        if may_resume {
            (status.state, status.ended_at) = (JobState::Waiting, None);
        }
        may_resume
    }

    /// Returns whether a caller may be back from an outage before the worker of its failed job.
    fn may_resume(&self, group: u32, topic: u32, job: Job, sidecar: SidecarLink) -> bool {
        let (key, now_ms) = (self.state.notes.open(group, topic).key(job), self.state.now());
        let is_awaited = self.state.workers.lock().is_awaited(now_ms, key, sidecar);
        // The worker may have returned since the end was read.
        is_awaited || self.is_open(group, topic, job)
    }

    async fn await_end(&self, group: u32, topic: u32, job: Option<Job>) {
        let Some(job) = job else { return tokio::time::sleep(RECHECK).await };
        let notes = self.state.notes.open(group, topic);
        loop {
            let signals = notes.watch(job);
            // The wait begins before the look, so that no end falls between them.
            let ended = signals.end.notified();
            if !self.is_open(group, topic, job) {
                return tokio::task::yield_now().await;
            }
            let _recheck = tokio::time::timeout(RECHECK, ended).await;
        }
    }

    /// Like `State::is_unfinished`, also for a group that has never read the topic.
    pub(in crate::core) fn is_open(&self, group: u32, topic: u32, (queue, offset): Job) -> bool {
        let Some(of) = self.state.find_group_topic(group, topic) else {
            let notes = self.state.notes.find(group, topic);
            return notes.is_none_or(|notes| !notes.is_skipped(queue, offset));
        };
        of.open_ledger().is_some_and(|ledger| self.state.is_unfinished(&of, &ledger, queue, offset))
    }

    /// `committed` has the jobs that had ended before a barrier, if the caller has awaited one.
    pub(super) async fn find_job(
        &self,
        query: &StatusQuery<'_>,
        topic: &TopicInfo,
        committed: Option<&[Job]>,
    ) -> Result<(Arc<GroupInfo>, JobRecord), BrokerError> {
        let not_found = || {
            BrokerError::NotFound(format!("topic {} has no such job on this broker", query.topic))
        };
        let mut found = self.named(query.topic, query.name).await?;
        // A group may exist only on the brokers that have its jobs.
        let group = self.state.group(query.group);
        let group = group.map_err(|error| if found.count() == 0 { not_found() } else { error })?;
        if let JobName::Key(key) = query.name
            && found.count() >= MATCHES_MAX
            && !found.is_scan
        {
            let is_open = |queue, offset| self.is_open(group.id, topic.id, (queue, offset));
            let among = self.unfinished_positions(group.id, topic, key).await?;
            let open = self.pick_by_key(topic.id, key, among.as_deref(), MATCHES_MAX, is_open);
            found.matches.extend(open.await?.0);
        }
        let mut jobs = Vec::new();
        for queued in &found.matches {
            let key = QueueKey { topic: topic.id, queue: queued.queue };
            let message = (&queued.payload, Location::Queued(key, queued.entry));
            jobs.extend(self.queued_status(&group, topic.id, queued)?.zip(Some(message)));
        }
        // A half message is no job yet.
        for parked in &found.parked {
            let status =
                |due_ms| self.scheduled_status(&group, &parked.row, &parked.payload, due_ms);
            let message = (&parked.payload, Location::Parked(Keyspace::Timer, parked.row));
            jobs.extend(parked.due_ms.and_then(status).zip(Some(message)));
        }
        // Of two jobs that were stored in one millisecond, the later in the log is the newer.
        jobs.sort_by_key(|(job, _)| job.position);
        // A job that no scan has yet found past its deadline must not hide its replacement.
        let newest = jobs.pop();
        jobs.retain(|(job, message)| {
            job.state.has_ended() || !self.append.has_freed_key(topic, query.group, *message)
        });
        let jobs = Vec::from_iter(jobs.into_iter().chain(newest).map(|(job, _)| job));
        let job = match JobStatus::choose(jobs) {
            Some(status) if !status.state.has_ended() => {
                Some(self.with_history(group.id, topic.id, status)?)
            }
            status => {
                let position = status.as_ref().and_then(|status| status.position);
                let own = found.matches.iter().find(|it| Some(it.entry.position) == position);
                let queued = own.map(|it| (it.queue, it.entry.offset));
                // Memory is ahead of the log, in which the end is looked for.
                if committed.is_none_or(|all| queued.is_some_and(|job| !all.contains(&job))) {
                    self.state.store.barrier().await?;
                }
                self.find_end(&group, topic, query.name, (status, own)).await?
            }
        };
        if let Some(dropped) = found.dropped.as_ref().filter(|it| is_job_of(query.group, it))
            && let (JobName::Key(_), stored_ms) = (query.name, first_stored::of_payload(dropped))
            && found.count() == 0
            && let id =
                properties::get(peek_properties(dropped).unwrap_or_default(), properties::UNIQ_KEY)
            && job.as_ref().is_none_or(|JobRecord { status, .. }| {
                status.stored_at < stored_ms && id != Some(&status.message_id)
            })
        {
            return Err(BrokerError::JobDropped { topic: query.topic.to_owned(), stored_ms });
        }
        match job {
            Some(mut job) => {
                let own =
                    found.matches.iter().find(|it| Some(it.entry.position) == job.status.position);
                if let Some(own) = own.filter(|_| job.status.state.has_ended()) {
                    job.key_held_by = self.append.key_holders(topic, own);
                }
                let parked =
                    found.parked.iter().find(|it| Some(it.row.position) == job.status.position);
                if let Some(payload) = own.map(|it| &it.payload).or(parked.map(|it| &it.payload)) {
                    job.tag = peek_property(payload, properties::TAGS);
                }
                Ok((group, job))
            }
            None if found.cut_at.is_some() => {
                Err(BrokerError::Busy("older messages are still being indexed, retry".into()))
            }
            None => Err(not_found()),
        }
    }

    /// Adds the attempts of an unfinished job.
    fn with_history(
        &self,
        group: u32,
        topic: u32,
        status: JobStatus,
    ) -> Result<JobRecord, BrokerError> {
        let known =
            self.state.find_group_topic(group, topic).zip(status.queue_id.zip(status.offset));
        let mut record = JobRecord::from(status);
        record.snoozed = self.is_snoozed(group, &record.status);
        self.state.describe_wait(group, &mut record);
        let Some((of, job)) = known else { return Ok(record) };
        let mut note = of.notes.read(&self.state.store, job)?;
        record.status.attempts = record.status.attempts.max(note.earlier_attempts.unwrap_or(0));
        match of.open_ledger().and_then(|ledger| ledger.get(job.0, job.1).copied()) {
            Some(lease) if note.resting_pop == Some(lease.pop_time_ms) => {
                if let Some(last) = note.history.last() {
                    record.status.started_at = Some(last.facts.started_at);
                    record.status.worker.clone_from(&last.facts.worker);
                }
            }
            Some(lease) if lease.is_leased(self.state.now()) => {
                self.state.note_attempt(&mut note, &lease, None);
            }
            Some(lease) => self.state.note_unacknowledged(&mut note, &lease),
            None => {}
        }
        record.history = note.attempts();
        if record.status.state != JobState::Running {
            record.unknown_since = note.unknown_since;
        }
        Ok(record)
    }

    /// Returns whether the delay of a `retrying` job is that of a snooze.
    pub(super) fn is_snoozed(&self, group: u32, job: &JobStatus) -> bool {
        let has_snoozed = || {
            let of =
                self.state.find_group_topic(group, self.state.catalog.topic(&job.topic)?.id)?;
            let lease = *of.open_ledger()?.get(job.queue_id?, job.offset?)?;
            Some(matches!(lease.state, LeaseState::Released(ReleaseCause::Snoozed)))
        };
        job.state == JobState::Retrying && has_snoozed() == Some(true)
    }

    /// Searches a topic, if it exists. The newest match comes first.
    pub(super) async fn named(
        &self,
        topic: &str,
        name: JobName<'_>,
    ) -> Result<QueryAnswer, BrokerError> {
        let wanted = match name {
            JobName::Id(id) => MessageSelector::Id(id.to_owned()),
            JobName::Key(key) => MessageSelector::Key(key.to_owned()),
        };
        // The search for an id may begin with the oldest, and each redrive adds a copy.
        let max = if matches!(name, JobName::Id(_)) { usize::MAX } else { MATCHES_MAX };
        let (topic, until_ms) = (topic.to_owned(), i64::MAX - 1);
        let mut found = match self.query(&Query { topic, wanted, since_ms: 0, until_ms, max }).await
        {
            Err(BrokerError::TopicNotFound(_)) => QueryAnswer::default(),
            found => found?,
        };
        found.matches.sort_by_key(|it| std::cmp::Reverse(it.entry.position));
        Ok(found)
    }

    /// Returns the facts that a message has itself.
    pub(super) fn stored_status(&self, message: &StoredMessage, position: u64) -> JobStatus {
        let keys = properties::get(&message.properties, properties::KEYS).unwrap_or_default();
        JobStatus {
            message_id: self.state.job_id(&message.properties, position),
            topic: message.topic.clone(),
            keys: keys.split(' ').filter(|key| !key.is_empty()).map(str::to_owned).collect(),
            broker: self.state.config.load().broker_name.clone(),
            position: Some(position),
            stored_at: first_stored::of(&message.properties, message.store_timestamp),
            checkpoint: property(message, CHECKPOINT),
            ..JobStatus::default()
        }
    }

    pub(super) fn scheduled_status(
        &self,
        group: &GroupInfo,
        row: &waybill_store::ParkedMessage,
        payload: &bytes::Bytes,
        due_ms: u64,
    ) -> Option<JobStatus> {
        let message = StoredMessage::decode(&mut payload.clone()).ok()?;
        if self.state.is_cancelled_while_delayed(row, group.id).unwrap_or(false) {
            let stored = self.stored_status(&message, row.position);
            return Some(JobStatus { state: JobState::Cancelled, ..stored });
        }
        let at_ms = due_ms.cast_signed();
        is_job_of(&group.config.group_name, payload).then(|| JobStatus {
            state: JobState::Scheduled,
            next_at: Some(at_ms),
            reason: Some(Blocked::NotDue { at_ms }),
            ..self.stored_status(&message, row.position)
        })
    }

    /// Returns `None` for a message that is damaged or another group's.
    pub(super) fn queued_status(
        &self,
        group: &GroupInfo,
        topic: u32,
        found: &Match,
    ) -> Result<Option<JobStatus>, BrokerError> {
        let message = StoredMessage::decode(&mut found.payload.clone()).ok();
        let Some(message) = message.filter(|_| is_job_of(&group.config.group_name, &found.payload))
        else {
            return Ok(None);
        };
        let job @ (queue, offset) = (found.queue, found.entry.offset);
        let mut status = self.stored_status(&message, found.entry.position);
        (status.queue_id, status.offset) = (Some(queue), Some(offset));
        let of = self.state.find_group_topic(group.id, topic);
        let lease = of.and_then(|of| of.open_ledger()?.get(queue, offset).copied());
        let is_open = self.is_open(group.id, topic, job);
        let notes = self.state.notes.find(group.id, topic).unwrap_or_default();
        let note = notes.read(&self.state.store, job)?;
        let (now, shift) = (self.state.now(), self.state.date_shift());
        if !is_open {
            status.state = ends::state(&JobFacts::passed(End::noted(&note)), now);
            let ended_at = note.cancelled_ms.map(|ms| ms + shift);
            return Ok(Some(JobStatus { ended_at, checkpoint: None, ..status }));
        }
        status.progress = lease.and_then(|lease| note.snoozed_at(lease.pop_time_ms)).cloned();
        status.error = note.error;
        status.checkpoint = note.checkpoint.or(status.checkpoint).filter(|it| !it.is_empty());
        let Some(lease) = lease.filter(|lease| !lease.is_deferred()) else {
            return Ok(Some(status));
        };
        status.attempts = lease.counted();
        status.started_at = Some(lease.pop_time_ms + shift);
        status.worker = self.state.holders.name(lease.holder).map(|name| name.to_string());
        status.state = ends::state(&JobFacts::unfinished(Some(&lease)), now);
        if status.state == JobState::Running {
            status.attempts = lease.attempts;
            status.progress = notes.progress(job, lease.pop_time_ms);
        } else if status.state == JobState::Retrying {
            let until_ms = lease.deadline_ms() + shift;
            status.next_at = Some(until_ms);
            status.reason = Some(Blocked::RetryDelay { until_ms });
        }
        Ok(Some(status))
    }

    /// Says why the waiting jobs wait.
    pub(super) fn add_reasons<'a>(
        &self,
        group: &Arc<GroupInfo>,
        jobs: impl IntoIterator<Item = &'a mut JobStatus>,
        clients: &dyn ClientDirectory,
    ) {
        let mut members = None;
        for job in jobs.into_iter().filter(|job| job.state == JobState::Waiting) {
            let Some((queue, offset)) = job.queue_id.zip(job.offset) else { continue };
            let topic = self.state.catalog.topic(&job.topic);
            if topic.and_then(|topic| self.state.find_group_topic(group.id, topic.id)).is_none() {
                let is_paused = !group.config.consume_enable;
                job.reason = Some(if is_paused { Blocked::Paused } else { Blocked::NoConsumer });
                continue;
            }
            let members = members.get_or_insert_with(|| {
                self.member_loads(group, &self.state.group_topics_of(group.id), clients)
            });
            job.reason = self.reason_of(group, members, &job.topic, MessageRef { queue, offset });
        }
    }
}

pub(super) fn property<T: std::str::FromStr>(message: &StoredMessage, name: &str) -> Option<T> {
    properties::get(&message.properties, name)?.parse().ok()
}

/// Reads a property of an encoded message.
pub(super) fn peek_property(payload: &bytes::Bytes, name: &str) -> Option<String> {
    properties::get(peek_properties(payload).ok()?, name).map(str::to_owned)
}
