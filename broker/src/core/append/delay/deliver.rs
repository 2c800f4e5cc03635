//! Moves delayed messages to their queues when they are due.
//!
//! A delayed message is parked: a row in keyspace `Timer` records its queue and due time. One batch
//! links many due messages into their queues and deletes their rows. No body is copied, and a crash
//! leaves each message either parked or queued. [`Timer`] decides when to move them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tracing::{error, warn};
use waybill_protocol::internal::job_queue::DELAY_MAX_MS;

use super::{Timer, TimerStep, parse_delay};
use crate::config::BrokerConfig;
use crate::core::append::Appender;
use crate::core::append::request::OutgoingMessage;
use crate::core::ends::NewEnd;
use crate::core::state::queues::{TopicQueues, current_queue, link};
use crate::core::state::undue::Cancellation;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Commit, Keyspace, ParkedMessage, QueueKey};

/// The in-memory state for delayed messages.
#[derive(Debug)]
pub(in crate::core) struct Delays {
    pub(in crate::core) timer: Mutex<Timer>,
    /// Signalled when a new message is due before all others.
    sooner: Notify,
}

/// The result of one step of moving due messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryStep {
    /// This many messages were moved; more may be due.
    Moved(usize),
    /// Nothing is due before this time, in milliseconds since 1970; `None` if nothing is scheduled.
    Wait(Option<u64>),
}

/// Due rows that no recall has claimed.
struct DueRows {
    rows: Vec<ParkedMessage>,
    /// Keys of rows that cannot be read.
    damaged: Vec<Bytes>,
    /// Rows whose payloads are gone.
    lost: Vec<ParkedMessage>,
    /// By the position of the message.
    cancellations: HashMap<u64, Vec<Cancellation>>,
}

/// A submitted batch of due messages.
struct PendingDelivery {
    commit: Commit,
    /// The destination queues.
    queues: Vec<(QueueKey, Arc<TopicQueues>)>,
    /// Message counts by topic id; the topic is `None` if it was deleted.
    moved: HashMap<u32, (Option<Arc<TopicInfo>>, u64)>,
}

impl Delays {
    /// Creates the initial state. `precision_ms` is the most that a delivery may be late.
    pub(in crate::core) fn new(precision_ms: u64) -> Self {
        // Half of the allowance is the timer's step, and the other half is time for the work.
        Self { timer: Mutex::new(Timer::new(precision_ms / 2)), sooner: Notify::new() }
    }

    pub(super) fn schedule(&self, due_ms: impl Iterator<Item = u64>) {
        let mut timer = self.timer.lock();
        let mut sooner = false;
        for due_ms in due_ms {
            sooner |= timer.schedule(due_ms);
        }
        drop(timer);
        if sooner {
            self.sooner.notify_one();
        }
    }
}

fn delay_max_ms(config: &BrokerConfig) -> i64 {
    i64::try_from(config.timer_max_delay_sec.saturating_mul(1_000)).unwrap_or(i64::MAX)
}

impl Appender {
    /// Returns each message's due time, or `None` for immediate delivery.
    ///
    /// Also rewrites the delay properties to the form in which they are delivered.
    pub(in crate::core) fn delays_of(
        &self,
        topic: &str,
        messages: &mut [OutgoingMessage],
    ) -> Result<Vec<Option<u64>>, BrokerError> {
        let config = self.state.config.load();
        let max_ms = delay_max_ms(&config);
        let now = self.state.date();
        let mut delays = Vec::with_capacity(messages.len());
        for message in messages {
            let levels = &config.message_delay_level;
            let request = parse_delay(&message.properties, now, max_ms, levels)
                .or_else(|refused| match self.state.catalog.is_job_queue(topic) {
                    true => parse_delay(&message.properties, now, max_ms.max(DELAY_MAX_MS), levels),
                    false => Err(refused),
                })
                .map_err(|refused| BrokerError::Illegal(refused.to_string()))?;
            if request.is_some() {
                self.check_space_for_delay(topic)?;
            }
            delays.push(request.map(|request| {
                message.properties = request.properties;
                request.due_ms
            }));
        }
        Ok(delays)
    }

