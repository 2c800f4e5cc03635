//! Pops and notifications, on queues or on lite topics.
//!
//! - `request`: the request, its checks and its names
//! - `answer`: the leased messages as a client gets them
//! - `watch`: the notifications of which a job ends only one

pub(crate) mod answer;
pub(crate) mod request;
mod watch;

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::job_queue::Placement;
use waybill_schedule::{Cutoff, Shortfall};

use self::answer::PopAnswer;
use self::request::Pop;
use super::Receiver;
use super::admission::LockedUsage;
use super::pick::{Demand, Pick};
use super::poll::{Attempt, Poll, PollOutcome, Scan, Wait};
use super::waiter::{GroupWakeup, WaitRole, Wakeup};
use crate::core::ledger::health::Backoff;
use crate::core::ledger::{Facts, LeasedBatch, Mode, Precedence, admit};
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::line::Load;
use crate::core::state::queues::has_levels;
use crate::core::workers::WorkerKind;
use crate::error::BrokerError;
use crate::limits;

/// The head start of a lite topic's reader with the fewest leases.
const YIELD_MS: i64 = 50;
/// The time after the count of a turn beyond which the turn may have expired.
const COUNT_VALID_MS: i64 = 2_000;
/// The interval at which the poll of a draining or departed worker checks whether that has ended.
const DRAIN_RECHECK_MS: i64 = 1_000;
/// The same for a worker that backs off, which any success ends, and for one that leaves messages
/// to a member with another filter.
const BACKOFF_RECHECK_MS: i64 = 100;

/// Such a lease lasts until its write counts as an outage, so its pop needs no timer.
const LONG_LEASE_MS: i64 = 15_000;
/// After a write that has taken this long, nobody may be left to read the answer. Sidecars release
/// the messages of a late answer for two minutes.
const ABANDONED_MS: i64 = 90_000;

/// The result of a notification request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    /// Messages are available.
    Messages,
    /// No message arrived in time.
    Nothing,
    /// No message is available, and too many requests are already waiting.
    Full,
}

impl Receiver {
    /// Delivers messages, waiting up to `poll_ms` for the first or until `gone` is cancelled.
    ///
    /// # Errors
    /// [`BrokerError::PollingTimeout`] if no message arrived, [`BrokerError::Blocked`] if one has
    /// to wait, [`BrokerError::PollingFull`] if too many polls are waiting, or the request is
    /// invalid.
    pub async fn pop(&self, pop: &Pop, gone: &CancellationToken) -> Result<PopAnswer, BrokerError> {
        let now_ms = self.state.now();
        let end_ms = pop.end_ms(now_ms);
        if now_ms > end_ms.saturating_add(limits::POP_LATE_MS) {
            return Err(BrokerError::PollingTimeout);
        }
        let mut poll = PopPoll::new(self, pop, Mode::Lease);
        let outcome = self.poll(&mut poll, end_ms, gone).await?;
        let (pick, resolved) = match (outcome, poll.resolved) {
            (PollOutcome::Found(pick), Some(resolved)) => (pick, resolved),
            (PollOutcome::Empty(Some(reason)), _) => {
                return Err(BrokerError::Blocked(reason, poll.shortfall));
            }
            _ => return Err(BrokerError::PollingTimeout),
        };
        if gone.is_cancelled() || self.state.now() - pick.batch.pop_time_ms > ABANDONED_MS {
            self.release_undelivered(&resolved, &pick.batch);
            return Err(BrokerError::PollingTimeout);
        }
        self.settle.make_up_for_slow_pop(&resolved.group_topic, &pick.batch);
        // The other members of a lite group may have no timer for the new leases.
        if pick.batch.rest > 0 || pop.is_lite {
            resolved.group_topic.waiters.wake_each_queue();
        }
        self.answer(&resolved, pick)
    }

