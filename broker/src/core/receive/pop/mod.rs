//! Pops: leasing messages to a consumer, with long polling.

mod choice;
mod lite;
pub(crate) mod notification;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use waybill_protocol::message::{Delivery, StoredMessage, java_hash, patch_delivery};
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::Elsewhere;
use waybill_protocol::topic::perm;

use super::Receiver;
use super::limits::{Usage, fairness};
use crate::core::ledger::{Choice, DeliveryRef, LeasedBatch, PopArgs};
use crate::core::settle::dead_letters::{PendingCommit, letters};
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::max_attempts;
use crate::core::state::lite::check_plain;
use crate::core::state::record::record_changes;
use crate::core::state::waiters::{WaitGuard, WaitKind, Waiters};
use crate::error::BrokerError;
use crate::limits;
use choice::choice;
use waybill_store::{Admit, Batch, Entry};

/// Maximum number of messages examined before a pop yields the ledger's lock.
pub(in crate::core) const SCAN_MAX: usize = 800;
/// The least and the most time that a pop spends on a backlog's keys before it delivers anyway.
const PATIENCE_MS: (i64, i64) = (500, 5_000);
/// A long scan waits for its writes after this many slices.
const SLICES_UNCONFIRMED_MAX: usize = 64;

/// Interval between warnings about the in-flight limit, per group and topic.
const LIMIT_LOGGED_EVERY_MS: i64 = 60_000;

/// A request for messages.
#[derive(Debug, Clone)]
pub struct Pop {
    /// Consumer group.
    pub group: String,
    /// Topic.
    pub topic: String,
    /// One queue, or all for a negative number.
    pub queue_id: i32,
    /// Maximum number of messages, 1 to 32.
    pub max: usize,
    /// Invisible duration in milliseconds.
    pub invisible_ms: i64,
    /// Time to wait for a message, in milliseconds. 0 or less does not wait.
    pub poll_ms: i64,
    /// Time of the client's request, in lease time.
    pub born_ms: i64,
    /// `TAG` (the default) or `SQL92`.
    pub expression_type: Option<String>,
    /// Tags separated by `||`, or a condition. `None` or `*` matches every message.
    pub expression: Option<String>,
    /// The id of the receiving client, if given.
    pub client_id: Option<String>,
    /// Identifies the request. A client that repeats it gets the same messages as the same attempt.
    pub attempt_id: Option<String>,
    /// The client's subscribed topics, sorted and comma-separated, if its sidecar reports them.
    pub subscribed_topics: Option<String>,
    /// Whether the client chose the invisible duration itself.
    pub named: bool,
    /// The client's leases on all brokers, if its group has slots. The fewest are served first.
    pub client_leases: Option<usize>,
    /// The client's slots, if its sidecar reports them.
    pub client_slots: Option<usize>,
    /// The epoch in which the sidecar has counted the client's leases, if its slots are a number.
    pub slot_epoch: Option<u64>,
    /// The group's state on other brokers, if the sidecar has asked them.
    pub elsewhere: Option<Box<Elsewhere>>,
}

/// The location of a delivered message.
#[derive(Debug, Clone)]
pub struct DeliveredMessage {
    /// Queue id.
    pub queue: u32,
    /// Offset in that queue.
    pub offset: u64,
}

/// The result of a pop. Its leases are durable.
#[derive(Debug, Clone)]
pub struct PopAnswer {
    /// Pop time of all messages, in lease time.
    pub pop_time_ms: i64,
    /// Invisible duration of all messages, from the pop time.
    pub invisible_ms: i64,
    /// Upper bound on the number of further messages available.
    pub rest: u64,
    /// The messages, by queue and offset in the order of `body`.
    pub messages: Vec<DeliveredMessage>,
    /// The encoded messages, concatenated.
    pub body: Bytes,
    /// Limit on the client's total leases while it has these messages.
    pub leases_max: Option<usize>,
}