    /// Returns the longest allowed delay in milliseconds.
    pub(in crate::core) fn delay_max_ms(&self) -> i64 {
        delay_max_ms(&self.state.config.load())
    }

    /// Informs the timer of new delayed messages. Must be called after every commit that parks
    /// some.
    pub(in crate::core) fn note_delayed(
        &self,
        topic: &TopicInfo,
        due_ms: impl Iterator<Item = u64> + Clone,
    ) {
        let count = due_ms.clone().count() as u64;
        if count > 0 {
            self.delays.schedule(due_ms);
            self.state.metrics.timer_parked(&topic.config.topic_name, count);
        }
    }

    /// Durably moves one batch of due messages to their queues.
    ///
    /// # Errors
    /// The store cannot be read or written. The next call retries the same messages.
    pub async fn deliver_due(&self) -> Result<DeliveryStep, BrokerError> {
        self.state.store.admit(Admit::State)?;
        let mut due = match self.take_due()? {
            Ok(due) => due,
            Err(wait) => return Ok(wait),
        };
        if due.rows.is_empty() && due.damaged.is_empty() {
            return Ok(DeliveryStep::Moved(0));
        }
        let cancellations = self.state.cancellations_of(&due.rows);
        due.cancellations = cancellations.inspect_err(|_| self.delays.timer.lock().failed())?;
        due.lost = due.rows.extract_if(.., |row| self.state.store.has_lost(row.position)).collect();
        let PendingDelivery { commit, queues, moved } = self.link(&due);
        if let Err(error) = commit.await {
            self.delays.timer.lock().failed();
            return Err(error.into());
        }
        self.state.cancelled_delays.remove(&due.cancellations);
        self.delays.timer.lock().moved();
        for (queue, queues) in queues {
            queues.arrived(queue.queue);
        }
        for (topic, (info, count)) in moved {
            match info {
                Some(info) => self.state.metrics.timer_moved(&info.config.topic_name, count),
                None => {
                    self.state.metrics.timer_dropped(count);
                    warn!(topic, messages = count, "dropped delayed messages of a deleted topic");
                }
            }
        }
        for _ in &due.damaged {
            self.state.metrics.damaged_message();
        }
        self.report_lost(&due.lost);
        Ok(DeliveryStep::Moved(due.rows.len()))
    }

    /// Durably moves delayed messages to their queues before they are due. Returns their number.
    ///
    /// It leaves out those that the timer, a recall or a transfer has claimed.
    pub(in crate::core) async fn deliver_early(
        self: &Arc<Self>,
        rows: &[ParkedMessage],
    ) -> Result<usize, BrokerError> {
        self.state.store.admit(Admit::State)?;
        let (appender, mut rows) = (Arc::clone(self), rows.to_vec());
        // The claim has to outlast the commit even if the request is dropped, or the timer could
        // queue a message again.
        let task = tokio::spawn(async move {
            let claim = appender.borrow_delayed(&rows);
            rows.retain(|row| claim.has(row));
            appender.deliver_claimed(rows).await
        });
        task.await.map_err(|error| BrokerError::Internal(error.to_string()))?
    }

    /// Durably moves messages that the caller has claimed to their queues. Returns their number.
    pub(super) async fn deliver_claimed(
        &self,
        mut rows: Vec<ParkedMessage>,
    ) -> Result<usize, BrokerError> {
        let cancellations = self.state.cancellations_of(&rows)?;
        let lost = rows.extract_if(.., |row| self.state.store.has_lost(row.position)).collect();
        let due = DueRows { rows, damaged: Vec::new(), lost, cancellations };
        let PendingDelivery { commit, queues, moved } = self.link(&due);
        commit.await?;
        self.state.cancelled_delays.remove(&due.cancellations);
        queues.iter().for_each(|(key, topic)| topic.arrived(key.queue));
        for (topic, count) in moved.into_values() {
            if let Some(topic) = topic {
                self.state.metrics.timer_moved(&topic.config.topic_name, count);
            }
        }
        self.report_lost(&due.lost);
        Ok(due.rows.len())
    }

