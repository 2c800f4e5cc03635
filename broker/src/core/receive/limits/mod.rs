//! The limits of a consumer group: leases at once, and deliveries per second.
//!
//! Every pop passes [`Receiver::within_limits`], which sees this broker and what the pop's sidecar
//! says about the others.
//!
//! - `bucket`: the rate (pure)
//! - `turnstile`, `turns`: the order of pops on different brokers
//! - `load`: this broker's part of the sums, and its fairness keys
//! - `epochs`: slots across sidecars

mod bucket;
mod epochs;
mod load;
mod turns;
mod turnstile;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use waybill_protocol::remoting::{Elsewhere, GroupLimits};

use super::Receiver;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::limit_waiters::LimitedGroup;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use bucket::Bucket;
use epochs::SlotEpochs;
use turns::Turns;

pub(in crate::core) use load::fairness;

/// The interval at which one poll at a limit looks for leases that ended without a request.
const RECHECK_MS: i64 = 250;

/// The groups that have limits or fair shares.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    groups: Mutex<HashMap<u32, Arc<Limiter>>>,
    pub(crate) epochs: SlotEpochs,
}

#[derive(Debug)]
struct Limiter {
    /// Locked from the count of the leases until the new ones exist.
    bucket: Mutex<Bucket>,
    waiters: Arc<LimitedGroup>,
    turns: Turns,
}

/// The reader of a pop, and what its sidecar knows.
#[derive(Clone, Copy)]
pub(in crate::core) struct Demand<'a> {
    pub(in crate::core) group: &'a GroupInfo,
    /// The ledger that the pop reads, if it reads one.
    pub(in crate::core) group_topic: Option<&'a Arc<GroupTopic>>,
    pub(in crate::core) limits: GroupLimits,
    pub(in crate::core) elsewhere: Option<&'a Elsewhere>,
}

/// The part of a pop that the limits allow.
#[derive(Default)]
pub(in crate::core) struct Allowance {
    /// The most new leases.
    pub(in crate::core) messages: usize,
    /// The leases of each fairness key outside the pop's ledger.
    pub(in crate::core) key_leases: BTreeMap<u64, u32>,
}

/// The use that a pop has made of its allowance.
#[derive(Clone, Copy)]
pub(in crate::core) struct Usage {
    pub(in crate::core) delivered: usize,
    /// Whether further messages are available.
    pub(in crate::core) has_more: bool,
    /// Whether messages wait because their fairness keys are at their limit.
    pub(in crate::core) is_key_limited: bool,
}

impl Receiver {
    /// Lets `lease` deliver as much as the group's limits allow. No ledger may be locked.
    ///
    /// If a limit keeps messages back, this also returns the time at which to try again.
    #[inline]
    pub(in crate::core) fn within_limits<R>(
        &self,
        demand: Demand<'_>,
        lease: impl FnOnce(&Allowance) -> Result<(R, Usage), BrokerError>,
    ) -> Result<(R, Option<i64>), BrokerError> {
        let GroupLimits { max_rate, is_fair, .. } = demand.limits;
        let limiter = (demand.limits.has_limit() || is_fair).then(|| self.limiter(demand.group.id));
        let mut gate = limiter.as_ref().map(|limiter| {
            let bucket = limiter.bucket.lock();
            // Set before the count, so that a lease that ends right after it wakes the poll.
            (limiter, bucket, limiter.waiters.has_waiters.swap(true, Ordering::SeqCst))
        });
        let allowance = match &mut gate {
            Some((limiter, bucket, _)) => self.allowance(demand, limiter, bucket),
            None => Allowance { messages: usize::MAX, ..Allowance::default() },
        };
        let (result, usage) = lease(&allowance)?;
        let Some((limiter, mut bucket, had_waiters)) = gate else { return Ok((result, None)) };
        let now = self.state.now();
        if max_rate.is_some() {
            bucket.take(u32::try_from(usage.delivered).unwrap_or(u32::MAX));
        }
        let is_spent = usage.has_more && usage.delivered >= allowance.messages;
        let next_ms = max_rate.map(|rate| bucket.next_ms(rate)).filter(|at| is_spent && *at > now);
        let waits_for_leases = next_ms.is_none() && (is_spent || usage.is_key_limited);
        if !waits_for_leases && !had_waiters {
            limiter.waiters.has_waiters.store(false, Ordering::SeqCst);
        }
        Ok((result, next_ms.or(waits_for_leases.then_some(now + RECHECK_MS))))
    }