enum PopAttempt {
    Found {
        popped: LeasedBatch,
        commit: PendingCommit,
        payloads: Vec<(Entry, Bytes)>,
    },
    /// Nothing was delivered, but exhausted messages were dead-lettered.
    OnlyDead(PendingCommit),
    /// The scan limit was reached without a match; more messages may follow.
    ScanOn,
    /// The next message is at this position, which the cache lacks.
    Away(u64),
    Nothing {
        next_deadline_ms: Option<i64>,
    },
}

/// The times at which an empty poll should look again.
#[derive(Default)]
struct Timers {
    next_deadline_ms: Option<i64>,
    /// Set while a limit of the group keeps messages back.
    limit_ms: Option<i64>,
}

impl Receiver {
    /// Delivers messages, waiting up to `poll_ms` for the first or until `gone` is cancelled.
    ///
    /// # Errors
    /// [`BrokerError::PollingTimeout`] if no message arrived, [`BrokerError::PollingFull`] if too
    /// many polls are waiting, or the request is invalid.
    pub async fn pop(&self, pop: &Pop, gone: &CancellationToken) -> Result<PopAnswer, BrokerError> {
        let poll_end = pop.born_ms.saturating_add(pop.poll_ms.max(0));
        if self.state.now() > poll_end.saturating_add(limits::POP_LATE_MS) {
            return Err(BrokerError::PollingTimeout);
        }
        let mut resolved = match self.resolve(pop).await {
            Err(BrokerError::TopicNotFound(_)) => Box::pin(self.wait_for_topic(pop, gone)).await?,
            resolved => resolved?,
        };
        self.note_subscription(pop, &resolved);
        if let Some(answer) = self.pop_available(pop, &resolved, gone).await?.0 {
            return Ok(answer);
        }
        if pop.poll_ms <= 0 || self.state.now() >= poll_end {
            return Err(BrokerError::PollingTimeout);
        }
        let _waiting = self.enter(&resolved, WaitKind::Pop)?;
        let signal = resolved.group_topic.waiters.signal(
            (resolved.queues.len() == 1 && pop.queue_id >= 0).then_some(resolved.queues.start),
        );
        let waiters = Arc::clone(&resolved.group_topic.waiters);
        let mut ranked = pop.client_leases.filter(|_| pop.queue_id < 0).map(|leases| {
            waiters.line.join(self.state.holders.find(pop.client_id.as_deref()), leases)
        });
        loop {
            // A poll that suspects keep from new messages would stay first in line.
            ranked.take_if(|_| self.state.suspects.has(resolved.group.id));
            let signalled = signal.notified();
            tokio::pin!(signalled);
            match &mut ranked {
                Some(ranked) => ranked.rise(),
                None => _ = signalled.as_mut().enable(),
            }
            let (answer, timers) = self.pop_available(pop, &resolved, gone).await?;
            if let Some(answer) = answer {
                return Ok(answer);
            }
            let now = self.state.now();
            if now >= poll_end || self.stop.is_cancelled() {
                return Err(BrokerError::PollingTimeout);
            }
            // One timer suffices, as a poll that leaves wakes the next.
            let group_topic = &resolved.group_topic;
            let timer = timers.limit_ms.and_then(|_| group_topic.limit_timer.try_lock().ok());
            let times = [timers.next_deadline_ms, timers.limit_ms.filter(|_| timer.is_some())];
            let until = times.into_iter().flatten().fold(poll_end, i64::min);
            let pause =
                Duration::from_millis(u64::try_from(until - now).unwrap_or(0).saturating_add(1));
            let woken = async {
                match &ranked {
                    Some(ranked) => ranked.sleep().await,
                    None => signalled.await,
                }
            };
            tokio::select! {
                () = woken => {}
                () = tokio::time::sleep(pause) => {}
                () = gone.cancelled() => return Err(BrokerError::PollingTimeout),
                () = self.stop.cancelled() => return Err(BrokerError::PollingTimeout),
            }
            drop(timer);
            // A poll that was waiting in a deleted group must not auto-create that group again.
            if self.state.catalog.group(&pop.group).is_none() {
                return Err(BrokerError::PollingTimeout);
            }
            // The wake-up may come from a queue that was added in the meantime.
            let fresh = self.resolve(pop).await?;
            if !Arc::ptr_eq(&fresh.group_topic, &resolved.group_topic) {
                return Err(BrokerError::PollingTimeout);
            }
            resolved = fresh;
        }
    }