    fn report_lost(&self, lost: &[ParkedMessage]) {
        for row in lost {
            self.state.metrics.damaged_message();
            let topic = self.state.catalog.topic_by_id(row.queue.topic);
            error!(
                topic = topic.as_ref().map(|topic| topic.config.topic_name.as_str()),
                position = row.position,
                due_ms = row.time_ms,
                "dropped a delayed message whose payload is no longer in the log"
            );
        }
    }

    /// Waits until a new message is due before all others, or for at most `limit`.
    pub(crate) async fn wait_for_earlier_due(&self, limit: Duration) {
        let _over = tokio::time::timeout(limit, self.delays.sooner.notified()).await;
    }

    fn take_due(&self) -> Result<Result<DueRows, DeliveryStep>, BrokerError> {
        // Keep the lock until the rows are claimed, so that no recall slips in between.
        let mut timer = self.delays.timer.lock();
        let (from, until_ms, fresh) = match timer.next_step(self.now_unsigned()) {
            TimerStep::Wait(at) => return Ok(Err(DeliveryStep::Wait(at))),
            TimerStep::Rows { from, until_ms, fresh } => {
                (ParkedMessage::key(from.0, from.1), until_ms, fresh)
            }
        };
        let until = ParkedMessage::key(until_ms, 0);
        let mut damaged = Vec::new();
        let found = self.state.store.range(Keyspace::Timer, &from, &until, limits::TIMER_BATCH)?;
        let is_full = found.len() == limits::TIMER_BATCH;
        let rows = readable(found, &mut damaged);
        let fresh = fresh.filter(|fresh| {
            is_full && rows.last().is_some_and(|row| (row.time_ms, row.position) < *fresh)
        });
        let fresh = match fresh.map(|fresh| ParkedMessage::key(fresh.0, fresh.1)) {
            Some(from) => {
                Some(self.state.store.range(Keyspace::Timer, &from, &until, limits::TIMER_FRESH)?)
            }
            None => None,
        };
        let next = match is_full {
            true => None,
            false => Some(self.state.store.range(Keyspace::Timer, &until, &[], 1)?),
        };
        let mut rows = timer.found(&rows, next.as_ref().map(|_| until_ms));
        if let Some(found) = fresh {
            let all = found.len() < limits::TIMER_FRESH;
            rows.extend(timer.found_fresh(&readable(found, &mut damaged), all.then_some(until_ms)));
        }
        if self.state.catalog.homes.is_used() {
            let is_held = |row: &mut ParkedMessage| {
                let topic = self.state.catalog.topic_by_id(row.queue.topic);
                topic.is_some_and(|topic| self.state.holds_jobs_of(&topic))
            };
            rows.extract_if(.., is_held).for_each(|row| timer.skip(row.position));
        }
        if let Some(next) = next {
            // The key starts with the due time, so this works even if the value is damaged.
            timer.set_next_due(next.first().and_then(|(key, _)| ParkedMessage::time_ms(key)));
        }
        Ok(Ok(DueRows { rows, damaged, lost: Vec::new(), cancellations: HashMap::new() }))
    }