    /// Waits up to `poll_ms` for a message to become available, ignoring filters.
    ///
    /// # Errors
    /// The request is invalid.
    pub async fn notice(&self, pop: &Pop, gone: &CancellationToken) -> Result<Notice, BrokerError> {
        let mut poll = PopPoll::new(self, pop, Mode::Notify);
        match self.poll(&mut poll, pop.end_ms(self.state.now()), gone).await {
            Ok(PollOutcome::Found(_)) => Ok(Notice::Messages),
            Ok(PollOutcome::Empty(_) | PollOutcome::Stopping) => Ok(Notice::Nothing),
            Err(BrokerError::PollingFull(_)) => Ok(Notice::Full),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a poll's sidecar waits only here, although its queue has been spread since.
    ///
    /// Such a poll must not wait. Its response tells the sidecar of the new placement.
    fn misses_other_brokers(&self, pop: &Pop) -> bool {
        let Some(version) = pop.home_version else { return false };
        let is_spread = |newest: &Placement| newest.version > version && newest.home.is_none();
        self.state.catalog.homes.with(&pop.topic, is_spread) == Some(true)
    }

    /// Releases messages whose client has given up during the pop, without counting the attempt.
    fn release_undelivered(&self, resolved: &ResolvedPop, popped: &LeasedBatch) {
        self.settle.release_undelivered(&resolved.group_topic, popped.deliveries());
    }
}

/// A pop or a notification in progress.
struct PopPoll<'a> {
    receiver: &'a Receiver,
    pop: &'a Pop,
    mode: Mode,
    /// `None` while the topic does not exist.
    resolved: Option<ResolvedPop>,
    /// Whether the previous attempt left a lite topic to another member.
    has_yielded: bool,
    /// From the latest pick.
    shortfall: Shortfall,
}

impl Poll for PopPoll<'_> {
    type Found = Pick;

    fn account(&self) -> Option<&str> {
        (self.mode == Mode::Lease).then_some(self.pop.topic.as_str())
    }

    async fn attempt(&mut self, scan: Scan) -> Result<Attempt<Pick>, BrokerError> {
        let Self { receiver, pop, mode, .. } = *self;
        let is_behind = receiver.state.may_have_missed_settings(&pop.group);
        if is_behind {
            // The settings that this poll has seen may be outdated.
            self.resolved = None;
            if !Box::pin(receiver.state.await_exchange()).await {
                return Ok(self.stand_aside(BACKOFF_RECHECK_MS));
            }
        }
        if (scan.attempts == 0 || is_behind) && !self.refresh().await? {
            return Ok(Attempt::Closed);
        }
        let Some(resolved) = &self.resolved else {
            let until_ms = receiver.state.now() + limits::NEW_TOPIC_INTERVAL_MS;
            return Ok(Attempt::pause(Wakeup::NewTopic, until_ms));
        };
        if receiver.state.drains.find(resolved.group.id, pop.client_id.as_deref()).is_some() {
            return Ok(self.stand_aside(DRAIN_RECHECK_MS));
        }
        // The poll that a lost worker has left behind would redeliver that worker's own jobs.
        if mode == Mode::Lease && receiver.state.workers.is_lost(pop.client_id.as_deref()) {
            return Ok(self.stand_aside(DRAIN_RECHECK_MS));
        }
        let mut lite_member = None;
        if pop.is_lite {
            let client = pop.client_id.as_deref().unwrap_or_default();
            lite_member = Some(receiver.join_lite_group(resolved, client)?);
            // New work may wake several of its readers, so the busier ones stand back once.
            self.has_yielded = !self.has_yielded && receiver.has_idler_reader(resolved, client);
            if self.has_yielded {
                return Ok(Attempt::pause(
                    self.wakeup(resolved, lite_member),
                    receiver.state.now() + YIELD_MS,
                ));
            }
        }
        let (mut pick, limit_ms) = self.admit_and_pick(resolved, scan)?;
        if mode == Mode::Lease {
            resolved.group_topic.asked_ms.store(receiver.state.date(), Ordering::Relaxed);
        }
        if !pick.batch.messages.is_empty() {
            resolved.group_topic.waiters.watchers.record_delivery(pop.watcher, pick.batch.rest);
        }
        if pop.invisible_ms < LONG_LEASE_MS
            && pop.client_id.is_some()
            && !pick.batch.messages.is_empty()
        {
            let (of, popped) = (&*resolved.group_topic, pick.batch.clone());
            let write = pick.wait_durable(resolved);
            Box::pin(receiver.settle.keep_leases_during(of, popped, write)).await?;
        } else {
            pick.wait_durable(resolved).await?;
        }
        let is_found = match mode {
            Mode::Lease => !pick.batch.messages.is_empty(),
            // Only a pop fetches a message, and finds out.
            Mode::Notify => pick.batch.available_level.is_some() || pick.away.is_some(),
        };
        if is_found {
            return Ok(Attempt::Found(pick));
        }
        if let Some(position) = pick.away {
            receiver.state.fetch_body(position).await?;
            return Ok(Attempt::Again);
        }
        if pick.batch.more || !pick.batch.dead.is_empty() {
            return Ok(Attempt::Again);
        }
        // The first attempt passes over all last retries, in search of another job.
        if pick.batch.is_left_to_others && scan.attempts == 0 {
            return Ok(Attempt::Again);
        }
        if pick.is_backing_off || pick.is_worker_full || pick.has_left_messages {
            return Ok(self.stand_aside(BACKOFF_RECHECK_MS));
        }
        if resolved.group_topic.health.has_streaks()
            && !pick.batch.is_group_limited
            && receiver.settle.refund_for(&resolved.group_topic, pop.client_id.as_deref(), pop.max)
        {
            return Ok(Attempt::Again);
        }
        if receiver.misses_other_brokers(pop) {
            return Ok(Attempt::Closed);
        }
        self.shortfall = pick.shortfall;
        Ok(Attempt::Wait(Wait {
            wakeup: self.wakeup(resolved, lite_member),
            why: pick.batch.blocked,
            until_ms: pick.next_deadline_ms,
            limit_ms,
        }))
    }
}