    /// Waits for a topic that a first send may still create. Until then it looks empty.
    pub(in crate::core) async fn wait_for_topic(
        &self,
        pop: &Pop,
        gone: &CancellationToken,
    ) -> Result<ResolvedPop, BrokerError> {
        let poll_end = pop.born_ms.saturating_add(pop.poll_ms.max(0));
        let max = self.state.config.load().max_pop_polling_size;
        let _waiting = Arc::new(Waiters::default())
            .enter(WaitKind::Notification, &self.polls, max, max)
            .map_err(BrokerError::PollingFull)?;
        while self.state.topic(&pop.topic).is_err()
            && self.state.auto_topic_config(&pop.topic, 0).is_some()
        {
            if !self.state.config.load().auto_create_subscription_group {
                self.state.group(&pop.group)?;
            }
            let left = u64::try_from(poll_end - self.state.now()).unwrap_or(0);
            if left == 0 || gone.is_cancelled() || self.stop.is_cancelled() {
                return Err(BrokerError::PollingTimeout);
            }
            tokio::time::sleep(limits::NEW_TOPIC_INTERVAL.min(Duration::from_millis(left))).await;
        }
        self.resolve(pop).await
    }

    /// Returns the number of waiting pops and notifications of a group on a topic.
    pub fn polling(&self, group: &str, topic: &str) -> Result<usize, BrokerError> {
        let (group, topic) = (self.state.group(group)?, self.state.topic(topic)?);
        Ok(self
            .state
            .find_group_topic(group.id, topic.id)
            .map_or(0, |group_topic| group_topic.waiters.waiting()))
    }

    /// Registers a waiter, within the polling limits.
    pub(in crate::core) fn enter(
        &self,
        resolved: &ResolvedPop,
        kind: WaitKind,
    ) -> Result<WaitGuard, BrokerError> {
        let config = self.state.config.load();
        let (here, everywhere) = (config.pop_polling_size, config.max_pop_polling_size);
        resolved
            .group_topic
            .waiters
            .enter(kind, &self.polls, here, everywhere)
            .map_err(BrokerError::PollingFull)
    }

    fn may_read(&self) -> Result<(), BrokerError> {
        let config = self.state.config.load();
        if config.permission() & perm::READ != 0 {
            return Ok(());
        }
        Err(BrokerError::NoPermission(format!(
            "the broker[{}] pop message is forbidden",
            config.broker_name
        )))
    }

    pub(in crate::core) fn resolve(
        &self,
        pop: &Pop,
    ) -> impl Future<Output = Result<ResolvedPop, BrokerError>> {
        self.resolve_for(pop, false)
    }

