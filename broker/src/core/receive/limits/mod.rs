//! The state behind a group's limits. The ledger's admission has the rules.
//!
//! - `turnstile`, `turns`: the order of pops on different brokers
//! - `peers`: the leases and turns on other brokers (pure)
//! - `memory`: all of one group under one lock, and its rows
//! - `epochs`: slots across sidecars

mod epochs;
pub(super) mod memory;
mod peers;
mod turns;
mod turnstile;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use waybill_protocol::internal::turns::FinishedJobs;
use waybill_protocol::remoting::turns::GroupLimits;

use super::Receiver;
use crate::core::ledger::RateView;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::limit_waiters::LimitedGroup;
use crate::rows::limits::PeerRow;
use epochs::SlotEpochs;
use memory::LimitMemory;
use turns::PopQueue;

/// The keys whose leases count on other brokers.
pub(super) const REPORTED_KEYS_MAX: usize = 4_096;

/// The groups that have limits or fair shares.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    groups: Mutex<HashMap<u32, Arc<Limiter>>>,
    pub(crate) epochs: SlotEpochs,
}

#[derive(Debug)]
pub(super) struct Limiter {
    /// Locked from the count of the leases until the new ones exist.
    pub(super) memory: Mutex<LimitMemory>,
    pub(super) waiters: Arc<LimitedGroup>,
    pub(super) turns: PopQueue,
}

impl Limits {
    fn find(&self, group: u32) -> Option<Arc<Limiter>> {
        self.groups.lock().get(&group).cloned()
    }

    fn all(&self) -> Vec<(u32, Arc<Limiter>)> {
        self.groups.lock().iter().map(|(group, it)| (*group, Arc::clone(it))).collect()
    }
}

impl Receiver {
    pub(super) fn rate_view(&self, group: u32) -> RateView {
        let limiter = self.limits.find(group);
        limiter.map(|it| it.memory.lock().rates.view(self.state.now())).unwrap_or_default()
    }

    /// Returns a group's leases on the brokers that do not answer, while they count.
    pub(super) fn silent_leases(&self, group: u32) -> Vec<PeerRow> {
        let limiter = self.limits.find(group);
        limiter.map(|it| it.memory.lock().peers.silent_rows(self.state.now())).unwrap_or_default()
    }

    /// Frees the places of jobs that have ended while their broker does not answer.
    pub(crate) fn note_finished(&self, group: &str, finished: &FinishedJobs) {
        let Some(group) = self.state.catalog.group(group) else { return };
        if GroupLimits::of(&group.config.attributes).has_limit() {
            self.limiter(group.id).memory.lock().peers.note_finished(finished);
        }
    }

    /// Returns whether a group's rate allows a delivery now, here and in the turns given here.
    pub(super) fn has_rate_credit(&self, group: u32) -> bool {
        let Some(limiter) = self.limits.find(group) else { return true };
        let credit_ms = limiter.memory.lock().throttle.next_ms();
        credit_ms.max(limiter.turns.credit_ms()) <= self.state.now()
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
                memory: Mutex::new(LimitMemory::new(self.state.now())),
                waiters: self.state.limit_waiters.add(group),
                turns: PopQueue::new(self.state.now()),
            })
        }))
    }

    /// Lets waiting polls see a group's new settings. A deleted group has the default ones.
    pub(in crate::core) fn limits_changed(&self, group: u32, limits: GroupLimits) {
        let limiter = self.limits.find(group);
        if let Some(limiter) = &limiter {
            limiter.memory.lock().trim(self.state.now(), limits);
            if !limits.has_limit() {
                self.delete_limit_rows(group);
            }
        }
        if !limits.has_limit() && !limits.is_fair {
            let mut groups = self.limits.groups.lock();
            groups.remove(&group);
            self.state.limit_waiters.remove(group);
        }
        if let Some(limiter) = limiter {
            limiter.turns.wake();
            limiter.waiters.changed.notify_waiters();
        }
        for group_topic in self.state.group_topics_of(group) {
            group_topic.waiters.wake_each_queue();
        }
    }
}
