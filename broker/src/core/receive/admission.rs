//! Gathers the facts for the ledger's [admission](crate::core::ledger::admit), under their locks.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::internal::turns::LeaseCount;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_protocol::topic::perm;
use waybill_schedule::RateLimit;
use waybill_store::Admit;

use super::Receiver;
use super::cluster::ClusterView;
use super::limits::Limiter;
use super::limits::memory::LimitMemory;
use super::pick::Pick;
use crate::core::ledger::{Allowance, Facts, GroupUsage, RateView};
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::core::state::lite::is_bound;
use crate::core::state::queues::queues;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// The interval at which one poll at a limit looks for leases that ended without a request.
const RECHECK_MS: i64 = 250;
/// The same while keys have a rate. It is within their burst, so no credit is lost.
const KEY_RATE_RECHECK_MS: i64 = 80;

/// The setting that forbids reading. Pops and pulls each have their own text for it.
#[derive(Clone, Copy)]
pub(super) enum ReadBan {
    Broker,
    Topic,
    Group,
}

impl ReadBan {
    pub(super) fn reason(self) -> Blocked {
        match self {
            Self::Broker | Self::Topic => Blocked::NotReadable,
            Self::Group => Blocked::Paused,
        }
    }
}

impl Receiver {
    /// Checks the broker's permission, and those of a group and a topic as far as they exist.
    pub(super) fn check_readable(
        &self,
        group: Option<&GroupInfo>,
        topic: Option<&TopicInfo>,
    ) -> Result<(), ReadBan> {
        if self.state.config.load().permission() & perm::READ == 0 {
            Err(ReadBan::Broker)
        } else if group.is_some_and(|group| !group.config.consume_enable) {
            Err(ReadBan::Group)
        } else if topic.is_some_and(|topic| self.is_closed(topic)) {
            Err(ReadBan::Topic)
        } else {
            Ok(())
        }
    }

    /// A queue that is moving away delivers nothing here, which keeps its order and ends the move.
    fn is_closed(&self, topic: &TopicInfo) -> bool {
        topic.config.perm & perm::READ == 0
            || self.state.other_home(&topic.config.topic_name).is_some()
    }

    /// Returns the facts about a group that may read a topic.
    pub(in crate::core) fn facts(&self, group: &GroupInfo, topic: &TopicInfo) -> Facts {
        let mut in_flight_max = self.in_flight_max();
        if is_bound(group, &topic.config.topic_name) {
            // Lite topics share one queue, which gets the limit of all.
            in_flight_max = in_flight_max.saturating_mul(queues(topic) as usize);
        }
        let limits = GroupLimits::of(&group.config.attributes);
        Facts {
            limits,
            closed: None,
            claimed: 0,
            in_flight_max,
            // A job that waits for its children is snoozed, and must not keep them from beginning.
            counts_released: self.state.config.load().threshold_counts_retries
                && !is_queue_group(&group.config.attributes),
            retry_backlog: self.state.retry_backlog(),
            max_attempts: max_attempts(group),
            may_dead_letter: self.state.store.admit(Admit::Append).is_ok(),
            spared: None,
            left_retries: None,
            held: if limits.is_fair { group.held_keys.clone() } else { None },
        }
    }

    /// Returns the limit on a group's live leases in one queue.
    pub(in crate::core) fn in_flight_max(&self) -> usize {
        match self.state.config.load().pop_inflight_message_threshold {
            0 => usize::MAX,
            limit => limit,
        }
    }
}

/// A group's usage for one attempt. The first question locks the group's limits until the end.
///
/// No ledger may be locked during a question.
pub(super) struct LockedUsage<'a> {
    receiver: &'a Receiver,
    resolved: &'a ResolvedPop,
    limits: GroupLimits,
    cluster: Option<&'a ClusterView>,
    /// Counted before the live leases, or one that goes back in between would be missed.
    reserved: LeaseCount,
    /// Outlives this struct, so that the lock can borrow from it.
    limiter: &'a OnceCell<Arc<Limiter>>,
    lock: Option<LimitLock<'a>>,
}

struct LimitLock<'a> {
    limiter: &'a Limiter,
    memory: MutexGuard<'a, LimitMemory>,
    topics: Arc<[Arc<GroupTopic>]>,
    had_waiters: bool,
    /// The rate whose credit was asked for.
    rate: Option<RateLimit>,
}

impl<'a> LockedUsage<'a> {
    pub(super) fn new(
        receiver: &'a Receiver,
        resolved: &'a ResolvedPop,
        facts: &Facts,
        cluster: Option<&'a ClusterView>,
        limiter: &'a OnceCell<Arc<Limiter>>,
    ) -> Self {
        let limits = facts.limits;
        let reserved = facts
            .spared
            .as_ref()
            .map(|it| receiver.ended_leases(resolved.group.id, &limits, Some(&**it)).reserved)
            .unwrap_or_default();
        Self { receiver, resolved, limits, cluster, reserved, limiter, lock: None }
    }

