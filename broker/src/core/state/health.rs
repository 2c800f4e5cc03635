//! Applies the [rule about failing workers](crate::core::ledger::health) to a group's members.
//!
//! While no worker has a streak of failures, a pop and an ack each pay one atomic load.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::State;
use super::group_topic::GroupTopic;
use crate::core::ledger::Lease;
use crate::core::ledger::health::{Backoff, Streaks};

/// The time for which the result of a walk over all members, or all streaks, stands.
const REVIEW_MS: i64 = 100;

/// The failing workers of one group on one topic.
#[derive(Debug, Default)]
pub(in crate::core) struct WorkerHealth {
    has_streaks: AtomicBool,
    /// It may be locked under the ledger. Members, drains and holders are locked under it.
    table: Mutex<HealthTable>,
    /// Locked from a verdict to the end of its pick, or concurrent receives would each get a trial.
    trial: Mutex<()>,
}

#[derive(Debug, Default)]
struct HealthTable {
    streaks: Streaks,
    reviewed_ms: i64,
    /// `None` until a failing worker asks.
    has_sound_member: Option<bool>,
}

/// A worker that keeps failing.
#[derive(Clone, Copy)]
pub(in crate::core) struct FailingWorker {
    holder: u32,
    /// The jobs that it has failed in a row.
    pub(in crate::core) jobs: u32,
    /// Whether another member of the topic is not failing.
    pub(in crate::core) backs_off: bool,
}

impl WorkerHealth {
    #[inline]
    pub(in crate::core) fn has_streaks(&self) -> bool {
        self.has_streaks.load(Ordering::Relaxed)
    }

    #[cold]
    pub(in crate::core) fn record_failure(&self, now_ms: i64, lease: &Lease) {
        self.update(|table| table.streaks.record_failure(now_ms, lease));
    }

    #[cold]
    pub(in crate::core) fn record_success(&self, holder: u32) {
        self.update(|table| table.streaks.record_success(holder));
    }

    fn update<R>(&self, change: impl FnOnce(&mut HealthTable) -> R) -> R {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.has_streaks.store(!table.streaks.is_empty(), Ordering::Relaxed);
        result
    }
}

impl State {
    /// Returns the facts about a client if it keeps failing on this topic. Locks the ledger.
    pub(in crate::core) fn failing_worker(
        &self,
        of: &GroupTopic,
        client: &str,
    ) -> Option<FailingWorker> {
        let (now_ms, holder) = (self.now(), self.holders.find(Some(client)));
        let topic = self.catalog.topic_by_id(of.topic)?;
        let reviewed_ms = of.health.table.lock().reviewed_ms;
        if now_ms - reviewed_ms >= REVIEW_MS {
            let ledger = of.open_ledger()?;
            of.health.update(|table| {
                table.reviewed_ms = now_ms;
                table.streaks.review(now_ms, ledger.leased(now_ms));
                table.has_sound_member =
                    table.streaks.has_sound_holder(ledger.leased(now_ms)).then_some(true);
            });
        }
        of.health.update(|HealthTable { streaks, has_sound_member, .. }| {
            let jobs = streaks.failed_jobs(holder)?;
            let is_sound = |id: &str| streaks.failed_jobs(self.holders.find(Some(id))).is_none();
            // The other members of a lite group may subscribe to other lite topics.
            let backs_off = of.lite.get().is_none()
                && *has_sound_member.get_or_insert_with(|| {
                    let name = &topic.config.topic_name;
                    let readers = self.members.lock().readers(now_ms, &of.group_name, name);
                    let stays = |id: &str| self.drains.find(of.group, Some(id)).is_none();
                    readers.iter().any(|id| is_sound(id) && stays(id))
                });
            if !backs_off {
                streaks.record_common_failure(holder);
            }
            Some(FailingWorker { holder, jobs, backs_off })
        })
    }

    /// Returns the limit on a client's receive, with a lock to keep until the end of its pick.
    #[cold]
    pub(in crate::core) fn backoff<'a>(
        &self,
        of: &'a GroupTopic,
        client: Option<&str>,
    ) -> Option<(Backoff, MutexGuard<'a, ()>)> {
        let holder = self.failing_worker(of, client?).filter(|it| it.backs_off)?.holder;
        let trial = of.health.trial.lock();
        let mut ledger = of.open_ledger()?;
        let now_ms = self.now();
        let leases = ledger.of_holder(holder).map(|(.., lease)| lease);
        let running = leases.filter(|lease| lease.is_leased(now_ms));
        let backoff = of.health.table.lock().streaks.backoff(now_ms, holder, running)?;
        Some((backoff, trial))
    }
}
