//! The state behind a group's limits. The ledger's admission has the rules.
//!
//! - `bucket`: the rate (pure)
//! - `turnstile`, `turns`: the order of pops on different brokers
//! - `epochs`: slots across sidecars

pub(super) mod bucket;
mod epochs;
mod turns;
mod turnstile;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use waybill_protocol::remoting::GroupLimits;

use super::Receiver;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::limit_waiters::LimitedGroup;
use bucket::Bucket;
use epochs::SlotEpochs;
use turns::PopQueue;

/// The groups that have limits or fair shares.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    groups: Mutex<HashMap<u32, Arc<Limiter>>>,
    pub(crate) epochs: SlotEpochs,
}

#[derive(Debug)]
pub(super) struct Limiter {
    /// Locked from the count of the leases until the new ones exist.
    pub(super) bucket: Mutex<Bucket>,
    pub(super) waiters: Arc<LimitedGroup>,
    pub(super) turns: PopQueue,
}

impl Receiver {
    /// Counts the messages that a group's consumers are working on.
    pub(super) fn leases_of(&self, topics: &[Arc<GroupTopic>]) -> u32 {
        let counts =
            topics.iter().filter_map(|it| Some(it.open_ledger()?.leases(self.state.now())));
        u32::try_from(counts.sum::<usize>()).unwrap_or(u32::MAX)
    }

    /// Counts the leases of each fairness key, on all topics but one.
    pub(super) fn key_leases_of(
        &self,
        topics: &[Arc<GroupTopic>],
        except: Option<u32>,
    ) -> BTreeMap<u64, u32> {
        let mut sums = BTreeMap::new();
        for group_topic in topics.iter().filter(|group_topic| Some(group_topic.topic) != except) {
            if let Some(mut ledger) = group_topic.open_ledger() {
                ledger.add_key_leases(self.state.now(), &mut sums);
            }
        }
        sums
    }

    /// Returns whether a group's rate allows a delivery now, here and in the turns given here.
    pub(super) fn has_rate_credit(&self, group: u32, per_s: u32) -> bool {
        let Some(limiter) = self.limits.groups.lock().get(&group).cloned() else { return true };
        let credit_ms = limiter.bucket.lock().next_ms(per_s);
        credit_ms.max(limiter.turns.credit_ms(per_s)) <= self.state.now()
    }

    /// Returns a group's topics. Only a pop on a topic gives it leases, so they suffice.
    pub(super) fn topics_of(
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

    pub(super) fn limiter(&self, group: u32) -> Arc<Limiter> {
        let mut groups = self.limits.groups.lock();
        Arc::clone(groups.entry(group).or_insert_with(|| {
            Arc::new(Limiter {
                bucket: Mutex::new(Bucket::new(self.state.now())),
                waiters: self.state.limit_waiters.add(group),
                turns: PopQueue::new(self.state.now()),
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