impl<'a> PopPoll<'a> {
    fn new(receiver: &'a Receiver, pop: &'a Pop, mode: Mode) -> Self {
        Self {
            receiver,
            pop,
            mode,
            resolved: None,
            has_yielded: false,
            shortfall: Shortfall::Nothing,
        }
    }

    /// Waits apart from the group's polls, whose wake-ups this one would use up.
    ///
    /// Sidecars of every release read the reason as one about this client, and not about the jobs.
    fn stand_aside(&self, recheck_ms: i64) -> Attempt<Pick> {
        Attempt::Wait(Wait {
            wakeup: Wakeup::NewTopic,
            why: Some(Blocked::NotReceiving),
            until_ms: Some(self.receiver.state.now() + recheck_ms),
            limit_ms: None,
        })
    }

    /// Resolves the names with today's settings. Returns `false` if group or topic was replaced.
    async fn refresh(&mut self) -> Result<bool, BrokerError> {
        let Self { receiver, pop, mode, .. } = *self;
        let Some(old) = &self.resolved else {
            self.resolved = match receiver.resolve(pop).await {
                Ok(resolved) => Some(resolved),
                Err(BrokerError::TopicNotFound(_)) if receiver.may_await_topic(pop)? => {
                    receiver.note_unserved_member(pop);
                    None
                }
                Err(error) => return Err(error),
            };
            if let (Some(resolved), Mode::Lease) = (&self.resolved, mode) {
                receiver.note_subscription(pop, resolved);
                receiver.note_filter(pop, resolved)?;
            }
            return Ok(true);
        };
        // Resolving would create a deleted group again. A lite poll ends empty with its topic too.
        if receiver.state.catalog.group(&pop.group).is_none()
            || (pop.is_lite && old.open_ledger().is_err())
        {
            return Ok(false);
        }
        let fresh = receiver.resolve(pop).await?;
        let is_same = Arc::ptr_eq(&fresh.group_topic, &old.group_topic);
        self.resolved = Some(fresh);
        Ok(is_same)
    }

