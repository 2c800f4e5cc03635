//! The state of one consumer group on one topic, which all features share.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use waybill_protocol::expiry::Expiry;
use waybill_protocol::group_settings::RETRY_JITTER;
use waybill_protocol::internal::job_queue::{is_queue_group, is_queue_topic};

use super::health::WorkerHealth;
use super::job_stats::JobStats;
use super::lite::group_state::LiteState;
use super::member_filters::MemberFilters;
use super::subscriptions::Subscriptions;
use super::waiters::Waiters;
use crate::core::ends::JobNotes;
use crate::core::ledger::Ledger;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobKey;
use crate::rows::topic::TopicInfo;

/// A ledger, which is closed to writes once its topic or group is deleted.
#[derive(Debug)]
pub(in crate::core) struct LedgerSlot {
    pub(in crate::core) ledger: Ledger,
    pub(in crate::core) closed: bool,
}

/// One consumer group on one topic: its leases and its waiting polls.
#[derive(Debug)]
pub(crate) struct GroupTopic {
    pub(in crate::core) group: u32,
    pub(in crate::core) topic: u32,
    pub(in crate::core) group_name: String,
    /// The group's attempt limit.
    pub(in crate::core) max_attempts: AtomicU32,
    /// Whether the group has expiry on, which spares the pops of others a look at the settings.
    pub(in crate::core) expires: AtomicBool,
    /// Whether the group's retries have jitter, which spares the nacks of others the same.
    pub(in crate::core) has_jitter: AtomicBool,
    /// Whether the ledger may have released rows. It changes under the lock of the ledger.
    pub(in crate::core) has_released: AtomicBool,
    pub(in crate::core) ledger: Mutex<LedgerSlot>,
    pub(crate) stats: JobStats,
    pub(in crate::core) health: WorkerHealth,
    pub(in crate::core) notes: Arc<JobNotes>,
    pub(in crate::core) waiters: Arc<Waiters>,
    /// The earliest deadline for which a waiting poll has set a timer, in lease time.
    pub(in crate::core) armed_ms: AtomicI64,
    /// The latest date at which a consumer asked for a job.
    pub(in crate::core) asked_ms: AtomicI64,
    /// Locked by the one poll that sets a timer while the group is at a limit.
    pub(in crate::core) limit_timer: tokio::sync::Mutex<()>,
    /// Time of the last warning about the in-flight limit.
    pub(in crate::core) limit_logged_ms: AtomicI64,
    /// Time of the last warning about a consumer that pulls from a job queue.
    pub(in crate::core) pull_logged_ms: AtomicI64,
    /// The filters that members of the group use on the topic.
    pub(in crate::core) filters: MemberFilters,
    /// The topic lists that members subscribe to, shared by the whole group.
    pub(in crate::core) topics: Arc<Subscriptions>,
    /// Present if the group reads the lite topics of the topic.
    pub(in crate::core) lite: OnceLock<Box<Mutex<LiteState>>>,
}

impl GroupTopic {
    pub(in crate::core) fn new(
        group: &GroupInfo,
        topic: u32,
        ledger: Ledger,
        topics: Arc<Subscriptions>,
        notes: Arc<JobNotes>,
    ) -> Self {
        notes.configure(group);
        let slot = LedgerSlot { ledger, closed: false };
        Self {
            group: group.id,
            topic,
            group_name: group.config.group_name.clone(),
            max_attempts: AtomicU32::new(max_attempts(group)),
            expires: AtomicBool::new(Expiry::of(&group.config.attributes).is_some()),
            has_jitter: AtomicBool::new(has_jitter(group)),
            has_released: AtomicBool::new(slot.ledger.released_len() > 0),
            ledger: Mutex::new(slot),
            stats: JobStats::new(is_queue_group(&group.config.attributes)),
            health: WorkerHealth::default(),
            waiters: Arc::default(),
            armed_ms: AtomicI64::new(i64::MAX),
            asked_ms: AtomicI64::new(i64::MIN),
            limit_timer: tokio::sync::Mutex::default(),
            limit_logged_ms: AtomicI64::new(i64::MIN),
            pull_logged_ms: AtomicI64::new(i64::MIN),
            filters: MemberFilters::default(),
            lite: OnceLock::new(),
            topics,
            notes,
        }
    }

    pub(in crate::core) fn job(&self, queue: u32, offset: u64) -> JobKey {
        self.notes.key((queue, offset))
    }

    /// Returns the keys of all its jobs.
    pub(in crate::core) fn jobs(&self) -> Range<JobKey> {
        self.job(0, 0)..self.job(u32::MAX, 0)
    }

    /// Returns whether `topic`, which it reads, is the job queue of another group.
    pub(in crate::core) fn is_stray(&self, topic: &TopicInfo) -> bool {
        self.group_name != topic.config.topic_name && is_queue_topic(&topic.config.attributes)
    }

    /// Locks the ledger. Returns `None` if its topic or group was deleted.
    pub(in crate::core) fn open_ledger(&self) -> Option<MappedMutexGuard<'_, Ledger>> {
        MutexGuard::try_map(self.ledger.lock(), |slot| (!slot.closed).then_some(&mut slot.ledger))
            .ok()
    }

    /// Updates the attempt limit from the group's settings.
    pub(in crate::core) fn set_attempts(&self, group: &GroupInfo) {
        self.max_attempts.store(max_attempts(group), Ordering::Relaxed);
    }

    /// Returns the members' filters if they differ.
    pub(in crate::core) fn differing_filters(&self, now_ms: i64) -> Vec<String> {
        let filters = self.filters.now(now_ms);
        if filters.len() > 1 { filters } else { Vec::new() }
    }
}

/// Returns the number of attempts that a message gets in a group.
pub(in crate::core) fn max_attempts(group: &GroupInfo) -> u32 {
    u32::try_from(group.config.retry_max_times).unwrap_or(0).saturating_add(1)
}

pub(in crate::core) fn has_jitter(group: &GroupInfo) -> bool {
    group.config.attributes.contains_key(RETRY_JITTER.key)
}

/// Locks several ledgers, which must be sorted by group and topic.
pub(in crate::core) fn lock_all(
    group_topics: &[Arc<GroupTopic>],
) -> Vec<MutexGuard<'_, LedgerSlot>> {
    debug_assert!(
        group_topics.is_sorted_by_key(|group_topic| (group_topic.group, group_topic.topic))
    );
    group_topics.iter().map(|group_topic| group_topic.ledger.lock()).collect()
}

impl GroupTopic {
    /// Locks the state of a lite group.
    pub(in crate::core) fn lite_state(&self) -> MutexGuard<'_, LiteState> {
        self.lite.get_or_init(|| Box::new(Mutex::default())).lock()
    }
}
