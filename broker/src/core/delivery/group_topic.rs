//! The state of one consumer group on one topic, which all features share.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::ledger::Ledger;
use super::subscriptions::Subscriptions;
use super::waiters::Waiters;
use crate::rows::group::GroupInfo;

/// A ledger, unless its topic or group was deleted: then nothing may be written for it any more.
#[derive(Debug)]
pub(in crate::core) struct LedgerSlot {
    pub(in crate::core) ledger: Ledger,
    pub(in crate::core) closed: bool,
}

/// One consumer group on one topic: its leases and the polls that wait.
///
/// Order of locks: ledgers (by group and topic, if several), then the catalog's writer, then what was redriven, then the counters of
/// queues (by topic and queue, if several).
#[derive(Debug)]
pub(crate) struct GroupTopic {
    pub(in crate::core) group: u32,
    pub(in crate::core) topic: u32,
    pub(in crate::core) group_name: String,
    /// Deliveries that a message gets.
    pub(in crate::core) max_attempts: AtomicU32,
    pub(in crate::core) ledger: Mutex<LedgerSlot>,
    pub(in crate::core) waiters: Arc<Waiters>,
    /// The earliest lease deadline for which a waiting poll has set its timer, milliseconds since 1970.
    pub(in crate::core) armed_ms: AtomicI64,
    /// When it was last logged that the in-flight limit is full.
    pub(in crate::core) limit_logged_ms: AtomicI64,
    /// The filters that members of the group use on the topic.
    pub(in crate::core) filters: Subscriptions,
    /// The topics that members of the group subscribe to; one for the group.
    pub(in crate::core) topics: Arc<Subscriptions>,
}

impl GroupTopic {
    pub(in crate::core) fn new(
        group: &GroupInfo,
        topic: u32,
        ledger: Ledger,
        topics: Arc<Subscriptions>,
    ) -> Self {
        let slot = LedgerSlot { ledger, closed: false };
        Self {
            group: group.id,
            topic,
            group_name: group.config.group_name.clone(),
            max_attempts: AtomicU32::new(max_attempts(group)),
            ledger: Mutex::new(slot),
            waiters: Arc::default(),
            armed_ms: AtomicI64::new(i64::MAX),
            limit_logged_ms: AtomicI64::new(i64::MIN),
            filters: Subscriptions::default(),
            topics,
        }
    }

    /// The ledger; `None` if its topic or group is gone.
    pub(in crate::core) fn open_ledger(&self) -> Option<MappedMutexGuard<'_, Ledger>> {
        MutexGuard::try_map(self.ledger.lock(), |slot| (!slot.closed).then_some(&mut slot.ledger))
            .ok()
    }

    /// The group's settings say how many deliveries a message gets.
    pub(in crate::core) fn set_attempts(&self, group: &GroupInfo) {
        self.max_attempts.store(max_attempts(group), Ordering::Relaxed);
    }

    /// The filters that members use, if they differ: what one of them does not want is done for the group.
    pub(in crate::core) fn differing_filters(&self, now_ms: i64) -> Vec<String> {
        self.filters.differing(now_ms)
    }
}

/// Deliveries that a message gets in a group.
pub(in crate::core) fn max_attempts(group: &GroupInfo) -> u32 {
    u32::try_from(group.config.retry_max_times).unwrap_or(0).saturating_add(1)
}

/// Locks several ledgers; they are in the order of group and topic, which is the order everywhere.
pub(in crate::core) fn lock_all(
    group_topics: &[Arc<GroupTopic>],
) -> Vec<MutexGuard<'_, LedgerSlot>> {
    debug_assert!(
        group_topics.is_sorted_by_key(|group_topic| (group_topic.group, group_topic.topic))
    );
    group_topics.iter().map(|group_topic| group_topic.ledger.lock()).collect()
}