    /// Picks within the group's limits. If one keeps messages back, also returns when to try again.
    fn admit_and_pick(
        &self,
        resolved: &ResolvedPop,
        scan: Scan,
    ) -> Result<(Pick, Option<i64>), BrokerError> {
        let Self { receiver, pop, mode, .. } = *self;
        let cluster = pop.cluster.as_deref();
        if let Some(counted_ms) = cluster.and_then(|cluster| cluster.counted_ms)
            && receiver.state.steady_ms().saturating_sub(counted_ms) > COUNT_VALID_MS
        {
            return Err(BrokerError::PollingTimeout);
        }
        let claimed = cluster.map_or(0, |cluster| cluster.usage.claimed);
        let mut facts = Facts { claimed, ..receiver.facts(&resolved.group, &resolved.topic) };
        if let Some(spared) = receiver.state.workers.spared_by(pop.client_id.as_deref()) {
            receiver.spare(&resolved.group_topic, spared, &mut facts);
        }
        let priority_factor = facts.limits.priority_factor.unwrap_or(100);
        let mut demand = Demand {
            mode,
            client: pop.client_id.as_deref(),
            max: receiver.messages_max(pop),
            bytes_max: receiver.state.payload_bytes_max().min(limits::POP_MAX_BYTES),
            terms: pop.terms(),
            precedence: Precedence {
                priority_factor: has_levels(&resolved.topic).then_some(priority_factor),
                levels: cluster.and_then(|cluster| cluster.levels),
                is_hurried: scan.is_hurried,
                new_first: cluster.and_then(|cluster| cluster.new_first),
            },
            has_waited: scan.has_waited,
            slot_epoch: pop.slot_epoch,
            reads_all_lite: false,
            // A poll on a single queue has no timer for the others.
            arms_timer: !self.is_observer() && pop.single_queue().is_none(),
        };
        let of = &*resolved.group_topic;
        let has_streaks = of.health.has_streaks();
        let backoff = if has_streaks { receiver.state.backoff(of, demand.client) } else { None };
        let restriction = backoff.as_ref().map(|(backoff, _trial)| *backoff);
        if let Some(backoff) = restriction {
            restrict(backoff, scan, &mut facts, &mut demand);
        }
        let limiter = OnceCell::new();
        let mut usage = LockedUsage::new(receiver, resolved, &facts, cluster, &limiter);
        let mut allowance = admit(facts, &mut usage);
        if mode == Mode::Lease {
            usage.give_way(&mut allowance, demand.max);
        }
        if matches!(restriction, Some(Backoff::FirstAttempts | Backoff::Trial { .. })) {
            // The older jobs of other brokers may be retries, which this worker would not get.
            allowance.before = Cutoff::default();
        }
        let mut pick = receiver.pick(resolved, &demand, &allowance)?;
        if cluster.is_some() && pick.batch.is_group_limited {
            pick.shortfall = allowance.shortfall();
        }
        if let Some(backoff) = restriction {
            pick.is_backing_off = matches!(backoff, Backoff::Wait | Backoff::FirstAttempts)
                || pick.batch.is_left_to_others;
        }
        if has_streaks {
            receiver.state.record_pick(of, demand.client, restriction, &pick.batch);
        }
        // Its view of the throttles would make the charge copy them.
        drop(allowance);
        let limit_ms = usage.charge(&mut pick);
        Ok((pick, limit_ms))
    }

    /// A lite group has a notification for each member, which one ack must not all wake.
    fn is_observer(&self) -> bool {
        self.mode == Mode::Notify && !self.pop.is_lite
    }

    /// Returns the load by which this poll is ranked, if it has one. No ledger may be locked.
    fn load(&self, resolved: &ResolvedPop) -> Option<Load> {
        let (state, pop) = (&self.receiver.state, self.pop);
        let is_scaled = || !pop.is_lite && state.pools.is_scaled(resolved.group.id);
        if let Some(leases) = pop.client_leases {
            // Only a stated number of slots has an epoch. A guessed one may be a buffer.
            let has_thread = pop.slot_epoch.is_some() && pop.client_slots > Some(leases);
            return Some(Load { leases, fills_up: has_thread && is_scaled() });
        }
        // A session asks only for jobs that it can begin, so no sidecar counts its leases.
        let is_session = |id: &str| WorkerKind::of(id) == WorkerKind::Session;
        let client = pop.client_id.as_deref().filter(|id| is_session(id) && is_scaled())?;
        let (holder, now_ms) = (state.holders.find(Some(client)), state.now());
        let mut ledger = resolved.group_topic.open_ledger()?;
        let leases = ledger.of_holder(holder).filter(|(.., lease)| lease.is_leased(now_ms)).count();
        Some(Load { leases, fills_up: true })
    }

    fn wakeup(&self, resolved: &ResolvedPop, lite_member: Option<Arc<Notify>>) -> Wakeup {
        let state = &self.receiver.state;
        let queue = self.pop.single_queue();
        let role = match self.load(resolved) {
            _ if self.is_observer() => WaitRole::Observer,
            // A poll that suspects keep from new messages would stay first in line.
            Some(load) if queue.is_none() && !state.suspects.has(resolved.group.id) => {
                WaitRole::Ranked { holder: state.holders.find(self.pop.client_id.as_deref()), load }
            }
            _ => WaitRole::Oldest { queue },
        };
        let group_topic = Arc::clone(&resolved.group_topic);
        Wakeup::Group(GroupWakeup { group_topic, role, lite_member })
    }
}

/// Limits the receive of a failing worker. A repeated receive still gets its lost messages.
#[cold]
fn restrict(backoff: Backoff, scan: Scan, facts: &mut Facts, demand: &mut Demand<'_>) {
    demand.arms_timer = false;
    facts.left_retries = Some(backoff.left_retries(scan.attempts == 0));
    match backoff {
        Backoff::Caution | Backoff::FirstAttempts => {}
        Backoff::Wait => facts.closed = Some(Blocked::FailingWorker),
        Backoff::Trial { .. } => {
            demand.max = 1;
            // A new job is the fairer test, and has the most attempts left.
            demand.precedence.new_first = Some(true);
        }
    }
}