    fn lock(&mut self) -> &mut LimitLock<'a> {
        self.lock.get_or_insert_with(|| {
            let group = self.resolved.group.id;
            let limiter = self.limiter.get_or_init(|| self.receiver.limiter(group));
            let mut memory = limiter.memory.lock();
            if let Some(cluster) = self.cluster {
                memory.learn_rates(self.receiver.state.now(), &cluster.rates, &self.limits);
            }
            // Set before the count, so that a lease that ends right after it wakes the poll.
            let had_waiters = limiter.waiters.has_waiters.swap(true, Ordering::SeqCst);
            let topics = self.receiver.topics_of(limiter, group, Some(&self.resolved.group_topic));
            LimitLock { limiter, memory, topics, had_waiters, rate: None }
        })
    }

    /// Keeps a pop of `max` messages from taking what other brokers and topics are owed.
    pub(super) fn give_way(&mut self, allowance: &mut Allowance, max: usize) {
        let mut others = 0;
        if let Some(cluster) = self.cluster {
            allowance.before.clone_from(&cluster.before);
            allowance.usage.close(cluster.usage.blocked_keys());
            others = cluster.other_topics.len();
        }
        let Some(LimitLock { memory, topics, .. }) = &mut self.lock else { return };
        others += topics.len().saturating_sub(1);
        if others > 0 && allowance.is_scarce(max + others) {
            self.receiver.reserve_for_other_topics(
                self.resolved,
                topics,
                memory,
                self.cluster,
                allowance,
            );
        }
    }

    /// Charges a pick to the limits. If one keeps messages back, returns the time to try again.
    pub(super) fn charge(self, pick: &mut Pick) -> Option<i64> {
        let batch = &pick.batch;
        let state = &self.receiver.state;
        let mut credit_ms = None;
        if let Some(mut lock) = self.lock {
            if let Some(rate) = lock.rate {
                let delivered = u32::try_from(batch.messages.len()).unwrap_or(u32::MAX);
                lock.memory.throttle.charge(state.now(), rate, delivered);
                credit_ms = Some(lock.memory.throttle.next_ms()).filter(|at| *at > state.now());
            }
            if self.limits.is_paced() {
                if !batch.messages.is_empty()
                    && self.cluster.is_none_or(|it| it.counted_ms.is_none())
                {
                    self.receiver.warn_of_split_rate(&self.resolved.group, &mut lock.memory);
                }
                let rows =
                    lock.memory.charge(state.now(), self.resolved.group.id, &self.limits, batch);
                pick.rates_commit = state.submit_if_changed(rows);
                let slow_ms = lock.memory.rates.group_credit_ms();
                if slow_ms > state.now() {
                    credit_ms = Some(slow_ms);
                }
            }
            let topic = &self.resolved.topic.config.topic_name;
            if !batch.messages.is_empty() {
                lock.memory.topic_order.record_delivery(topic);
                if self.cluster.is_none() {
                    // Without turns, this broker has the limits to itself.
                    lock.limiter.waiters.counts.lock().brokers.clear();
                }
            } else if batch.available_level.is_some() || batch.is_group_limited {
                lock.memory.topic_order.record_demand(state.now(), topic);
            }
            let waits_for_leases = batch.is_group_limited && credit_ms.is_none();
            if !waits_for_leases && !lock.had_waiters {
                lock.limiter.waiters.has_waiters.store(false, Ordering::SeqCst);
            }
        }
        let recheck_ms =
            if self.limits.key_rate.is_some() { KEY_RATE_RECHECK_MS } else { RECHECK_MS };
        batch.is_group_limited.then(|| credit_ms.unwrap_or(state.now() + recheck_ms))
    }
}

impl GroupUsage for LockedUsage<'_> {
    fn leases(&mut self) -> u32 {
        let here = self.receiver.state.leases_of(&self.lock().topics);
        here.saturating_add(self.reserved.leases)
            .saturating_add(self.cluster.map_or(0, |cluster| cluster.usage.leases))
    }

    fn rate_credit(&mut self, per_s: u32) -> u32 {
        let state = &self.receiver.state;
        let lock = self.lock();
        let rate = *lock.rate.insert(RateLimit::per_second(per_s));
        lock.memory.throttle.credit(state.now(), rate)
    }

    fn rates(&mut self) -> RateView {
        let state = &self.receiver.state;
        self.lock().memory.rates.view(state.now())
    }

    fn key_leases(&mut self) -> BTreeMap<u64, u32> {
        let own = self.resolved.topic.id;
        let mut sums = self.receiver.state.key_leases_of(&self.lock().topics, Some(own));
        self.reserved.add_keys_to(&mut sums);
        for (key, usage) in self.cluster.iter().flat_map(|cluster| &cluster.usage.keys) {
            let sum = sums.entry(*key).or_default();
            *sum = sum.saturating_add(usage.leases);
        }
        sums
    }
}
