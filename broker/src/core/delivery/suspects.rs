//! Suspects, over all topics of a group: a client that holds a message whose holder died may hold only few others, whatever topic they are of.
//!
//! Each ledger keeps company small for itself ([`super::ledger`]). While a group has suspects, a poll also looks at what its client holds of
//! the group's other topics; otherwise that costs a look at one number.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::group_topic::GroupTopic;
use super::ledger::HolderLoad;
use crate::core::Core;

/// Groups that may have suspects.
#[derive(Debug, Default)]
pub(in crate::core) struct Suspects {
    groups: Mutex<HashSet<u32>>,
    count: AtomicUsize,
}

impl Suspects {
    /// Whether the group may have suspects.
    pub(in crate::core) fn has(&self, group: u32) -> bool {
        self.count.load(Ordering::Relaxed) > 0 && self.groups.lock().contains(&group)
    }

    /// A holder died. The caller holds no ledger's lock.
    pub(in crate::core) fn add(&self, group: u32) {
        let mut groups = self.groups.lock();
        groups.insert(group);
        self.count.store(groups.len(), Ordering::Relaxed);
    }
}

impl Core {
    /// What a client holds of the group's other topics, and how many messages it may hold because of them.
    pub(in crate::core) fn load_elsewhere(
        &self,
        group_topic: &GroupTopic,
        client: Option<&str>,
    ) -> HolderLoad {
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
        // A holder may have died since; who adds the group then waits for this lock.
        let has_suspects = |group_topic: &GroupTopic| {
            group_topic.open_ledger().is_some_and(|ledger| ledger.has_suspects())
        };
        if !self.group_topics_of(group).iter().any(|group_topic| has_suspects(group_topic)) {
            groups.remove(&group);
            self.suspects.count.store(groups.len(), Ordering::Relaxed);
        }
    }

    /// A client has fewer messages than before. Which poll may take more now depends on who waits, so all of the group look again.
    pub(in crate::core) fn wake_group(&self, group: u32) {
        self.group_topics_of(group).iter().for_each(|group_topic| group_topic.waiters.wake_all());
    }
}
