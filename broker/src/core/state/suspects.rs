//! Isolates suspects, messages whose holder died, across all topics of a group.
//!
//! Each [ledger](crate::core::ledger) limits the load of a suspect's holder within its own topic.
//! While a group has suspects, a poll also counts the client's leases on the group's other topics.
//! `siblings` adds those in a worker's other queues.
//! Without suspects, the cost is one atomic load.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::State;
use super::group_topic::GroupTopic;
use super::siblings::SiblingLoads;
use crate::core::ledger::HolderLoad;

/// Groups that may have suspects.
#[derive(Debug, Default)]
pub(in crate::core) struct Suspects {
    groups: Mutex<HashSet<u32>>,
    count: AtomicUsize,
    /// The load of each disconnected holder before the first of its leases expired.
    pub(crate) last_loads: Mutex<HashMap<u32, u32>>,
    pub(in crate::core) siblings: SiblingLoads,
}

impl Suspects {
    /// Returns whether the group may have suspects.
    pub(in crate::core) fn has(&self, group: u32) -> bool {
        self.has_any() && self.groups.lock().contains(&group)
    }

    /// Returns whether any group may have suspects.
    pub(in crate::core) fn has_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Returns the groups that may have suspects.
    pub(super) fn groups(&self) -> HashSet<u32> {
        self.groups.lock().clone()
    }

    /// Records a holder's death in the group. The caller must not hold a ledger's lock.
    ///
    /// Returns whether the group had no suspects before.
    pub(in crate::core) fn add(&self, group: u32) -> bool {
        let mut groups = self.groups.lock();
        let is_first = groups.insert(group);
        self.count.store(groups.len(), Ordering::Relaxed);
        is_first
    }
}

impl State {
    /// Returns a client's load on the group's other topics, and in its worker's other queues.
    #[inline]
    pub(in crate::core) fn load_outside(
        &self,
        group_topic: &GroupTopic,
        client: Option<&str>,
    ) -> HolderLoad {
        if !self.suspects.has_any() {
            return HolderLoad::ANY;
        }
        let in_group = self.load_on_other_topics(group_topic, client);
        match client {
            Some(client) => in_group.and(self.load_in_other_queues(group_topic.group, client)),
            None => in_group,
        }
    }

    fn load_on_other_topics(&self, group_topic: &GroupTopic, client: Option<&str>) -> HolderLoad {
        let mut load = HolderLoad::ANY;
        if !self.suspects.has(group_topic.group) {
            return load;
        }
        let holder =
            client.and_then(|client| self.holders.numbers(&[client.into()]).into_iter().next());
        let mut suspects = false;
        for other in self.group_topics_of(group_topic.group) {
            let Some(ledger) = other.open_ledger() else { continue };
            suspects |= ledger.has_suspects();
            if let Some(holder) = holder
                && other.topic != group_topic.topic
            {
                let there =
                    ledger.load_of(self.now(), holder, other.max_attempts.load(Ordering::Relaxed));
                load = load.and(there);
            }
        }
        if !suspects {
            self.forget_suspects(group_topic.group);
        }
        load
    }

    fn forget_suspects(&self, group: u32) {
        let mut groups = self.suspects.groups.lock();
        // Check again, as a holder may have died since. A concurrent `add` waits for this lock.
        let has_suspects = |group_topic: &GroupTopic| {
            group_topic.open_ledger().is_some_and(|ledger| ledger.has_suspects())
        };
        if !self.group_topics_of(group).iter().any(|group_topic| has_suspects(group_topic)) {
            groups.remove(&group);
            self.suspects.count.store(groups.len(), Ordering::Relaxed);
            self.workers.lock().announce_to_all();
        }
    }

    /// Wakes all polls of a group after a client's load fell, since any of them may be that
    /// client's.
    pub(in crate::core) fn wake_group(&self, group: u32) {
        self.group_topics_of(group).iter().for_each(|group_topic| group_topic.waiters.wake_all());
    }
}