    async fn resolve_for(&self, pop: &Pop, is_lite: bool) -> Result<ResolvedPop, BrokerError> {
        self.may_read()?;
        if pop.max == 0 || pop.max > limits::POP_MAX_MESSAGES {
            return Err(BrokerError::InvalidParameter(format!(
                "maxMsgNums is {}, expected 1 to {}",
                pop.max,
                limits::POP_MAX_MESSAGES
            )));
        }
        if !(1..=limits::INVISIBLE_MS_MAX).contains(&pop.invisible_ms) {
            return Err(BrokerError::InvalidParameter(format!(
                "invisibleTime is {} ms, expected 1 to {}",
                pop.invisible_ms,
                limits::INVISIBLE_MS_MAX
            )));
        }
        let topic = self.state.topic(&pop.topic)?;
        if topic.config.perm & perm::READ == 0 {
            return Err(BrokerError::NoPermission(format!(
                "the topic[{}] peeking message is forbidden",
                pop.topic
            )));
        }
        let read_queues = u32::try_from(topic.config.read_queue_nums).unwrap_or(0);
        let queues = match u32::try_from(pop.queue_id) {
            Err(_) => 0..read_queues,
            Ok(queue) if queue < read_queues => queue..queue + 1,
            Ok(queue) => {
                return Err(BrokerError::InvalidParameter(format!(
                    "queueId[{queue}] is illegal, topic:[{}] \
                     topicConfig.readQueueNums:[{read_queues}]",
                    pop.topic
                )));
            }
        };
        let group = self.state.group_for_pop(&pop.group).await?;
        if !group.config.consume_enable {
            return Err(BrokerError::NoPermission(format!(
                "subscription group no permission, {}",
                pop.group
            )));
        }
        if !is_lite {
            check_plain(&group, &pop.topic)?;
        }
        let filter = Filter::parse(pop.expression_type.as_deref(), pop.expression.as_deref())?;
        let group_topic = self.state.open_group_topic(&group, &topic)?;
        Ok(ResolvedPop { group, topic, queues, filter, group_topic })
    }

    /// Scans until messages are found or none remain, in which case it returns the timers.
    async fn pop_available(
        &self,
        pop: &Pop,
        resolved: &ResolvedPop,
        gone: &CancellationToken,
    ) -> Result<(Option<PopAnswer>, Timers), BrokerError> {
        // Skipped messages are done for the group, so the next request resumes where this one
        // stops.
        let poll_end = pop.born_ms.saturating_add(pop.poll_ms.max(0));
        let (began_ms, (least_ms, most_ms)) = (self.state.now(), PATIENCE_MS);
        let scan_end = poll_end.max(began_ms.saturating_add(limits::SCAN_MS_MAX));
        let patience_ms = (poll_end.saturating_sub(began_ms) / 2).clamp(least_ms, most_ms);
        let mut slices = 0_usize;
        let is_over =
            || gone.is_cancelled() || self.stop.is_cancelled() || self.state.now() > scan_end;
        loop {
            slices += 1;
            let is_patient = slices == 1 || self.state.now() < began_ms + patience_ms;
            let demand = resolved.demand(pop);
            let (attempt, limit_ms) = self.within_limits(demand, |allowance| {
                self.attempt(
                    pop,
                    resolved,
                    &choice(pop, resolved, demand.limits, allowance, is_patient),
                )
            })?;
            match attempt {
                PopAttempt::Nothing { next_deadline_ms } => {
                    return Ok((None, Timers { next_deadline_ms, limit_ms }));
                }
                PopAttempt::Away(position) => {
                    self.state.fetch_body(position).await?;
                    // A lease for a client that has stopped waiting would cost an attempt.
                    if is_over() {
                        return Err(BrokerError::PollingTimeout);
                    }
                }
                PopAttempt::ScanOn if is_over() => return Err(BrokerError::PollingTimeout),
                PopAttempt::ScanOn if slices.is_multiple_of(SLICES_UNCONFIRMED_MAX) => {
                    self.state.store.barrier().await?;
                }
                PopAttempt::ScanOn => tokio::task::yield_now().await,
                PopAttempt::OnlyDead(pending) => pending.done().await?,
                PopAttempt::Found { popped, commit, payloads } => {
                    commit.done().await?;
                    if gone.is_cancelled() {
                        self.release_undelivered(resolved, &popped);
                        return Err(BrokerError::PollingTimeout);
                    }
                    if popped.rest > 0 {
                        resolved.group_topic.waiters.wake_each_queue();
                    }
                    // Deletion closes the ledger before it removes metrics, so this cannot recreate
                    // a series.
                    if let Ok(_open) = resolved.open_ledger() {
                        let (topic, group) =
                            (&resolved.topic.config.topic_name, &resolved.group.config.group_name);
                        self.state.metrics.messages_out(topic, group, &payloads);
                    }
                    return Ok((Some(answer(&pop.topic, popped, payloads)?), Timers::default()));
                }
            }
        }
    }

