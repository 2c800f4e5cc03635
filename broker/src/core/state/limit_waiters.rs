//! Lets the end of a lease wake the polls that a group's limits keep waiting.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::State;
use super::group_topic::GroupTopic;
use super::readmission::TurnCounts;

/// The polls of one group with limits or fair shares.
#[derive(Debug, Default)]
pub(in crate::core) struct LimitedGroup {
    /// The group's topics, as of the latest pop on a new one.
    pub(in crate::core) topics: Mutex<Arc<[Arc<GroupTopic>]>>,
    /// Whether the end of a lease could let a poll go on.
    pub(in crate::core) has_waiters: AtomicBool,
    /// Wakes the request that watches the leases of a full group.
    pub(in crate::core) changed: Notify,
    /// Locked before any ledger while leases go back or are counted, so that none counts twice.
    pub(in crate::core) counts: Mutex<TurnCounts>,
}

/// All such groups. Without any, an ack pays one atomic load.
#[derive(Debug, Default)]
pub(in crate::core) struct LimitWaiters {
    count: AtomicUsize,
    groups: Mutex<HashMap<u32, Arc<LimitedGroup>>>,
}

impl LimitWaiters {
    pub(in crate::core) fn add(&self, group: u32) -> Arc<LimitedGroup> {
        let mut groups = self.groups.lock();
        let limited = Arc::clone(groups.entry(group).or_default());
        self.count.store(groups.len(), Ordering::SeqCst);
        limited
    }

    pub(in crate::core) fn find(&self, group: u32) -> Option<Arc<LimitedGroup>> {
        self.groups.lock().get(&group).cloned()
    }

    pub(in crate::core) fn remove(&self, group: u32) {
        let mut groups = self.groups.lock();
        groups.remove(&group);
        self.count.store(groups.len(), Ordering::SeqCst);
    }

    /// Wakes the polls that a limit on leases keeps waiting. No ledger may be locked.
    #[inline]
    pub(in crate::core) fn lease_ended(&self, group: u32) {
        if self.count.load(Ordering::Relaxed) > 0 {
            self.wake(group);
        }
    }

    fn wake(&self, group: u32) {
        let Some(limited) = self.find(group) else { return };
        limited.changed.notify_waiters();
        if limited.has_waiters.swap(false, Ordering::SeqCst) {
            let topics = Arc::clone(&limited.topics.lock());
            for group_topic in topics.iter() {
                group_topic.waiters.wake_each_queue();
            }
        }
    }
}

impl State {
    /// Counts the messages that a group's consumers are working on.
    pub(in crate::core) fn leases_of(&self, topics: &[Arc<GroupTopic>]) -> u32 {
        let counts = topics.iter().filter_map(|it| Some(it.open_ledger()?.leases(self.now())));
        u32::try_from(counts.sum::<usize>()).unwrap_or(u32::MAX)
    }
}