    /// Submits the batch that moves these messages.
    fn link(&self, due: &DueRows) -> PendingDelivery {
        let mut plan = self.plan(&due.rows);
        loop {
            let mut queues: BTreeMap<QueueKey, (Arc<TopicQueues>, Arc<Mutex<u64>>)> =
                BTreeMap::new();
            for queue in plan.iter().flatten() {
                queues.entry(*queue).or_insert_with(|| {
                    let topic = self.state.topic_queues(queue.topic);
                    let counter = topic.next_offset(queue.queue, &self.state.store);
                    (topic, counter)
                });
            }
            // Lock in key order, as the lock order on `Core` requires.
            let mut next: BTreeMap<QueueKey, MutexGuard<'_, u64>> =
                queues.iter().map(|(queue, (_, counter))| (*queue, counter.lock())).collect();
            // Queues are removed only under these locks, so a plan made without them may be stale.
            let again = self.plan(&due.rows);
            if again != plan {
                plan = again;
                continue;
            }
            let now = self.state.date();
            let mut batch = Batch::new();
            let mut moved = HashMap::new();
            for (row, queue) in due.rows.iter().zip(&plan) {
                match queue.as_ref().and_then(|queue| Some((*queue, next.get_mut(queue)?))) {
                    Some((queue, next)) => {
                        let cancellations = due.cancellations.get(&row.position);
                        for group in cancellations.into_iter().flatten().flat_map(|it| &it.group) {
                            let notes = self.state.notes.open(group.id, queue.topic);
                            let end = NewEnd::Cancel { now_ms: self.state.now(), lease: None };
                            notes.end_job((queue.queue, **next), end, &mut batch);
                        }
                        link(&mut batch, row, queue, next, now);
                        batch.delete(
                            Keyspace::Timer,
                            &ParkedMessage::key(row.time_ms, row.position),
                        );
                    }
                    None => batch.unpark(Keyspace::Timer, row),
                }
                let topic = row.queue.topic;
                moved
                    .entry(topic)
                    .or_insert_with(|| (self.state.catalog.topic_by_id(topic), 0))
                    .1 += 1;
            }
            for cancellation in due.cancellations.values().flatten() {
                batch.delete(Keyspace::Meta, &cancellation.key);
            }
            for key in &due.damaged {
                batch.delete(Keyspace::Timer, key);
            }
            for row in &due.lost {
                batch.unpark(Keyspace::Timer, row);
            }
            let commit = self.state.store.submit(batch);
            drop(next);
            return PendingDelivery {
                commit,
                queues: queues.into_iter().map(|(key, (topic, _))| (key, topic)).collect(),
                moved,
            };
        }
    }

    /// Returns each message's destination queue, or `None` if its topic was deleted.
    fn plan(&self, rows: &[ParkedMessage]) -> Vec<Option<QueueKey>> {
        let mut topics: HashMap<u32, Option<Arc<TopicInfo>>> = HashMap::new();
        rows.iter()
            .map(|row| {
                let topic = row.queue.topic;
                let info = topics
                    .entry(topic)
                    .or_insert_with(|| self.state.catalog.topic_by_id(topic))
                    .as_ref()?;
                Some(QueueKey { topic, queue: current_queue(info, row.queue.queue) })
            })
            .collect()
    }

    /// Returns the number of parked delayed messages of a topic.
    pub fn delayed(&self, topic: &TopicInfo) -> u64 {
        self.state.store.delayed_count(topic.id)
    }

    /// Returns the number of delayed messages per topic, omitting internal topics that have none.
    pub(crate) fn all_delayed(&self) -> Vec<(String, u64)> {
        let waiting: HashMap<u32, u64> = self.state.store.delayed_counts().into_iter().collect();
        let topics = self.state.catalog.topics().into_iter();
        let counted = topics.map(|topic| {
            (topic.config.topic_name.clone(), waiting.get(&topic.id).copied().unwrap_or(0))
        });
        counted.filter(|(name, count)| *count > 0 || !name.starts_with('%')).collect()
    }

    /// Returns the milliseconds by which the earliest parked message is overdue.
    pub(crate) fn overdue_ms(&self) -> u64 {
        self.delays.timer.lock().overdue_ms(self.now_unsigned())
    }

    pub(super) fn now_unsigned(&self) -> u64 {
        u64::try_from(self.state.date()).unwrap_or(0)
    }
}

/// Decodes rows and collects the keys of unreadable ones in `damaged`.
pub(in crate::core) fn readable(
    found: Vec<(Bytes, Bytes)>,
    damaged: &mut Vec<Bytes>,
) -> Vec<ParkedMessage> {
    let mut rows = Vec::with_capacity(found.len());
    for (key, value) in found {
        match ParkedMessage::read(&key, &value) {
            Some(row) => rows.push(row),
            None => damaged.push(key),
        }
    }
    rows
}