    fn attempt(
        &self,
        pop: &Pop,
        resolved: &ResolvedPop,
        choice: &Choice<'_>,
    ) -> Result<(PopAttempt, Usage), BrokerError> {
        self.state.store.admit(Admit::State)?;
        let bytes_max = self.state.payload_bytes_max().min(limits::POP_MAX_BYTES);
        let mut source = LogCandidates::new(&self.state, resolved, bytes_max)
            .expecting(pop.max)
            .by_key(choice.is_fair);
        let mut changes = Vec::new();
        let mut batch = Batch::new();
        let elsewhere = self.state.load_elsewhere(&resolved.group_topic, pop.client_id.as_deref());
        let mut ledger = resolved.open_ledger()?;
        let (now, waiters) = (self.state.now(), &resolved.group_topic.waiters);
        let args = PopArgs {
            now_ms: now,
            queues: resolved.queues.clone(),
            max: pop.max,
            invisible_ms: pop.invisible_ms,
            holder: pop
                .client_id
                .as_deref()
                .map_or(0, |client| self.state.holders.number(client, &mut batch)),
            attempt: pop.attempt_id.as_deref().filter(|id| !id.is_empty()).map_or(0, attempt_hash),
            max_attempts: max_attempts(&resolved.group),
            in_flight_max: self.in_flight_max(),
            scan_max: if choice.is_fair { SCAN_MAX.min(self.state.rows_max()) } else { SCAN_MAX },
            dead_letter: self.state.store.admit(Admit::Append).is_ok(),
            named: pop.named,
            elsewhere,
        };
        // Checked under the ledger's lock, so that a count of leases sees this pop or stops it.
        if let (Some(epoch), Some(client)) = (pop.slot_epoch, &pop.client_id)
            && let Err(outdated) = self.limits.epochs.check(&pop.group, client, epoch)
        {
            drop(self.state.store.submit(batch));
            return Err(outdated);
        }
        match choice.is_fair {
            true => ledger.set_fairness(fairness(&resolved.group, &resolved.topic).as_ref()),
            false => ledger.set_fairness(None),
        }
        let popped = ledger.pop_with(&args, choice, &mut source, &mut changes);
        let usage = Usage {
            delivered: popped.messages.len(),
            has_more: popped.rest > 0,
            is_key_limited: popped.key_limited,
        };
        waiters.line.add_leases(args.holder, popped.messages.len().cast_signed());
        if usage.is_key_limited || (usage.has_more && usage.delivered >= choice.max) {
            self.state.metrics.group_limit_reached(&pop.topic, &pop.group);
        }
        if popped.limited {
            self.report_in_flight_limit(resolved, args.in_flight_max);
        }
        let next_deadline_ms = ledger.next_deadline(now, resolved.queues.clone());
        if popped.messages.is_empty() && !popped.more {
            // A single-queue poll has no timer for other queues, so every change must wake the
            // polls.
            let armed_ms = if pop.queue_id < 0 { next_deadline_ms } else { None };
            resolved.group_topic.armed_ms.store(armed_ms.unwrap_or(i64::MAX), Ordering::Relaxed);
        }
        let payloads: Vec<_> = popped
            .messages
            .iter()
            .filter_map(|taken| source.take(taken.queue, taken.offset))
            .collect();
        let empty = |away| match away {
            Some(position) => PopAttempt::Away(position),
            None if popped.more => PopAttempt::ScanOn,
            None => PopAttempt::Nothing { next_deadline_ms },
        };
        if changes.is_empty() {
            if !batch.is_empty() {
                // The number of a new holder must be stored even if nothing was delivered.
                drop(self.state.store.submit(batch));
            }
            return Ok((empty(source.away()), usage));
        }
        record_changes(&mut batch, resolved.group.id, resolved.topic.id, &changes);
        self.settle.note_last_attempts(&resolved.group_topic, &changes);
        let dead = letters(&mut source, &popped.dead);
        let commit =
            self.settle.submit_with_dead_letters(&resolved.group.config.group_name, dead, batch);
        drop(ledger);
        if !popped.messages.is_empty() {
            return Ok((PopAttempt::Found { popped, commit, payloads }, usage));
        }
        if !popped.dead.is_empty() {
            return Ok((PopAttempt::OnlyDead(commit), usage));
        }
        // The batch only records progress past filtered messages, so there is no need to wait for
        // it.
        Ok((empty(source.away()), usage))
    }