    fn allowance(&self, demand: Demand<'_>, limiter: &Limiter, bucket: &mut Bucket) -> Allowance {
        let Demand { group, group_topic, limits, elsewhere } = demand;
        let topics = self.topics_of(limiter, group.id, group_topic);
        let mut messages = u32::MAX;
        if let Some(max) = limits.max_leases {
            let others = elsewhere.map_or(0, |it| it.leases.saturating_add(it.claimed));
            messages = max.saturating_sub(others).saturating_sub(self.leases_of(&topics));
        }
        if let Some(rate) = limits.max_rate {
            messages = messages.min(bucket.available(self.state.now(), rate));
        }
        let mut key_leases = BTreeMap::new();
        if limits.is_fair {
            key_leases.extend(elsewhere.iter().flat_map(|it| it.key_leases.iter().copied()));
            let is_other =
                |it: &&Arc<GroupTopic>| group_topic.is_none_or(|own| own.topic != it.topic);
            self.add_key_leases(topics.iter().filter(is_other), &mut key_leases);
        }
        Allowance { messages: messages as usize, key_leases }
    }

    /// Counts the messages that a group's consumers are working on.
    fn leases_of(&self, topics: &[Arc<GroupTopic>]) -> u32 {
        let counts =
            topics.iter().filter_map(|it| Some(it.open_ledger()?.leases(self.state.now())));
        u32::try_from(counts.sum::<usize>()).unwrap_or(u32::MAX)
    }

    fn add_key_leases<'a>(
        &self,
        topics: impl Iterator<Item = &'a Arc<GroupTopic>>,
        sums: &mut BTreeMap<u64, u32>,
    ) {
        for mut ledger in topics.filter_map(|group_topic| group_topic.open_ledger()) {
            ledger.add_key_leases(self.state.now(), sums);
        }
    }

    /// Returns a group's topics. Only a pop on a topic gives it leases, so they suffice.
    fn topics_of(
        &self,
        limiter: &Limiter,
        group: u32,
        own: Option<&Arc<GroupTopic>>,
    ) -> Arc<[Arc<GroupTopic>]> {
        let mut topics = limiter.waiters.topics.lock();
        if own.is_none_or(|own| !topics.iter().any(|known| Arc::ptr_eq(known, own))) {
            *topics = self.state.group_topics_of(group).into();
        }
        Arc::clone(&topics)
    }

    fn limiter(&self, group: u32) -> Arc<Limiter> {
        let mut groups = self.limits.groups.lock();
        Arc::clone(groups.entry(group).or_insert_with(|| {
            Arc::new(Limiter {
                bucket: Mutex::new(Bucket::new(self.state.now())),
                waiters: self.state.limit_waiters.add(group),
                turns: Turns::new(self.state.now()),
            })
        }))
    }

    /// Lets waiting polls see a group's new settings. A deleted group has the default ones.
    pub(in crate::core) fn limits_changed(&self, group: u32, limits: GroupLimits) {
        if !limits.has_limit() && !limits.is_fair {
            let mut groups = self.limits.groups.lock();
            groups.remove(&group);
            self.state.limit_waiters.remove(group);
        }
        for group_topic in self.state.group_topics_of(group) {
            group_topic.waiters.wake_each_queue();
        }
    }
}