    /// Counts and logs that the in-flight limit kept messages from a client.
    fn report_in_flight_limit(&self, resolved: &ResolvedPop, limit: usize) {
        let (group, topic) = (&resolved.group.config.group_name, &resolved.topic.config.topic_name);
        self.state.metrics.in_flight_full(topic, group);
        let now = self.state.now();
        let logged_ms = resolved.group_topic.limit_logged_ms.load(Ordering::Relaxed);
        if now.saturating_sub(logged_ms) >= LIMIT_LOGGED_EVERY_MS {
            resolved.group_topic.limit_logged_ms.store(now, Ordering::Relaxed);
            warn!(
                group,
                topic,
                limit,
                "a queue reached its in-flight limit; acknowledge messages sooner, add queues, \
                 or raise popInflightMessageThreshold"
            );
        }
    }

    pub(in crate::core) fn in_flight_max(&self) -> usize {
        match self.state.config.load().pop_inflight_message_threshold {
            0 => usize::MAX,
            limit => limit,
        }
    }

    /// Releases messages whose client disconnected during the pop, without counting the attempt.
    fn release_undelivered(&self, resolved: &ResolvedPop, popped: &LeasedBatch) {
        let deliveries = popped.messages.iter().map(|taken| DeliveryRef {
            queue: taken.queue,
            offset: taken.offset,
            pop_time_ms: popped.pop_time_ms,
        });
        self.settle.release_undelivered(&resolved.group_topic, deliveries);
    }
}

/// Hashes an attempt id to a non-zero number. Collisions within one client are negligible.
pub(in crate::core) fn attempt_hash(attempt_id: &str) -> u32 {
    java_hash(attempt_id).cast_unsigned().max(1)
}

/// Concatenates the messages, patching each with its location and attempt count.
fn answer(
    topic: &str,
    popped: LeasedBatch,
    payloads: Vec<(Entry, Bytes)>,
) -> Result<PopAnswer, BrokerError> {
    // A copy in a retry topic continues the attempt count of its original.
    let are_copies = topic.starts_with(RETRY_PREFIX);
    let size = payloads.iter().map(|(_, payload)| payload.len()).sum();
    let mut body = BytesMut::with_capacity(size);
    let mut messages = Vec::with_capacity(payloads.len());
    for (taken, (entry, payload)) in popped.messages.iter().zip(&payloads) {
        let start = body.len();
        body.extend_from_slice(payload);
        let mut message = body.split_off(start);
        let earlier = match are_copies {
            true => StoredMessage::decode(&mut payload.clone())
                .map_or(0, |message| message.reconsume_times),
            false => 0,
        };
        let here = i32::try_from(taken.attempts.saturating_sub(1)).unwrap_or(i32::MAX);
        let reconsume_times = here.saturating_add(earlier);
        let delivery = Delivery {
            queue_id: taken.queue.cast_signed(),
            queue_offset: taken.offset.cast_signed(),
            physical_offset: entry.position.cast_signed(),
            store_timestamp: entry.store_time_ms,
            reconsume_times,
        };
        patch_delivery(&mut message, &delivery)
            .map_err(|error| BrokerError::Internal(error.to_string()))?;
        body.unsplit(message);
        messages.push(DeliveredMessage { queue: taken.queue, offset: taken.offset });
    }
    Ok(PopAnswer {
        pop_time_ms: popped.pop_time_ms,
        invisible_ms: popped.invisible_ms,
        rest: popped.rest,
        messages,
        body: body.freeze(),
        leases_max: popped.leases_max,
    })
}
